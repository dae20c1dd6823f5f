//! Maille's gateway with one worker, three controllers, and its metrics and traffic statistics on.

use std::net::SocketAddr;

use maille_tests::cluster::Cluster;
use maille_tests::gateway::{
    GATEWAY, TestCertificate, gateway_spec, https_listener, listener, parent, prefix_rule,
    unmeshed_service,
};
use maille_tests::mesh::{HOST, NAMESPACE, object};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use serde_json::{Value, json};

/// The running gateway and its control plane.
pub(crate) struct Maille {
    pub(crate) proxy: Sidecar,
    pub(crate) cluster: Cluster,
    pub(crate) http: SocketAddr,
    pub(crate) https: SocketAddr,
}

impl Maille {
    /// Starts a gateway in front of a backend that has no sidecar.
    pub(crate) async fn start(
        certificate: &TestCertificate,
        backend: SocketAddr,
    ) -> anyhow::Result<Maille> {
        let cluster = Cluster::bootstrap(3).await?;
        let (http, https) = (ports::free(), ports::free());
        let spec = gateway_spec(&[
            listener("http", "HTTP", http.port()),
            https_listener("https", https.port(), &["site"]),
        ]);
        let objects = [
            unmeshed_service("backend", "http", backend),
            certificate.secret(NAMESPACE, "site"),
            object("Gateway", GATEWAY, &spec),
            host_route(HOST),
        ];
        cluster.apply(&objects.join("\n---\n")).await?;
        let plan = SidecarSpec::gateway(NAMESPACE, GATEWAY);
        let one_worker = |config: &mut Value| config["workers"] = json!(1);
        let mut proxy = Sidecar::prepare(&cluster, plan, one_worker).await?;
        proxy.restart().await?;
        proxy.ready().await?;
        Ok(Maille {
            proxy,
            cluster,
            http,
            https,
        })
    }
}

/// Builds a route that sends a host's requests to the backend. It is named after the host.
pub(crate) fn host_route(host: &str) -> String {
    let rules = [prefix_rule("/", "backend")];
    let spec = json!({"parentRefs": [parent()], "hostnames": [host], "rules": rules});
    object("HTTPRoute", host, &spec)
}
