//! An upgrade, a rollback and a second upgrade under traffic lose no request and no object.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{self, NAMESPACE, object, service};
use maille_tests::process::Process;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{ports, wait};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::{RELEASE, finalize, released_cluster, replace, start_sidecar, stored_objects};

/// 200 requests a second.
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);
/// Requests that each step of the upgrade must see.
const REQUESTS_PER_STEP: u64 = 200;
const TIMEOUT: Duration = Duration::from_secs(30);
/// The sidecars of `old` stay released, those of `new` are current, and those of `rolling` are
/// replaced. `envoy` has Envoy and a policy. A
/// released and a current client each call all four.
const SERVICES: [&str; 4] = ["old", "new", "rolling", "envoy"];

struct Server {
    application: Application,
    sidecar: Sidecar,
}

struct RunningMesh {
    cluster: Cluster,
    /// `old`, `new`, two of `rolling`, and `envoy`.
    servers: Vec<Server>,
    clients: Vec<Sidecar>,
    listeners: Vec<SocketAddr>,
    /// The number of Services that were written between the steps.
    written: usize,
}

#[tokio::test(flavor = "multi_thread")]
async fn an_upgrade_and_a_rollback_lose_no_request_and_no_object() -> anyhow::Result<()> {
    let (old, new) = (&Binaries::released(RELEASE), Binaries::get());
    let mut mesh = RunningMesh::start().await?;
    let (objects, handled) = (mesh.objects().await?, mesh.handled());
    let (stop, stopped) = oneshot::channel();
    let load = tokio::spawn(send_requests(mesh.listeners.clone(), stopped));

    mesh.replace_controllers(new).await?;
    mesh.replace_sidecars(new).await?;
    ensure!(mesh.cluster.status(0).await?.feature_level == RELEASE.level);
    mesh.replace_controllers(old).await?;
    mesh.replace_sidecars(old).await?;
    mesh.replace_controllers(new).await?;
    mesh.replace_sidecars(new).await?;
    finalize(&mut mesh.cluster).await?;
    mesh.exercise().await?;

    stop.send(()).ok();
    let outcomes = load.await?;
    let failures: Vec<_> = outcomes
        .iter()
        .filter_map(|item| item.as_ref().err())
        .collect();
    eprintln!("{} requests, {} failed", outcomes.len(), failures.len());
    ensure!(
        failures.is_empty(),
        "{failures:#?}\n{}",
        mesh.describe_clients()
    );
    let handled = mesh.handled() - handled;
    ensure!(handled == outcomes.len() as u64, "{handled} were handled");

    mesh.cluster.converged().await?;
    let after = mesh.objects().await?;
    ensure!(
        objects.iter().all(|item| after.contains(item)),
        "{after:#?}"
    );
    ensure!(after.len() == objects.len() + mesh.written, "{after:#?}");
    Ok(())
}

impl RunningMesh {
    async fn start() -> anyhow::Result<RunningMesh> {
        let (old, new) = (&Binaries::released(RELEASE), Binaries::get());
        let mut mesh = RunningMesh {
            cluster: released_cluster(RELEASE).await?,
            servers: Vec::new(),
            clients: Vec::new(),
            listeners: Vec::new(),
            written: 0,
        };
        for name in SERVICES {
            let service = service(name, name, "http").to_string();
            mesh.cluster.apply(&service).await?;
        }
        for (app, binaries) in [
            ("old", old),
            ("new", new),
            ("rolling", old),
            ("rolling", old),
        ] {
            let name = format!("{app}-{}", mesh.servers.len());
            let application = Application::start(&name).await?;
            let plan = SidecarSpec::server(NAMESPACE, &name, "http", application.address());
            let sidecar = start_sidecar(&mesh.cluster, plan.label("app", app), binaries).await?;
            mesh.servers.push(Server {
                application,
                sidecar,
            });
        }
        mesh.start_envoy().await?;
        for (name, binaries) in [("old-caller", old), ("new-caller", new)] {
            let mut upstreams = Vec::new();
            for service in SERVICES {
                let listen = ports::free();
                upstreams.push(json!({"listen": listen, "service": {"name": service, "port": 80}}));
                mesh.listeners.push(listen);
            }
            let spec = json!({"serviceAccount": name, "upstreams": upstreams});
            mesh.cluster.apply(&object("Workload", name, &spec)).await?;
            let plan = SidecarSpec::client(NAMESPACE, name);
            mesh.clients
                .push(start_sidecar(&mesh.cluster, plan, binaries).await?);
        }
        for listener in &mesh.listeners {
            mesh::await_ok(*listener).await?;
        }
        Ok(mesh)
    }

    async fn start_envoy(&mut self) -> anyhow::Result<()> {
        let rules = json!([{"to": [{"paths": ["/admin"]}]}]);
        let spec = json!({"targetRef": {"name": "envoy"}, "action": "Deny", "rules": rules});
        self.cluster
            .apply(&object("AuthorizationPolicy", "envoy", &spec))
            .await?;
        let application = Application::start("envoy").await?;
        let plan = SidecarSpec::server(NAMESPACE, "envoy", "http", application.address());
        let plan = plan.label("app", "envoy").with_kind(SidecarKind::Envoy);
        let sidecar = Sidecar::start(&self.cluster, plan).await?;
        self.servers.push(Server {
            application,
            sidecar,
        });
        Ok(())
    }

    async fn replace_controllers(&mut self, to: &Binaries) -> anyhow::Result<()> {
        for index in 0..self.cluster.controllers.len() {
            replace(&mut self.cluster, index, to).await?;
            self.exercise().await?;
            // Each version leads, both in the minority and in the majority.
            for leader in [index, (index + 1) % self.cluster.controllers.len()] {
                self.transfer_leadership(leader).await?;
                self.exercise().await?;
            }
        }
        Ok(())
    }

    async fn transfer_leadership(&mut self, index: usize) -> anyhow::Result<()> {
        let name = self.cluster.controllers[index].name.clone();
        wait::until_slow(&format!("{name} leads"), TIMEOUT, async || {
            let output = self.cluster.cli(&["members", "transfer", &name]).await?;
            ensure!(self.cluster.ready().await? == index, "{output:?}");
            Ok(())
        })
        .await
    }

    /// Restarts the sidecars of `rolling` one by one. Their join tokens are used up, so each has
    /// to read the identity that the other release stored.
    async fn replace_sidecars(&mut self, to: &Binaries) -> anyhow::Result<()> {
        for server in &mut self.servers[2..4] {
            let process = server
                .sidecar
                .process
                .take()
                .context("the sidecar is not running")?;
            ensure!(process.stop(TIMEOUT).await?.success());
            let before = server.application.requests();
            server.sidecar.restart_as(&to.proxy()).await?;
            server.sidecar.ready().await?;
            wait::until("the restarted sidecar gets traffic", TIMEOUT, async || {
                wait::ensure(server.application.requests() > before, "no request")
            })
            .await?;
        }
        self.exercise().await
    }

    /// Writes an object, and lets traffic flow in the mesh's current state.
    async fn exercise(&mut self) -> anyhow::Result<()> {
        let name = format!("step-{}", self.written);
        let service = service(&name, "none", "http").to_string();
        self.cluster.apply(&service).await?;
        self.written += 1;
        let target = self.handled() + REQUESTS_PER_STEP;
        wait::until("requests are handled", TIMEOUT, async || {
            wait::ensure(self.handled() >= target, self.handled())
        })
        .await
    }

    /// Returns the listeners of each client, and the warnings in its log.
    fn describe_clients(&self) -> String {
        let mut lines = Vec::new();
        for (client, listeners) in self
            .clients
            .iter()
            .zip(self.listeners.chunks(SERVICES.len()))
        {
            lines.push(format!("{}: {SERVICES:?} at {listeners:?}", client.node()));
            let log = client
                .process
                .as_ref()
                .map(Process::log)
                .unwrap_or_default();
            lines.extend(
                log.lines()
                    .filter(|it| it.contains("WARN"))
                    .map(str::to_owned),
            );
        }
        lines.join("\n")
    }

    /// The number of requests that reached an application.
    fn handled(&self) -> u64 {
        let servers = self.servers.iter();
        servers.map(|server| server.application.requests()).sum()
    }

    async fn objects(&self) -> anyhow::Result<Vec<Value>> {
        let output = self.cluster.cli(&["get", "all", "-A", "-ojson"]).await?;
        ensure!(output.code == Some(0), "{output:?}");
        stored_objects(&output.stdout)
    }
}

/// Sends requests to the listeners in turn, at a fixed rate, and returns their outcomes. They are
/// POSTs, which no proxy may repeat once an application has read them.
async fn send_requests(
    listeners: Vec<SocketAddr>,
    mut stopped: oneshot::Receiver<()>,
) -> Vec<anyhow::Result<()>> {
    let mut requests = JoinSet::new();
    let mut interval = tokio::time::interval(REQUEST_INTERVAL);
    for listener in listeners.into_iter().cycle() {
        tokio::select! {
            _ = &mut stopped => break,
            _ = interval.tick() => requests.spawn(async move {
                let response = mesh::send_line(listener, "POST /").await?;
                ensure!(response.status == 200, "{listener}: {response:?}");
                Ok(())
            }),
        };
    }
    requests.join_all().await
}
