//! The connections to an application, and the default retry when they close. Each test runs for a
//! sidecar and a gateway as the client, and for a meshed and an unmeshed application.

mod default_retry;
mod kept_connections;

use std::net::SocketAddr;
use std::time::Duration;

use maille_tests::gateway::{GATEWAY, gateway_spec, http_route, listener, prefix_rule};
use maille_tests::mesh::{HOST, Mesh, NAMESPACE, object, request};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{client, ports, wait};
use serde_json::json;

/// Covers any awaited event on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Whether an application has a sidecar. Without one, the client's proxy holds its connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Backend {
    Meshed,
    Unmeshed,
}

impl Backend {
    const BOTH: [Backend; 2] = [Backend::Meshed, Backend::Unmeshed];
}

/// A Service, as one client reaches it.
#[derive(Debug, Clone)]
struct Entry {
    client: &'static str,
    address: SocketAddr,
    service: String,
    is_http2: bool,
}

impl Entry {
    /// Sends a `GET` with headers in the syntax of [`request`], and returns the status.
    async fn get(&self, headers: &str) -> anyhow::Result<u16> {
        let service = &self.service;
        let response = if self.is_http2 {
            let request = request(&format!("GET http://{HOST}/{service} {headers}"))?;
            client::send_h2(self.address, request).await?
        } else {
            client::send(self.address, request(&format!("GET /{service} {headers}"))?).await?
        };
        Ok(response.status)
    }
}

struct Fixture {
    mesh: Mesh,
    gateway: Sidecar,
    edge: SocketAddr,
    /// The sidecars of the meshed replicas, in the order in which they were added.
    sidecars: Vec<Sidecar>,
}

impl Fixture {
    async fn start() -> anyhow::Result<Fixture> {
        let mesh = Mesh::start("http", &[]).await?;
        let edge = ports::free();
        let spec = gateway_spec(&[listener("http", "HTTP", edge.port())]);
        mesh.apply(&object("Gateway", GATEWAY, &spec)).await?;
        let plan = SidecarSpec::gateway(NAMESPACE, GATEWAY);
        let gateway = Sidecar::start(&mesh.cluster, plan).await?;
        Ok(Fixture {
            mesh,
            gateway,
            edge,
            sidecars: Vec::new(),
        })
    }

    async fn apply(&self, yaml: &str) -> anyhow::Result<()> {
        let index = self.mesh.cluster.apply(yaml).await?;
        self.mesh.await_acked(index).await?;
        self.gateway.wait_for_ack(&self.mesh.cluster, index).await
    }

    /// Adds a Service with these replicas, and waits until both clients get a response from it.
    async fn add_service(
        &mut self,
        backend: Backend,
        protocol: &str,
        replicas: &[SocketAddr],
    ) -> anyhow::Result<[Entry; 2]> {
        let name = format!("{backend:?}-{protocol}").to_lowercase();
        let listen = self.mesh.add_services(protocol, &[(&name, &name)]).await?[0];
        let port =
            json!({"name": "main", "port": 80, "targetPort": "main", "appProtocol": protocol});
        let service = json!({"selector": {"app": name}, "ports": [port]});
        let mut objects = vec![
            object("Service", &name, &service),
            http_route(&name, &[prefix_rule(&format!("/{name}"), &name)]),
        ];
        for (index, &address) in replicas.iter().enumerate() {
            let replica = format!("{name}-{index}");
            if backend == Backend::Meshed {
                let plan = SidecarSpec::server(NAMESPACE, &replica, protocol, address);
                let sidecar = Sidecar::start(&self.mesh.cluster, plan.label("app", &name));
                self.sidecars.push(sidecar.await?);
            } else {
                objects.push(unmeshed_workload(&replica, &name, address));
            }
        }
        self.apply(&objects.join("\n---\n")).await?;
        let entries =
            [("sidecar", listen), ("gateway", self.edge)].map(|(client, address)| Entry {
                client,
                address,
                service: name.clone(),
                is_http2: protocol == "http2",
            });
        for entry in &entries {
            wait::until(&format!("{entry:?} responds"), TIMEOUT, async || {
                let status = entry.get("").await?;
                anyhow::ensure!(status == 200, "{status}");
                Ok(())
            })
            .await?;
        }
        Ok(entries)
    }
}

fn unmeshed_workload(name: &str, app: &str, address: SocketAddr) -> String {
    let workload = json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "Workload",
        "metadata": {"name": name, "namespace": NAMESPACE, "labels": {"app": app}},
        "spec": {"addresses": [address.ip()], "ports": [{"name": "main", "port": address.port()}]},
    });
    format!("{workload:#}")
}
