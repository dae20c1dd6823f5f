//! The mesh under training: two Services and two Gateways, one of each with policies.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{
    EdgeClient, HttpVersion, TestAuthority, gateway_spec, https_listener, prefix_rule,
    unmeshed_service,
};
use maille_tests::issuer::SigningKey;
use maille_tests::mesh::{HOST, NAMESPACE, object};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{backend, opaque, ports};
use serde_json::{Value, json};

use crate::application;
use crate::clients::{HttpTarget, SECTIONS, Target};

/// The Service that has no route and no policy.
const OPEN: &str = "open";
const GUARDED: &str = "guarded";
const UNMESHED: &str = "unmeshed";
const REPLICAS: usize = 3;
const USERS: usize = 20;
/// The name, which is also the protocol, and the number of each Service's ports.
const PORTS: [(&str, u16); 3] = [("http", 80), ("grpc", 90), ("tcp", 100)];
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// The running proxies, and the listeners that take traffic.
pub(crate) struct Mesh {
    pub(crate) targets: Vec<Target>,
    proxies: Vec<Sidecar>,
    cluster: Cluster,
}

impl Mesh {
    pub(crate) async fn start() -> anyhow::Result<Mesh> {
        let mut mesh = Mesh {
            targets: Vec::new(),
            proxies: Vec::new(),
            cluster: Cluster::bootstrap(1).await?,
        };
        let key = SigningKey::generate("training")?;
        let mut tokens = Vec::new();
        for user in 0..USERS {
            tokens.push(key.sign(&json!({"sub": format!("user-{user}"), "groups": ["staff"]}))?);
        }
        let mut objects = vec![
            unmeshed_service(UNMESHED, "http", application::start().await?),
            service(OPEN),
            service(GUARDED),
        ];
        let parent = json!({"kind": "Service", "name": GUARDED, "port": 80});
        // Both backends of the split are this Service, so that all requests meet its policies.
        objects.push(route(GUARDED, &parent, [GUARDED; 2]));
        objects.extend(policies(GUARDED, &json!({"name": GUARDED}), &key));
        mesh.apply(&objects).await?;
        mesh.add_service(OPEN, &[]).await?;
        mesh.add_service(GUARDED, &tokens).await?;

        mesh.add_gateway("public", Vec::new(), &[]).await?;
        let target = json!({"kind": "Gateway", "name": "private"});
        mesh.add_gateway("private", policies("private", &target, &key), &tokens)
            .await?;
        Ok(mesh)
    }

    /// Stops the proxies. A process writes its counts only when it exits normally.
    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        // Clients stop first, so that no server waits for their connections.
        for mut proxy in self.proxies.into_iter().rev() {
            let process = proxy.process.take().context("a proxy is not running")?;
            let status = process.stop(STOP_TIMEOUT).await?;
            ensure!(status.success(), "{} exited: {status}", proxy.plan.name);
        }
        Ok(())
    }

    /// Starts a Service's replicas, and a client with a listener for each port.
    async fn add_service(&mut self, name: &str, tokens: &[String]) -> anyhow::Result<()> {
        let (server, echo) = (
            application::start().await?,
            opaque::serve(backend::echo_nonzero).await?,
        );
        for replica in 0..REPLICAS {
            let workload = format!("{name}-{replica}");
            let mut plan = SidecarSpec::client(NAMESPACE, &workload).label("app", name);
            for ((protocol, port), address) in PORTS.into_iter().zip([server, server, echo]) {
                plan.ports
                    .push((protocol.into(), port, protocol.into(), address));
            }
            self.add_proxy(plan).await?;
        }

        let listeners: [SocketAddr; 3] = std::array::from_fn(|_| ports::free());
        let mut upstreams = Vec::new();
        for ((_, port), listen) in PORTS.into_iter().zip(listeners) {
            upstreams.push(json!({"listen": listen, "service": {"name": name, "port": port}}));
        }
        let client = format!("{name}-client");
        self.apply(&[object(
            "Workload",
            &client,
            &json!({"upstreams": upstreams}),
        )])
        .await?;
        self.add_proxy(SidecarSpec::client(NAMESPACE, &client))
            .await?;

        let [http, grpc, tcp] = listeners;
        self.add_http_targets(&EdgeClient::http(http), tokens);
        self.targets.push(Target::Http(HttpTarget {
            client: EdgeClient::http(grpc).with_version(HttpVersion::Http2),
            is_grpc: true,
            tokens: tokens.to_vec(),
        }));
        // A JWTPolicy denies opaque connections, which carry no token.
        if tokens.is_empty() {
            self.targets.push(Target::Opaque(tcp));
        }
        Ok(())
    }

    /// Starts a gateway to backends with and without sidecars, and applies `objects` with it.
    async fn add_gateway(
        &mut self,
        name: &str,
        mut objects: Vec<String>,
        tokens: &[String],
    ) -> anyhow::Result<()> {
        let (authority, address) = (TestAuthority::new("training root")?, ports::free());
        let spec = gateway_spec(&[https_listener("https", address.port(), &[name])]);
        objects.extend([
            authority.issue(HOST)?.secret(NAMESPACE, name),
            object("Gateway", name, &spec),
            route(name, &json!({"name": name}), [OPEN, UNMESHED]),
        ]);
        self.apply(&objects).await?;
        self.add_proxy(SidecarSpec::gateway(NAMESPACE, name))
            .await?;
        let client = EdgeClient::https(address, authority.client_config(None)?);
        self.add_http_targets(&client, tokens);
        Ok(())
    }

    fn add_http_targets(&mut self, client: &EdgeClient, tokens: &[String]) {
        for version in [HttpVersion::Http1, HttpVersion::Http2] {
            self.targets.push(Target::Http(HttpTarget {
                client: client.with_version(version),
                is_grpc: false,
                tokens: tokens.to_vec(),
            }));
        }
    }

    async fn add_proxy(&mut self, plan: SidecarSpec) -> anyhow::Result<()> {
        let workers = if plan.name.starts_with(GUARDED) { 2 } else { 1 };
        let customize = |config: &mut Value| {
            config["workers"] = json!(workers);
            Sidecar::use_default_health_interval(config);
        };
        let mut proxy = Sidecar::prepare(&self.cluster, plan, customize).await?;
        proxy.restart().await?;
        proxy.ready().await?;
        self.proxies.push(proxy);
        Ok(())
    }

    async fn apply(&self, objects: &[String]) -> anyhow::Result<()> {
        self.cluster.apply(&objects.join("\n---\n")).await?;
        Ok(())
    }
}

fn service(name: &str) -> String {
    let ports = PORTS.map(|(name, port)| json!({"name": name, "port": port, "appProtocol": name}));
    let spec = json!({"selector": {"app": name}, "ports": ports});
    object("Service", name, &spec)
}

/// Builds a route with retries, a weighted split with a filter, and a plain default rule.
fn route(name: &str, parent: &Value, [first, second]: [&str; 2]) -> String {
    let [retried, split, _] = SECTIONS.map(|section| format!("/{section}"));
    let mut retried = prefix_rule(&retried, first);
    retried["retry"] = json!({"codes": [502], "attempts": 1});
    retried["timeouts"] = json!({"request": "30s"});
    let mut split = prefix_rule(&split, first);
    split["backendRefs"] = json!([
        {"name": first, "port": 80, "weight": 1},
        {"name": second, "port": 80, "weight": 3},
    ]);
    let modifier = json!({"set": [{"name": "x-region", "value": "west"}], "remove": ["dnt"]});
    split["filters"] =
        json!([{"type": "RequestHeaderModifier", "requestHeaderModifier": modifier}]);
    let rules = [retried, split, prefix_rule("/", second)];
    let spec = json!({"parentRefs": [parent], "rules": rules});
    object("HTTPRoute", name, &spec)
}

/// Builds policies that allow all the clients' requests.
fn policies(name: &str, target: &Value, key: &SigningKey) -> Vec<String> {
    let staff = json!({"claims": [{"name": "groups", "values": ["staff"]}]});
    let rules = SECTIONS.map(|section| {
        let paths = [format!("/{section}"), format!("/{section}/*")];
        let methods = ["GET", "POST", "PUT", "DELETE"];
        json!({"from": [staff], "to": [{"methods": methods, "paths": paths}]})
    });
    let jwt = json!({"targetRef": target, "issuers": [key.issuer()]});
    let authorization = json!({"targetRef": target, "action": "Allow", "rules": rules});
    let limit = json!({"targetRef": target, "total": {"requests": 1_000_000}});
    vec![
        object("JWTPolicy", name, &jwt),
        object("AuthorizationPolicy", name, &authorization),
        object("RateLimitPolicy", name, &limit),
    ]
}
