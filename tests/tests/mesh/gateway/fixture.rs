//! A mesh with a gateway. The Gateway has the listeners `http` and `https`, and the route `web`
//! sends every request to the Service `one`.

use std::time::Duration;

use anyhow::ensure;
use maille_tests::client::HttpResponse;
use maille_tests::cluster::{self, Cluster};
use maille_tests::gateway::{
    EdgeClient, EdgeConnection, GATEWAY, TestAuthority, TestCertificate, gateway_spec, http_route,
    https_listener, listener, prefix_rule,
};
use maille_tests::mesh::{self, HOST, Mesh, NAMESPACE, object, object_in};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use serde_json::{Value, json};

use crate::traffic::user::User;

/// Covers any awaited event on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);
/// The name of the Secret of the listener `https`.
pub(super) const SECRET: &str = "site";

pub(super) struct Fixture {
    /// Every server has a Service of its own name, and accepts only mTLS.
    pub(super) mesh: Mesh,
    pub(super) proxy: Sidecar,
    /// The Gateway's `spec`.
    pub(super) spec: Value,
    pub(super) authority: TestAuthority,
    /// The certificate that the listener `https` starts with.
    pub(super) certificate: TestCertificate,
    pub(super) http: EdgeClient,
    pub(super) https: EdgeClient,
}

impl Fixture {
    pub(super) async fn start(cluster: Cluster, servers: &[&str]) -> anyhow::Result<Fixture> {
        Fixture::start_with(cluster, servers, |_| ()).await
    }

    /// Like [`Fixture::start`], with changes to the config of the gateway's proxy.
    pub(super) async fn start_with(
        cluster: Cluster,
        servers: &[&str],
        customize: impl Fn(&mut Value),
    ) -> anyhow::Result<Fixture> {
        let authority = TestAuthority::new("public root")?;
        let certificate = authority.issue(HOST)?;
        let http = EdgeClient::http(ports::free());
        let https = EdgeClient::https(ports::free(), authority.client_config(None)?);
        let mut spec = gateway_spec(&[
            listener("http", "HTTP", http.address.port()),
            https_listener("https", https.address.port(), &[SECRET]),
        ]);
        let parameters =
            json!({"group": "maille.dev", "kind": "GatewayParameters", "name": GATEWAY});
        spec["infrastructure"] = json!({"parametersRef": parameters});
        let strict = json!({"mtls": {"mode": "Strict"}});
        // Each object precedes those that it refers to, which one apply must allow.
        let mut objects = vec![
            http_route("web", &[prefix_rule("/", "one")]),
            object("Gateway", GATEWAY, &spec),
            object("GatewayParameters", GATEWAY, &json!({})),
            certificate.secret(NAMESPACE, SECRET),
            object_in("maille-system", "MeshSettings", "default", &strict),
        ];
        for name in servers {
            objects.push(mesh::service(name, name, "http").to_string());
        }
        cluster.apply(&objects.join("\n---\n")).await?;

        let plan = SidecarSpec::gateway(NAMESPACE, GATEWAY);
        let mut proxy = Sidecar::prepare(&cluster, plan, customize).await?;
        let mesh = Mesh::start_on(cluster, [SidecarKind::Native; 2], "http", servers).await?;
        // The gateway starts last, so that its statistics count no request without an endpoint.
        proxy.restart().await?;
        proxy.ready().await?;
        https.await_status("GET /", 200).await?;
        Ok(Fixture {
            mesh,
            proxy,
            spec,
            authority,
            certificate,
            http,
            https,
        })
    }

    /// Returns the administrator, for running the CLI.
    pub(super) fn admin(&self) -> User {
        let cluster = &self.mesh.cluster;
        User::new(cluster, cluster.credentials.directory())
    }

    /// Applies objects and waits until the gateway has ACKed them.
    pub(super) async fn apply(&self, objects: &[String]) -> anyhow::Result<()> {
        let index = self.mesh.cluster.apply(&objects.join("\n---\n")).await?;
        self.proxy.wait_for_ack(&self.mesh.cluster, index).await
    }

    /// Deletes an object and waits until the gateway has ACKed that.
    pub(super) async fn delete(
        &self,
        kind: &str,
        namespace: &str,
        name: &str,
    ) -> anyhow::Result<()> {
        let mut admin = self.mesh.cluster.any_admin().await?;
        let index = cluster::delete(&mut admin, kind, namespace, name).await?;
        self.proxy.wait_for_ack(&self.mesh.cluster, index).await
    }

    /// Replaces the Gateway's parameters.
    pub(super) async fn set_parameters(&self, spec: Value) -> anyhow::Result<()> {
        self.apply(&[object("GatewayParameters", GATEWAY, &spec)])
            .await
    }

    /// Denies the requests to the Gateway that match one of these authorization rules.
    pub(super) async fn deny(&self, rules: &Value) -> anyhow::Result<()> {
        let target = json!({"kind": "Gateway", "name": GATEWAY});
        let spec = json!({"targetRef": target, "action": "Deny", "rules": rules});
        self.apply(&[object("AuthorizationPolicy", "denial", &spec)])
            .await
    }

    /// Deletes the policy of [`Fixture::deny`].
    pub(super) async fn remove_denial(&self) -> anyhow::Result<()> {
        self.delete("AuthorizationPolicy", NAMESPACE, "denial")
            .await
    }

    /// Adds a listener to `spec`, and returns the Gateway's manifest without applying it.
    pub(super) fn add_listener(&mut self, listener: Value) -> String {
        let listeners = self.spec["listeners"].as_array_mut();
        listeners.expect("a Gateway has listeners").push(listener);
        object("Gateway", GATEWAY, &self.spec)
    }

    /// Checks the status of a request, and that the application `one` received it only if that is
    /// 200. The request has a bearer token unless `token` is empty.
    pub(super) async fn check(
        &self,
        connection: &mut EdgeConnection,
        [line, token]: [&str; 2],
        status: u16,
    ) -> anyhow::Result<HttpResponse> {
        let request = mesh::request_with_token(&format!("{line} x-key=counted"), token)?;
        let application = self.mesh.application("one");
        let before = application.attempts("counted");
        let response = connection.send(request).await?;
        let received = application.attempts("counted") - before;
        ensure!(
            (response.status, received) == (status, u64::from(status == 200)),
            "`{line}` got {} and reached the application {received} times, expected {status}: {}",
            response.status,
            response.body
        );
        Ok(response)
    }
}
