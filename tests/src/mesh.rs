//! A small mesh for data path tests: one controller, a client whose sidecar has explicit listeners,
//! and servers that echo their requests.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use serde_json::{Value, json};

use crate::clients::client;
use crate::clients::client::HttpResponse;
use crate::cluster::{self, Cluster};
use crate::ports;
use crate::servers::application::Application;
use crate::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use crate::wait;

/// The namespace of all its objects.
pub const NAMESPACE: &str = "shop";
/// The host of a request that specifies none.
pub const HOST: &str = "service.test";
/// Registration is followed by a health check and two xDS pushes before the first response.
const REACHABLE_TIMEOUT: Duration = Duration::from_secs(20);

/// An application and its sidecar.
#[derive(Debug)]
pub struct MeshServer {
    pub application: Application,
    pub sidecar: Sidecar,
}

/// A running mesh. Dropping it stops everything.
#[derive(Debug)]
pub struct Mesh {
    /// The control plane.
    pub cluster: Cluster,
    /// The client's sidecar.
    pub caller: Sidecar,
    /// The servers, by name.
    pub servers: BTreeMap<String, MeshServer>,
    server_kind: SidecarKind,
    upstreams: Vec<(SocketAddr, String)>,
}

impl Mesh {
    /// Starts a mesh whose servers each have the label `app: <name>` and speak `protocol` on
    /// port 80. Fails if a component does not become ready.
    pub async fn start(protocol: &str, servers: &[&str]) -> anyhow::Result<Mesh> {
        Mesh::start_with_kinds([SidecarKind::Native; 2], protocol, servers).await
    }

    /// Like [`Mesh::start`], with the given sidecar kinds for the client and the servers.
    pub async fn start_with_kinds(
        kinds: [SidecarKind; 2],
        protocol: &str,
        servers: &[&str],
    ) -> anyhow::Result<Mesh> {
        Mesh::start_on(Cluster::bootstrap(1).await?, kinds, protocol, servers).await
    }

    /// Like [`Mesh::start_with_kinds`], with the given control plane.
    pub async fn start_on(
        cluster: Cluster,
        [client_kind, server_kind]: [SidecarKind; 2],
        protocol: &str,
        servers: &[&str],
    ) -> anyhow::Result<Mesh> {
        let plan = SidecarSpec::client(NAMESPACE, "caller").with_kind(client_kind);
        let plans = servers.iter().map(|name| {
            SidecarSpec::server(NAMESPACE, name, protocol, ports::free()).with_kind(server_kind)
        });
        let (caller, servers) = tokio::try_join!(
            Sidecar::start(&cluster, plan),
            start_servers(&cluster, plans)
        )?;
        Ok(Mesh {
            cluster,
            caller,
            servers: servers.into_iter().collect(),
            server_kind,
            upstreams: Vec::new(),
        })
    }

    /// Adds a server with the mesh's sidecar kind, listening where `plan` specifies. Fails if it
    /// does not become ready.
    pub async fn add_server(&mut self, plan: SidecarSpec) -> anyhow::Result<()> {
        self.add_servers([plan]).await
    }

    /// Adds several servers concurrently. Fails if one does not become ready.
    pub async fn add_servers<const N: usize>(
        &mut self,
        plans: [SidecarSpec; N],
    ) -> anyhow::Result<()> {
        let plans = plans.map(|plan| plan.with_kind(self.server_kind));
        self.servers
            .extend(start_servers(&self.cluster, plans).await?);
        Ok(())
    }

    /// Returns a server's application by name. Panics if there is none.
    pub fn application(&self, name: &str) -> &Application {
        &self
            .servers
            .get(name)
            .expect("the test started a server of this name")
            .application
    }

    /// Applies objects and waits until every sidecar has ACKed them. Fails on rejection or timeout.
    pub async fn apply(&self, yaml: &str) -> anyhow::Result<()> {
        let index = self.cluster.apply(yaml).await?;
        self.await_acked(index).await
    }

    /// Waits until every sidecar has ACKed everything up to `index`. Fails on timeout.
    pub async fn await_acked(&self, index: u64) -> anyhow::Result<()> {
        self.caller.wait_for_ack(&self.cluster, index).await?;
        for server in self.servers.values() {
            server.sidecar.wait_for_ack(&self.cluster, index).await?;
        }
        Ok(())
    }

    /// Creates services that select workloads by `app`, each with port 80 of `protocol` and a
    /// listener at the client. Returns the listeners in order, once they are open. Does not wait
    /// for endpoints.
    ///
    /// # Errors
    /// Fails if the objects are rejected, or a listener does not open.
    pub async fn add_services(
        &mut self,
        protocol: &str,
        services: &[(&str, &str)],
    ) -> anyhow::Result<Vec<SocketAddr>> {
        let mut documents = Vec::new();
        let mut listeners = Vec::new();
        for (name, app) in services {
            documents.push(service(name, app, protocol));
            let listen = ports::free();
            self.upstreams.push((listen, (*name).to_owned()));
            listeners.push(listen);
        }
        documents.push(self.workload());
        let yaml: Vec<String> = documents
            .iter()
            .map(|document| format!("{document:#}"))
            .collect();
        self.apply(&yaml.join("\n---\n")).await?;
        // Envoy ACKs its listeners before it has bound them.
        let acks_early = self.caller.plan.kind == SidecarKind::Envoy;
        for listen in listeners.iter().filter(|_| acks_early) {
            wait::until(
                &format!("{listen} is open"),
                REACHABLE_TIMEOUT,
                async || {
                    ensure!(ports::is_open(*listen)?, "the port is not open");
                    Ok::<_, anyhow::Error>(())
                },
            )
            .await?;
        }
        Ok(listeners)
    }

    /// Builds the client's `Workload`, with its explicit listeners.
    fn workload(&self) -> Value {
        let upstreams: Vec<_> = self
            .upstreams
            .iter()
            .map(|(listen, service)| json!({"listen": listen, "service": {"name": service, "port": 80}}))
            .collect();
        json!({
            "apiVersion": "maille.dev/v1alpha1", "kind": "Workload",
            "metadata": {"name": "caller", "namespace": NAMESPACE},
            "spec": {"serviceAccount": "caller", "upstreams": upstreams},
        })
    }

    /// Creates one service and returns its listener once it responds with 200. Fails on timeout.
    pub async fn add_service(&mut self, name: &str, app: &str) -> anyhow::Result<SocketAddr> {
        let listen = self.add_services("http", &[(name, app)]).await?[0];
        await_ok(listen).await?;
        Ok(listen)
    }

    /// Deletes an object and waits until every sidecar has ACKed that. Fails on rejection or
    /// timeout.
    pub async fn delete(&self, kind: &str, name: &str) -> anyhow::Result<()> {
        let mut admin = self.cluster.any_admin().await?;
        let index = cluster::delete(&mut admin, kind, NAMESPACE, name).await?;
        self.await_acked(index).await
    }
}

/// Starts servers concurrently, since startup is mostly waiting, and returns them by name.
async fn start_servers(
    cluster: &Cluster,
    plans: impl IntoIterator<Item = SidecarSpec>,
) -> anyhow::Result<Vec<(String, MeshServer)>> {
    try_join_all(plans.into_iter().map(|plan| start(cluster, plan))).await
}

/// Starts an application and its sidecar.
async fn start(cluster: &Cluster, plan: SidecarSpec) -> anyhow::Result<(String, MeshServer)> {
    let name = plan.name.clone();
    let address = plan.ports.first().context("a server has a port")?.3;
    let application = Application::start_at(&name, address).await?;
    let sidecar = Sidecar::start(cluster, plan).await?;
    let server = MeshServer {
        application,
        sidecar,
    };
    Ok((name, server))
}

/// Builds a `Service` with port 80 that selects workloads by `app`.
pub fn service(name: &str, app: &str, protocol: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {"selector": {"app": app}, "ports": [{"name": "main", "port": 80, "appProtocol": protocol}]},
    })
}

/// Builds an object in the test namespace, with the `apiVersion` of its kind.
pub fn object(kind: &str, name: &str, spec: &Value) -> String {
    object_in(NAMESPACE, kind, name, spec)
}

/// Builds an object in any namespace.
pub fn object_in(namespace: &str, kind: &str, name: &str, spec: &Value) -> String {
    let version = match kind {
        "Service" => "v1",
        "HTTPRoute" | "GRPCRoute" | "TLSRoute" | "TCPRoute" | "BackendTLSPolicy" | "Gateway"
        | "ListenerSet" | "ReferenceGrant" => "gateway.networking.k8s.io/v1",
        "ServiceExport" => "multicluster.x-k8s.io/v1alpha1",
        _ => "maille.dev/v1alpha1",
    };
    let object = json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": namespace}, "spec": spec});
    format!("{object:#}")
}

/// Builds an `HTTPRoute` for a service.
pub fn route(service: &str, rules: &Value) -> String {
    object(
        "HTTPRoute",
        service,
        &json!({"parentRefs": [{"kind": "Service", "name": service}], "rules": rules}),
    )
}

/// Builds a `TrafficPolicy` for a service, adding the `targetRef` to `spec`.
pub fn policy(service: &str, spec: &Value) -> String {
    let mut spec = spec.clone();
    spec["targetRef"] = json!({"name": service});
    object("TrafficPolicy", service, &spec)
}

/// Parses a request from `GET /path?query name=value ...`, or fails. Values cannot contain spaces.
pub fn request(line: &str) -> anyhow::Result<Request<Full<Bytes>>> {
    let mut words = line.split_whitespace();
    let (method, path) = (
        words.next().context("expected a method")?,
        words.next().context("expected a path")?,
    );
    let mut request = Request::builder().method(method).uri(path);
    let mut host = HOST;
    for word in words {
        let (name, value) = word.split_once('=').context("expected a header")?;
        if name == "host" {
            host = value;
        } else {
            request = request.header(name, value.as_bytes());
        }
    }
    Ok(request.header("host", host).body(Full::default())?)
}

/// Like [`request`], with a bearer token unless `token` is empty.
pub fn request_with_token(line: &str, token: &str) -> anyhow::Result<Request<Full<Bytes>>> {
    let mut request = request(line)?;
    if !token.is_empty() {
        let value = format!("Bearer {token}").parse()?;
        request.headers_mut().insert("authorization", value);
    }
    Ok(request)
}

/// Sends a request written in the syntax of `request`. Fails if there is no response.
pub async fn send_line(listen: SocketAddr, line: &str) -> anyhow::Result<HttpResponse> {
    client::send(listen, request(line)?)
        .await
        .with_context(|| line.to_owned())
}

/// Waits until a listener responds with 200. Fails on timeout.
pub async fn await_ok(listen: SocketAddr) -> anyhow::Result<()> {
    wait::until(
        &format!("{listen} responds with 200"),
        REACHABLE_TIMEOUT,
        async || {
            let response = send_line(listen, "GET /").await?;
            ensure!(
                response.status == 200,
                "{} {}",
                response.status,
                response.body
            );
            Ok::<_, anyhow::Error>(())
        },
    )
    .await
}
