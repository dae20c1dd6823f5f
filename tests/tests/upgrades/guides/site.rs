//! One namespace for each guide, with the workloads that its examples assume.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::binaries::{Binaries, repository};
use maille_tests::cluster::{Cluster, TRUST_DOMAIN};
use maille_tests::gateway::{
    EdgeClient, GATEWAY, TestAuthority, gateway_spec, https_listener, listener,
};
use maille_tests::mesh::object_in;
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{ports, process};
use serde_json::{Value, json};

use super::probes::Probe;
use crate::RELEASE;

/// The namespace of `tests/fixtures/combined-guides.yaml`. The guide to strict mTLS admits
/// plaintext to its port 8080.
const COMBINED: &str = "front";
const PORT: u16 = 8080;
const HOST: &str = "shop.example";
const SERVICES: [&str; 6] = ["api", "web", "web-next", "cart", "db", "db-next"];
/// Kinds that the guides show and Maille does not read.
const FOREIGN_KINDS: [&str; 4] = ["Canary", "Certificate", "IngressClass", "Rollout"];
/// The last request succeeds only if it is retried.
const REQUESTS: [&str; 4] = [
    "GET /healthz",
    "GET /admin",
    "POST / x-canary=true",
    "POST /reports x-reply-status=503 x-fail-first=1",
];
const TIMEOUT: Duration = Duration::from_secs(30);

/// The examples of one guide, moved to a namespace of their own.
pub(super) struct Guide {
    namespace: String,
    /// The objects of each example. A later example can replace an earlier one's.
    examples: Vec<Vec<Value>>,
}

impl Guide {
    /// Reads the released guides that have objects, and a manifest that combines several.
    pub(super) fn read_all() -> anyhow::Result<Vec<Guide>> {
        let combined = std::fs::read_to_string(repository("tests/fixtures/combined-guides.yaml"))?;
        let mut guides = vec![Guide::new(COMBINED, [combined.as_str()])?];
        for entry in std::fs::read_dir(RELEASE.source("docs/guides"))? {
            let path = entry?.path();
            let name = path.file_stem().context("a guide has a name")?;
            let text = std::fs::read_to_string(&path)?;
            let blocks = text.split("```yaml\n").skip(1);
            let blocks = blocks.filter_map(|rest| rest.split("```").next());
            let manifests = blocks.filter(|block| block.starts_with("apiVersion:"));
            guides.push(Guide::new(&name.to_string_lossy(), manifests)?);
        }
        guides.retain(|guide| !guide.examples.is_empty());
        guides.sort_by(|one, other| one.namespace.cmp(&other.namespace));
        ensure!(guides.len() > 20, "only {} guides", guides.len());
        Ok(guides)
    }

    fn new<'a>(
        namespace: &str,
        manifests: impl IntoIterator<Item = &'a str>,
    ) -> anyhow::Result<Guide> {
        let mut examples = Vec::new();
        for manifest in manifests {
            let mut text = manifest.replace("mesh.local", TRUST_DOMAIN);
            for mention in ["namespace: shop", "namespaces: [shop]", "/ns/shop/"] {
                text = text.replace(mention, &mention.replace("shop", namespace));
            }
            text = text.replace("namespace: ingress", &format!("namespace: {namespace}"));
            let mut objects: Vec<Value> = serde_saphyr::from_str_multiple(&text)?;
            objects.retain(|object| !FOREIGN_KINDS.iter().any(|kind| object["kind"] == *kind));
            examples.push(objects);
        }
        Ok(Guide {
            namespace: namespace.to_owned(),
            examples,
        })
    }

    fn mentions(&self, name: &str) -> bool {
        json!(self.examples)
            .to_string()
            .contains(&format!("\"{name}\""))
    }
}

/// Returns the one `MeshSettings` that has the fields of every guide's.
pub(super) fn merged_settings(guides: &[Guide]) -> String {
    fn merge(into: &mut Value, from: &Value) {
        match from {
            Value::Object(fields) => {
                for (name, value) in fields {
                    merge(&mut into[name], value);
                }
            }
            _ => *into = from.clone(),
        }
    }
    let mut merged = Value::Null;
    for object in guides.iter().flat_map(|guide| &guide.examples).flatten() {
        if object["kind"] == "MeshSettings" {
            merge(&mut merged, object);
        }
    }
    merged.to_string()
}

/// The workloads of one guide, which start with the released proxy.
pub(super) struct Site {
    namespace: String,
    proxies: Vec<Sidecar>,
    applications: Vec<Application>,
    /// Each client of each server, with a name for the pair.
    clients: Vec<(String, EdgeClient)>,
}

impl Site {
    /// Applies a guide's objects, and starts its workloads. `number` selects its gateway's address.
    pub(super) async fn start(
        cluster: &Cluster,
        guide: &Guide,
        number: u8,
        authority: &TestAuthority,
    ) -> anyhow::Result<Site> {
        let namespace = &guide.namespace;
        cluster.apply(&assumed_objects(guide, authority)?).await?;
        for example in &guide.examples {
            let objects = example.iter().filter(|it| it["kind"] != "MeshSettings");
            let manifest = Vec::from_iter(objects.map(Value::to_string)).join("\n---\n");
            if !manifest.is_empty() {
                let applied = cluster.apply(&manifest).await;
                applied.with_context(|| format!("the guide {namespace}"))?;
            }
        }

        let mut site = Site {
            namespace: namespace.clone(),
            proxies: Vec::new(),
            applications: Vec::new(),
            clients: Vec::new(),
        };
        let mut servers = vec!["api", "web", "web-next"];
        servers.retain(|name| guide.mentions(name));
        if guide.mentions(GATEWAY) {
            let address = Ipv4Addr::new(127, 0, 1, number);
            site.start_gateway(cluster, address, authority).await?;
        } else if !servers.is_empty() {
            // The guides admit `web`, but not `batch`.
            site.declare_caller(cluster, "web", &servers).await?;
            site.declare_caller(cluster, "batch", &servers).await?;
            let batch = SidecarSpec::client(namespace, "batch");
            site.start_proxy(cluster, batch, |_| ()).await?;
            servers.retain(|name| *name != "web");
            servers.push("web");
        }
        for name in servers {
            site.start_server(cluster, name).await?;
        }
        Ok(site)
    }

    async fn declare_caller(
        &mut self,
        cluster: &Cluster,
        caller: &str,
        servers: &[&str],
    ) -> anyhow::Result<()> {
        let mut upstreams = Vec::new();
        for server in servers {
            let listen = ports::free();
            upstreams.push(json!({"listen": listen, "service": {"name": server, "port": 80}}));
            let name = format!("{caller} to {server}");
            self.clients.push((name, EdgeClient::http(listen)));
        }
        let spec = json!({"serviceAccount": caller, "upstreams": upstreams});
        let workload = object_in(&self.namespace, "Workload", caller, &spec);
        cluster.apply(&workload).await.map(drop)
    }

    async fn start_server(&mut self, cluster: &Cluster, name: &str) -> anyhow::Result<()> {
        let application = Application::start(name).await?;
        let mut plan = SidecarSpec::server(&self.namespace, name, "http", application.address());
        plan.ports[0].1 = PORT;
        self.applications.push(application);
        let mesh_port = self.start_proxy(cluster, plan, |_| ()).await?;
        if self.namespace == COMBINED && name == "api" {
            let rule = format!(
                "-t nat -A OUTPUT -p tcp -d 127.0.0.1 --dport {PORT} -j REDIRECT --to-ports {mesh_port}"
            );
            let arguments = Vec::from_iter(rule.split(' '));
            let output = process::run(Path::new("iptables"), &arguments, TIMEOUT).await?;
            ensure!(output.code == Some(0), "{output:?}");
            let client = EdgeClient::http(SocketAddr::from((Ipv4Addr::LOCALHOST, PORT)));
            self.clients.push(("plaintext to api".to_owned(), client));
        }
        Ok(())
    }

    async fn start_gateway(
        &mut self,
        cluster: &Cluster,
        address: Ipv4Addr,
        authority: &TestAuthority,
    ) -> anyhow::Result<()> {
        let plan = SidecarSpec::gateway(&self.namespace, GATEWAY);
        let listen = |config: &mut Value| config["gateway"]["listen"] = json!([address]);
        self.start_proxy(cluster, plan, listen).await?;
        let http = EdgeClient::http((address, 80).into());
        let https = EdgeClient {
            server_name: HOST.to_owned(),
            ..EdgeClient::https((address, 443).into(), authority.client_config(None)?)
        };
        self.clients.push(("the gateway's port 80".into(), http));
        self.clients.push(("the gateway's port 443".into(), https));
        Ok(())
    }

    /// Returns the proxy's mesh port.
    async fn start_proxy(
        &mut self,
        cluster: &Cluster,
        plan: SidecarSpec,
        customize: impl Fn(&mut Value),
    ) -> anyhow::Result<u16> {
        let mut proxy = Sidecar::prepare(cluster, plan, |config| {
            Sidecar::use_default_health_interval(config);
            customize(config);
        })
        .await?;
        proxy
            .restart_as(&Binaries::released(RELEASE).proxy())
            .await?;
        proxy.ready().await?;
        let port = proxy.mesh.port();
        self.proxies.push(proxy);
        Ok(port)
    }

    pub(super) async fn upgrade_proxies(&mut self) -> anyhow::Result<()> {
        for proxy in &mut self.proxies {
            proxy.restart().await?;
            proxy.ready().await?;
        }
        Ok(())
    }

    pub(super) fn proxies(&self) -> &[Sidecar] {
        &self.proxies
    }

    pub(super) fn probes(&self) -> Vec<Probe> {
        let mut probes = Vec::new();
        for (name, client) in &self.clients {
            probes.extend(REQUESTS.map(|line| Probe {
                name: format!("{}: {name}", self.namespace),
                client: client.clone(),
                line,
            }));
        }
        probes
    }
}

/// Builds the objects that a guide's examples refer to. The mesh denies by default, so they include
/// the fallback policy of the guide to authorization.
fn assumed_objects(guide: &Guide, authority: &TestAuthority) -> anyhow::Result<String> {
    let namespace = &guide.namespace;
    let fallback = json!({"fallback": true, "rules": [{}]});
    let mut objects = vec![object_in(
        namespace,
        "AuthorizationPolicy",
        "default",
        &fallback,
    )];
    for name in SERVICES {
        let port = if name.starts_with("db") { 5432 } else { 80 };
        let ports = [json!({"name": "main", "port": port, "targetPort": PORT})];
        let spec = json!({"selector": {"app": name}, "ports": ports});
        objects.push(object_in(namespace, "Service", name, &spec));
    }
    if guide.mentions(GATEWAY) {
        for secret in ["site", "default-certificate"] {
            objects.push(authority.issue(HOST)?.secret(namespace, secret));
        }
        objects.extend(["clients", "backends"].map(|name| authority.config_map(namespace, name)));
        let listeners = [
            listener("http", "HTTP", 80),
            https_listener("https", 443, &["site"]),
        ];
        let spec = gateway_spec(&listeners);
        objects.push(object_in(namespace, "Gateway", GATEWAY, &spec));
    }
    Ok(objects.join("\n---\n"))
}
