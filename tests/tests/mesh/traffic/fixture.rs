//! A mesh that becomes ready without a single request, so that tests can expect exact counts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::application::Application;
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{GATEWAY, gateway_spec, listener};
use maille_tests::mesh::{NAMESPACE, object, object_in, policy, send_line};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{ports, wait};
use serde_json::{Value, json};
use xds_api::maille::v1::{TrafficSelector, WorkloadsRequest};

use super::user::User;

/// Covers a few reporting intervals and a reconnect, on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// Controllers, and the sidecars that report to them.
pub(super) struct Fixture {
    pub(super) cluster: Cluster,
    /// The sidecars, by the name of their workload.
    pub(super) sidecars: BTreeMap<String, Sidecar>,
    /// Whether each new sidecar knows only one controller.
    pub(super) pins_sidecars: bool,
}

impl Fixture {
    /// Starts one controller that asks for a report every second.
    pub(super) async fn start() -> anyhow::Result<Fixture> {
        Fixture::start_with(1, 1).await
    }

    pub(super) async fn start_with(
        controllers: usize,
        report_seconds: u32,
    ) -> anyhow::Result<Fixture> {
        let interval = |config: &mut Value| config["loadReportSeconds"] = json!(report_seconds);
        Ok(Fixture {
            cluster: Cluster::bootstrap_with(controllers, interval).await?,
            sidecars: BTreeMap::new(),
            pins_sidecars: true,
        })
    }

    /// Returns the administrator.
    pub(super) fn admin(&self) -> User {
        User::new(&self.cluster, self.cluster.credentials.directory())
    }

    /// Adds an application, its sidecar and a Service, all with one name.
    pub(super) async fn add_server(
        &mut self,
        name: &str,
        protocol: &str,
    ) -> anyhow::Result<Application> {
        let application = Application::start(name).await?;
        let plan = SidecarSpec::server(NAMESPACE, name, protocol, application.address());
        self.add_service(plan, protocol).await?;
        Ok(application)
    }

    /// Adds a sidecar and a Service for a running application, and waits until it is healthy.
    pub(super) async fn add_service(
        &mut self,
        plan: SidecarSpec,
        protocol: &str,
    ) -> anyhow::Result<()> {
        let port = json!({"name": "main", "port": 80, "appProtocol": protocol});
        let spec = json!({"selector": {"app": plan.name}, "ports": [port]});
        let service = object_in(&plan.namespace, "Service", &plan.name, &spec);
        let request = WorkloadsRequest {
            labels: Default::default(),
            selector: Some(TrafficSelector {
                namespace: plan.namespace.clone(),
                kind: "Workload".to_owned(),
                name: plan.name.clone(),
            }),
        };
        self.add_sidecar(plan).await?;
        wait::until("the server is healthy", TIMEOUT, async || {
            let mut admin = self.cluster.any_admin().await?;
            let response = admin.workloads(request.clone()).await?.into_inner();
            ensure!(
                response.workloads.iter().any(|it| it.healthy),
                "{response:?}"
            );
            anyhow::Ok(())
        })
        .await?;
        self.apply(&service).await
    }

    /// Adds a native client in the test namespace. Returns a listener for each Service.
    pub(super) async fn add_client<const N: usize>(
        &mut self,
        name: &str,
        services: [&str; N],
    ) -> anyhow::Result<[SocketAddr; N]> {
        self.add_client_with(SidecarSpec::client(NAMESPACE, name), services)
            .await
    }

    /// Adds any client. A Service outside the test namespace is written as `<namespace>/<name>`.
    pub(super) async fn add_client_with<const N: usize>(
        &mut self,
        plan: SidecarSpec,
        services: [&str; N],
    ) -> anyhow::Result<[SocketAddr; N]> {
        let listeners = [(); N].map(|()| ports::free());
        let mut upstreams = Vec::new();
        for (service, listen) in services.into_iter().zip(listeners) {
            let (namespace, name) = service.split_once('/').unwrap_or((NAMESPACE, service));
            let service = json!({"name": name, "namespace": namespace, "port": 80});
            upstreams.push(json!({"listen": listen, "service": service}));
        }
        let spec = json!({"serviceAccount": plan.name, "upstreams": upstreams});
        let workload = object_in(&plan.namespace, "Workload", &plan.name, &spec);
        self.add_sidecar(plan).await?;
        self.apply(&workload).await?;
        for listen in listeners {
            wait::until(&format!("{listen} is open"), TIMEOUT, async || {
                ensure!(ports::is_open(listen)?, "the port is not open");
                anyhow::Ok(())
            })
            .await?;
        }
        Ok(listeners)
    }

    /// Adds the tests' Gateway with one HTTP listener, and its proxy. Returns the listener.
    pub(super) async fn add_gateway(&mut self) -> anyhow::Result<SocketAddr> {
        let listen = ports::free();
        let spec = gateway_spec(&[listener("http", "HTTP", listen.port())]);
        self.apply(&object("Gateway", GATEWAY, &spec)).await?;
        self.add_sidecar(SidecarSpec::gateway(NAMESPACE, GATEWAY))
            .await?;
        Ok(listen)
    }

    /// Starts a sidecar. Pinned ones use the second controller, then the third, and so on.
    async fn add_sidecar(&mut self, plan: SidecarSpec) -> anyhow::Result<()> {
        let controllers = &self.cluster.controllers;
        let xds = controllers[(self.sidecars.len() + 1) % controllers.len()].address("xds");
        let pin = |config: &mut Value| {
            if self.pins_sidecars {
                config["controllers"] = json!([xds]);
            }
        };
        let mut sidecar = Sidecar::prepare(&self.cluster, plan, pin).await?;
        sidecar.restart().await?;
        sidecar.ready().await?;
        self.sidecars.insert(sidecar.plan.name.clone(), sidecar);
        Ok(())
    }

    /// Applies objects and waits until every sidecar has ACKed them.
    pub(super) async fn apply(&self, yaml: &str) -> anyhow::Result<()> {
        let index = self.cluster.apply(yaml).await?;
        for sidecar in self.sidecars.values() {
            sidecar.wait_for_ack(&self.cluster, index).await?;
        }
        Ok(())
    }

    /// Applies the `MeshSettings`.
    pub(super) async fn apply_settings(&self, spec: &Value) -> anyhow::Result<()> {
        self.apply(&object_in("maille-system", "MeshSettings", "default", spec))
            .await
    }

    /// Denies `/admin` on the server `api`, with the policy `shop/no-admin`.
    pub(super) async fn deny_admin_path(&self) -> anyhow::Result<()> {
        let spec = json!({
            "selector": {"matchLabels": {"app": "api"}},
            "action": "Deny",
            "rules": [{"to": [{"paths": ["/admin"]}]}],
        });
        self.apply(&object("AuthorizationPolicy", "no-admin", &spec))
            .await
    }

    /// Makes the clients of `api` retry a 503, but not a 500.
    pub(super) async fn retry_gateway_errors(&self) -> anyhow::Result<()> {
        let retries = json!({
            "attempts": 2, "on": ["gateway-error"], "backoff": {"base": "1ms"},
            "budget": {"percent": 100, "minConcurrency": 10},
        });
        self.apply(&policy("api", &json!({"retries": retries})))
            .await
    }
}

/// Sends a request `count` times, and checks each status. `{}` in the line is the request's number.
pub(super) async fn send(
    listen: SocketAddr,
    count: u64,
    line: &str,
    status: u16,
) -> anyhow::Result<()> {
    for number in 0..count {
        let response = send_line(listen, &line.replace("{}", &number.to_string())).await?;
        ensure!(
            response.status == status,
            "`{line}`: expected {status}, got {response:?}"
        );
    }
    Ok(())
}
