//! Maille's gateway with one worker, three controllers, and its metrics and traffic statistics on.

use std::net::SocketAddr;

use maille_tests::cluster::Cluster;
use maille_tests::gateway::{
    GATEWAY, TestCertificate, gateway_spec, https_listener, listener, parent, prefix_rule,
};
use maille_tests::mesh::{HOST, NAMESPACE, object};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use serde_json::{Value, json};

use crate::comparison::policy::{RoutePolicy, retry_rule};
use crate::comparison::settings::Build;

/// The running gateway and its control plane.
pub(crate) struct Maille {
    pub(crate) proxy: Sidecar,
    pub(crate) cluster: Cluster,
    pub(crate) http: SocketAddr,
    pub(crate) https: SocketAddr,
}

impl Maille {
    /// Starts a gateway in front of endpoints that have no sidecar.
    pub(crate) async fn start(
        build: &Build,
        certificate: &TestCertificate,
        endpoints: &[SocketAddr],
        policy: Option<&RoutePolicy>,
    ) -> anyhow::Result<Maille> {
        let cluster = build.start_cluster().await?;
        let (http, https) = (ports::free(), ports::free());
        let spec = gateway_spec(&[
            listener("http", "HTTP", http.port()),
            https_listener("https", https.port(), &["site"]),
        ]);
        let mut objects = backend_objects(endpoints);
        objects.push(certificate.secret(NAMESPACE, "site"));
        objects.push(object("Gateway", GATEWAY, &spec));
        if let Some(policy) = policy {
            let specs = policy.specs(&json!({"kind": "Gateway", "name": GATEWAY}), json!({}));
            objects.extend(specs.map(|(kind, spec)| object(kind, GATEWAY, &spec)));
            objects.push(route(HOST, &retry_rule("backend")));
        } else {
            objects.push(host_route(HOST));
        }
        cluster.apply(&objects.join("\n---\n")).await?;
        let plan = SidecarSpec::gateway(NAMESPACE, GATEWAY);
        let one_worker = |config: &mut Value| config["workers"] = json!(1);
        let mut proxy = Sidecar::prepare(&cluster, plan, one_worker).await?;
        proxy.restart_as(&build.proxy).await?;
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
    route(host, &prefix_rule("/", "backend"))
}

fn route(host: &str, rule: &Value) -> String {
    let spec = json!({"parentRefs": [parent()], "hostnames": [host], "rules": [rule]});
    object("HTTPRoute", host, &spec)
}

/// Builds the Service `backend`, and a Workload for each endpoint.
fn backend_objects(endpoints: &[SocketAddr]) -> Vec<String> {
    let labels = json!({"app": "backend"});
    let port = json!({"name": "main", "port": 80, "targetPort": "main", "appProtocol": "http"});
    let service = json!({"selector": labels, "ports": [port]});
    let mut objects = vec![object("Service", "backend", &service)];
    for (index, endpoint) in endpoints.iter().enumerate() {
        let name = format!("backend-{index}");
        let port = json!({"name": "main", "port": endpoint.port()});
        let workload = json!({
            "apiVersion": "maille.dev/v1alpha1", "kind": "Workload",
            "metadata": {"name": name, "namespace": NAMESPACE, "labels": labels},
            "spec": {"addresses": [endpoint.ip()], "ports": [port]},
        });
        objects.push(format!("{workload:#}"));
    }
    objects
}
