//! The running demo: controllers, sidecars, applications and background traffic.

use std::collections::BTreeMap;
use std::time::Duration;

use cli_core::cluster::Client;
use cli_core::failure::{Failure, FailureContext, Outcome};
use cli_core::printer::eprint;
use cli_core::util::retry::try_poll_until;
use futures_util::future::try_join_all;
use serde_json::Value;
use tokio::time::Instant;
use xds_api::generated::maille::v1 as api;

use crate::args::{Family, Protocol};

use super::app::tally::Tally;
use super::controllers::DemoCluster;
use super::demo::{self, DataPlane, ServicePort, Workload, WorkloadSet};
use super::layout::{CONTROLLERS, Layout};
use super::load::LoadSpec;
use super::namespaces::{HUB, Namespaces};
use super::process::AppProcess;
use super::sidecars::{DemoContext, Sidecar};

/// Time from the last sidecar's readiness until all its clients know of it: a few xDS round trips.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(45);
/// Background load for the UI, in pages a second. Each page makes three backend calls.
const BACKGROUND_RATE: u32 = 10;

/// The timeout of a batch of calls. It allows ten seconds for each that hangs, on a busy machine.
pub(crate) const BATCH_TIMEOUT: Duration = Duration::from_secs(180);

/// All running components of the demo.
#[derive(Debug)]
pub(crate) struct DemoMesh {
    pub(crate) sets: &'static [WorkloadSet],
    pub(crate) context: DemoContext,
    pub(crate) controllers: DemoCluster,
    pub(crate) sidecars: BTreeMap<&'static str, Sidecar>,
    pub(crate) apps: BTreeMap<&'static str, AppProcess>,
    clients: u32,
    /// One writer ID for the whole run, so that an old write forwarded by a stalled controller
    /// cannot overwrite a later one.
    writer: String,
    sequence: u64,
}

impl DemoMesh {
    /// Starts only the controllers.
    pub(crate) async fn empty(
        context: DemoContext,
        sets: &'static [WorkloadSet],
    ) -> Outcome<DemoMesh> {
        eprint("starting a cluster of three controllers");
        let controllers =
            DemoCluster::bootstrap(&context.run, &context.layout, &context.launcher).await?;
        Ok(DemoMesh {
            sets,
            context,
            writer: controllers.cluster().client_id().to_string(),
            controllers,
            sidecars: BTreeMap::new(),
            apps: BTreeMap::new(),
            clients: 0,
            sequence: 0,
        })
    }

    /// Starts the whole mesh. With `for_checks`, includes the workloads that only the checks need.
    pub(crate) async fn start(
        context: DemoContext,
        sets: &'static [WorkloadSet],
        for_checks: bool,
    ) -> Outcome<DemoMesh> {
        let started = Instant::now();
        let mut workloads = demo::workloads(sets);
        workloads.retain(|workload| for_checks || !workload.check_only);
        if context.layout.has_namespaces() {
            let namespaces = Namespaces::new(context.run.id());
            eprint(&format!(
                "creating {} network namespaces",
                workloads.len() + 1
            ));
            namespaces
                .create_hub(&CONTROLLERS.map(|(_, host)| host))
                .await?;
            for workload in &workloads {
                namespaces.create_host(workload.name, workload.host).await?;
            }
        }
        let mut mesh = DemoMesh::empty(context, sets).await?;
        let mut objects = demo::objects(sets);
        objects.push(demo::settings(false, for_checks));
        objects.extend(demo::gateway_objects(mesh.context.layout.gateway().port()));
        if for_checks {
            objects.extend(demo::check_objects(sets));
        }
        for workload in &workloads {
            let mut listeners = mesh.context.layout.listeners(workload);
            listeners.retain(|(_, target)| for_checks || !target.is_check_only());
            objects.extend((!listeners.is_empty()).then(|| demo::upstreams(workload, &listeners)));
        }
        mesh.apply(&objects).await?;
        eprint(&format!(
            "starting {} workloads, each with a sidecar",
            workloads.len()
        ));
        for workload in &workloads {
            mesh.context.redirect(workload).await?;
        }
        let standby = demo::replaceable_pairs(sets)
            .into_iter()
            .map(|[_, second]| second.name);
        let standby = standby.collect::<Vec<_>>();
        workloads.retain(|workload| !standby.contains(&workload.name));
        for workload in &workloads {
            mesh.run_workload(workload).await?;
        }
        for workload in &workloads {
            mesh.await_ready(workload).await?;
        }
        for set in sets {
            mesh.settle(&set.web).await?;
        }
        eprint(&format!(
            "the mesh is up after {:.1} s",
            started.elapsed().as_secs_f64()
        ));
        Ok(mesh)
    }

    /// Starts a workload's application and sidecar.
    pub(crate) async fn run_workload(&mut self, workload: &Workload) -> Outcome {
        if workload.kind == DataPlane::Grpc {
            // A proxyless app is configured by its agent, so the agent starts first.
            self.run_sidecar(workload).await?;
            return self.run_application(workload).await;
        }
        self.run_application(workload).await?;
        self.run_sidecar(workload).await
    }

    async fn run_application(&mut self, workload: &Workload) -> Outcome {
        if let Some(app) = self.context.start_application(workload).await? {
            self.apps.insert(workload.name, app);
        }
        Ok(())
    }

    async fn run_sidecar(&mut self, workload: &Workload) -> Outcome {
        if let Some(existing) = self.sidecars.get_mut(workload.name) {
            return existing.proxy.start();
        }
        let cluster = self.controllers.cluster();
        let sidecar = self.context.start_sidecar(workload, &cluster).await?;
        self.sidecars.insert(workload.name, sidecar);
        Ok(())
    }

    /// Waits until a workload's sidecar is ready.
    pub(crate) async fn await_ready(&mut self, workload: &Workload) -> Outcome {
        match self.sidecars.get_mut(workload.name) {
            Some(sidecar) => self.context.ready(sidecar).await,
            None => Err(Failure::failed(format!("{} has no sidecar", workload.name))),
        }
    }

    /// Drains and stops workloads concurrently: first the sidecars, which notify all clients, then
    /// the applications.
    pub(crate) async fn stop_workloads(&mut self, workloads: &[Workload]) -> Outcome {
        let sidecars = self.sidecars.values_mut().filter(|sidecar| {
            let name = sidecar.workload.name;
            workloads.iter().any(|workload| workload.name == name)
        });
        try_join_all(sidecars.map(Sidecar::drain)).await?;
        for workload in workloads {
            match self.apps.remove(workload.name) {
                Some(app) if workload.kind == DataPlane::Grpc => app.terminate().await?,
                Some(app) => drop(app.stop().await?),
                None => {}
            }
        }
        Ok(())
    }

    /// Waits until the frontend's pages succeed, which shows that every part of the mesh works.
    async fn settle(&mut self, frontend: &Workload) -> Outcome {
        let address = self.frontend_address(frontend);
        let load = LoadSpec::http(3).connections(1);
        let probe = async || self.run_client(HUB, &address, &load).await;
        let succeeded = |tally: &Tally| tally.unsuccessful() == 0;
        let tally = try_poll_until(SETTLE_TIMEOUT, Duration::ZERO, probe, succeeded).await?;
        if succeeded(&tally) {
            return Ok(());
        }
        let message = format!("requests to the demo application fail: {:?}", tally.errors);
        Err(Failure::failed(message).hint("run again with `--keep` to keep the logs"))
    }

    /// Kills a workload's sidecar, starts it again, and waits until it is ready.
    pub(crate) async fn restart_sidecar(&mut self, workload: &Workload) -> Outcome {
        if let Some(sidecar) = self.sidecars.get_mut(workload.name) {
            sidecar.kill().await?;
            sidecar.proxy.start()?;
        }
        self.await_ready(workload).await
    }

    /// Returns the address at which visitors reach a frontend. Only the first one is behind the
    /// gateway.
    fn frontend_address(&self, web: &Workload) -> String {
        match self.context.layout {
            _ if web.name == demo::WEB.name => self.context.layout.gateway().to_string(),
            Layout::Namespaces => self.context.layout.external_address(web, 8080),
            Layout::Loopback(_) => self.context.layout.application(web, 8080).to_string(),
        }
    }

    /// Starts the background traffic to a frontend.
    pub(crate) fn start_visitor(&mut self, web: &Workload) -> Outcome<AppProcess> {
        let load = LoadSpec::steady(Protocol::Http1, BACKGROUND_RATE).connections(2);
        self.start_client(HUB, &self.frontend_address(web), &load)
    }

    /// Starts calls from a workload to a service: through its sidecar, or from a proxyless app.
    pub(crate) fn start_load(
        &mut self,
        client: &Workload,
        target: ServicePort,
        load: &LoadSpec,
    ) -> Outcome<AppProcess> {
        if client.kind == DataPlane::Grpc {
            let name = self.next_client_name();
            let launch = self.context.grpc_client(&name, client, target, load)?;
            return self.context.launcher.spawn_app(&launch);
        }
        let family = load.family.unwrap_or(Family::V4);
        let address = self.context.layout.target(client, target, family);
        self.start_client(client.name, &address, load)
    }

    /// Makes a batch of calls from a workload to a service, and returns their tally.
    pub(crate) async fn run_load(
        &mut self,
        client: &Workload,
        target: ServicePort,
        load: &LoadSpec,
    ) -> Outcome<Tally> {
        let client = self.start_load(client, target, load)?;
        client.wait(BATCH_TIMEOUT).await
    }

    /// Makes a batch of calls from a host to an address. Calls from [`HUB`] have no sidecar.
    pub(crate) async fn run_client(
        &mut self,
        host: &str,
        address: &str,
        load: &LoadSpec,
    ) -> Outcome<Tally> {
        let client = self.start_client(host, address, load)?;
        client.wait(BATCH_TIMEOUT).await
    }

    fn start_client(&mut self, host: &str, address: &str, load: &LoadSpec) -> Outcome<AppProcess> {
        let name = self.next_client_name();
        let launcher = &self.context.launcher;
        let mut launch = launcher.dev_app(&name, host).args(load.arguments(address));
        if load.protocol == Protocol::Tls {
            launch = launch.flag("--trust", &self.context.certificate);
        }
        launcher.spawn_app(&launch)
    }

    fn next_client_name(&mut self) -> String {
        self.clients += 1;
        format!("client-{}", self.clients)
    }

    /// Deletes an object through any controller, if it exists.
    pub(crate) async fn delete(&mut self, object: Value) -> Outcome {
        self.sequence += 1;
        let request = api::DeleteRequest {
            documents: documents(&[object]),
            client: self.writer.clone(),
            sequence: self.sequence,
            ignore_not_found: true,
            ..Default::default()
        };
        let call = async |mut client: Client| client.delete(request.clone()).await;
        let response = self.controllers.cluster().call(call).await;
        response
            .map(drop)
            .rpc_context("cannot delete a resource of the demo")
    }

    /// Applies objects through any controller.
    pub(crate) async fn apply(&mut self, objects: &[Value]) -> Outcome {
        self.sequence += 1;
        let request = api::ApplyRequest {
            documents: documents(objects),
            client: self.writer.clone(),
            sequence: self.sequence,
            ..Default::default()
        };
        let call = async |mut client: Client| client.apply(request.clone()).await;
        let response = self.controllers.cluster().call(call).await;
        let context = "cannot apply the demo's resources";
        response
            .map(drop)
            .map_err(|status| Failure::from_input_status(context, &status, &request.documents))
    }
}

fn documents(objects: &[Value]) -> Vec<api::Document> {
    vec![api::Document {
        file: "demo".into(),
        text: demo::to_yaml(objects),
    }]
}
