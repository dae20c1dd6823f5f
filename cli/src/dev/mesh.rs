//! The running demo: controllers, sidecars, applications and background traffic.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::Value;
use tokio::time::Instant;
use xds_api::generated::maille::v1 as api;

use crate::args::dev::{Family, Protocol};
use crate::cluster::Cluster;
use crate::failure::{Failure, Outcome};
use crate::printer::eprint;

use super::app::tally::Tally;
use super::controllers::DemoCluster;
use super::demo::{self, DataPlane, ServicePort, Workload, WorkloadSet};
use super::layout::{CONTROLLERS, Layout};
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

/// The source of a load.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Caller {
    /// A workload, through its sidecar.
    Workload(Workload),
    /// A client on the same network without a sidecar.
    External,
}

/// The load that a client generates.
#[derive(Clone, Debug)]
pub(crate) struct LoadSpec {
    pub(crate) protocol: Protocol,
    pub(crate) target: String,
    pub(crate) family: Option<Family>,
    pub(crate) path: String,
    pub(crate) headers: Vec<String>,
    pub(crate) body: String,
    pub(crate) rate: u32,
    pub(crate) count: Option<u64>,
    pub(crate) connections: u32,
    pub(crate) reconnect: bool,
}

impl LoadSpec {
    /// Describes `count` calls without a rate limit.
    pub(crate) fn batch(protocol: Protocol, target: impl Into<String>, count: u64) -> LoadSpec {
        LoadSpec {
            count: Some(count),
            ..LoadSpec::steady(protocol, target, 0)
        }
    }

    /// Describes calls at a fixed rate until stopped.
    pub(crate) fn steady(protocol: Protocol, target: impl Into<String>, rate: u32) -> LoadSpec {
        LoadSpec {
            protocol,
            target: target.into(),
            family: None,
            path: "/".into(),
            headers: Vec::new(),
            body: "hello".into(),
            rate,
            count: None,
            connections: 4,
            reconnect: false,
        }
    }

    fn arguments(&self) -> Vec<String> {
        use clap::ValueEnum;
        let value_name = |value: Option<clap::builder::PossibleValue>| {
            value
                .map(|value| value.get_name().to_string())
                .unwrap_or_default()
        };
        let mut arguments = vec!["client".to_string(), "--progress".into()];
        let mut flag = |name: &str, value: String| arguments.extend([format!("--{name}"), value]);
        flag("protocol", value_name(self.protocol.to_possible_value()));
        flag("target", self.target.clone());
        flag("path", self.path.clone());
        flag("body", self.body.clone());
        flag("rate", self.rate.to_string());
        flag("connections", self.connections.to_string());
        if let Some(family) = self.family {
            flag("family", value_name(family.to_possible_value()));
        }
        if let Some(count) = self.count {
            flag("count", count.to_string());
        }
        self.headers
            .iter()
            .for_each(|header| flag("header", header.clone()));
        if self.reconnect {
            arguments.push("--reconnect".into());
        }
        arguments
    }
}

impl DemoMesh {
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
        eprint("starting a cluster of three controllers");
        let controllers =
            DemoCluster::bootstrap(&context.run, &context.layout, &context.launcher).await?;
        let mut mesh = DemoMesh {
            sets,
            context,
            writer: controllers.cluster().client_id().to_string(),
            controllers,
            sidecars: BTreeMap::new(),
            apps: BTreeMap::new(),
            clients: 0,
            sequence: 0,
        };
        let mut objects = demo::objects(sets);
        objects.push(demo::settings(false, for_checks));
        objects.extend(
            workloads
                .iter()
                .map(|workload| (workload, mesh.context.layout.listeners(workload)))
                .filter(|(_, listeners)| !listeners.is_empty())
                .map(|(workload, listeners)| demo::upstreams(workload, &listeners)),
        );
        mesh.apply(&objects).await?;
        eprint(&format!(
            "starting {} workloads, each with a sidecar",
            workloads.len()
        ));
        for workload in &workloads {
            mesh.redirect(workload).await?;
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

    async fn redirect(&mut self, workload: &Workload) -> Outcome {
        self.context.redirect(workload).await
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
            return existing.start(&self.context.launcher);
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
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            let load = LoadSpec {
                connections: 1,
                ..LoadSpec::batch(Protocol::Http1, self.frontend_address(frontend), 3)
            };
            let tally = self.run_load(Caller::External, load).await?;
            if tally.failed == 0 && tally.refused == 0 {
                return Ok(());
            }
            if Instant::now() > deadline {
                return Err(Failure::failed(format!(
                    "requests to the demo application fail: {:?}",
                    tally.errors
                ))
                .hint("run again with `--keep` to keep the logs"));
            }
        }
    }

    /// Returns a frontend's address: redirected to its sidecar with namespaces, direct on loopback.
    fn frontend_address(&self, web: &Workload) -> String {
        match self.context.layout {
            Layout::Namespaces => self.context.layout.external_address(web, 8080),
            Layout::Loopback(_) => self.context.layout.application(web, 8080).to_string(),
        }
    }

    /// Starts the background traffic to a frontend.
    pub(crate) fn start_visitor(&mut self, web: &Workload) -> Outcome<AppProcess> {
        let load = LoadSpec {
            connections: 2,
            ..LoadSpec::steady(Protocol::Http1, self.frontend_address(web), BACKGROUND_RATE)
        };
        self.start_client(Caller::External, &load)
    }

    /// Returns the address that a workload's application dials to reach a destination.
    pub(crate) fn target(&self, client: &Workload, target: ServicePort, family: Family) -> String {
        self.context.layout.target(client, target, family)
    }

    pub(crate) fn start_client(&mut self, caller: Caller, load: &LoadSpec) -> Outcome<AppProcess> {
        self.clients += 1;
        let host = match caller {
            Caller::Workload(workload) => workload.name,
            Caller::External => HUB,
        };
        let mut arguments = load.arguments();
        if load.protocol == Protocol::Tls {
            let certificate = self.context.certificate.display().to_string();
            arguments.extend(["--trust".into(), certificate]);
        }
        self.context
            .launcher
            .app(host, &format!("client-{}", self.clients), &arguments)
    }

    /// Makes a batch of calls and returns their tally.
    pub(crate) async fn run_load(&mut self, caller: Caller, load: LoadSpec) -> Outcome<Tally> {
        self.start_client(caller, &load)?.wait(BATCH_TIMEOUT).await
    }

    /// Makes a batch of calls from a proxyless gRPC app.
    pub(crate) async fn run_grpc_load(
        &mut self,
        caller: &Workload,
        target: ServicePort,
        load: LoadSpec,
    ) -> Outcome<Tally> {
        self.start_grpc_client(caller, target, &load)?
            .wait(BATCH_TIMEOUT)
            .await
    }

    /// Starts a proxyless gRPC client.
    pub(crate) fn start_grpc_client(
        &mut self,
        caller: &Workload,
        target: ServicePort,
        load: &LoadSpec,
    ) -> Outcome<AppProcess> {
        self.clients += 1;
        let name = format!("client-{}", self.clients);
        self.context.call_grpc(caller, target, (&name, load))
    }

    /// Applies objects through any controller.
    pub(crate) async fn apply(&mut self, objects: &[Value]) -> Outcome {
        self.sequence += 1;
        let write = (self.writer.as_str(), self.sequence);
        apply(&self.controllers.cluster(), write, objects)
            .await
            .map(drop)
    }
}

/// Applies objects and returns the mesh index.
async fn apply(
    cluster: &Cluster,
    (writer, sequence): (&str, u64),
    objects: &[Value],
) -> Outcome<u64> {
    let documents = vec![api::Document {
        file: "demo".into(),
        text: demo::to_yaml(objects),
    }];
    let request = api::ApplyRequest {
        documents,
        dry_run: false,
        client: writer.to_string(),
        sequence,
        ..Default::default()
    };
    let response = cluster
        .call(async |mut client| Ok(client.apply(request.clone()).await?.into_inner()))
        .await;
    Ok(response
        .map_err(|status| {
            Failure::from_status(
                "cannot apply the demo's resources",
                &status,
                &request.documents,
            )
        })?
        .index)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use clap::Parser;

    use super::*;
    use crate::args::dev::App as Application;
    use crate::args::{Arguments, Command};

    #[test]
    fn load_arguments_round_trip_through_the_client_parser() {
        let load = LoadSpec {
            family: Some(Family::V6),
            headers: vec!["a: b".into()],
            reconnect: true,
            ..LoadSpec::batch(Protocol::GrpcStream, "x:1", 7)
        };
        let line = ["maille", "dev-app"]
            .map(String::from)
            .into_iter()
            .chain(load.arguments());
        let Command::DevApp(app) = Arguments::try_parse_from(line).unwrap().command else {
            panic!("not an application")
        };
        let Application::Client(client) = app.app else {
            panic!("not a client")
        };
        assert_eq!(
            (client.protocol, client.family),
            (Protocol::GrpcStream, Some(Family::V6))
        );
        assert_eq!(
            (client.count, client.rate, client.reconnect),
            (Some(7), 0.0, true)
        );
        assert_eq!(
            (client.target, client.header),
            ("x:1".to_string(), vec!["a: b".to_string()])
        );
    }
}
