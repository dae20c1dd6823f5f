//! `maille dev --clusters 2`: two meshes on loopback peer, and a Service fails over between them.

use std::future::pending;
use std::time::Duration;

use cli_core::failure::{Failure, Outcome};
use cli_core::printer::{eprint, print_data};
use cli_core::util::binaries;
use cli_core::util::retry::try_poll_until;
use tokio::time::Instant;

use super::app::tally::Tally;
use super::demo::{self, API, API_V1, API_V2, GUEST, Workload};
use super::layout::Layout;
use super::load::LoadSpec;
use super::mesh::DemoMesh;
use super::namespaces::HUB;
use super::process::{AppProcess, LaunchSpec, Launcher};
use super::run_directory::RunDirectory;
use super::sidecars::DemoContext;
use crate::args::Protocol;

/// Requests a second.
const RATE: u32 = 50;
/// The reports, one a second, in which a single mesh must serve before the next step.
const STEADY_REPORTS: u32 = 3;
/// The time for traffic to move on a busy machine.
const MOVE_TIMEOUT: Duration = Duration::from_secs(45);

/// One of the two meshes.
struct Site {
    name: &'static str,
    api: Workload,
    mesh: DemoMesh,
}

/// Shows a failover and the return. The meshes then keep running, for `limit` if there is one.
pub(super) async fn show([first, second]: [&RunDirectory; 2], limit: Option<Duration>) -> Outcome {
    let mut west = Site::start("west", API_V1, first).await?;
    let mut listeners = west.mesh.context.layout.listeners(&GUEST);
    listeners.retain(|(_, target)| *target == API);
    let mut objects = demo::importer_objects();
    objects.push(demo::upstreams(&GUEST, &listeners));
    west.mesh.apply(&objects).await?;
    west.run(&GUEST).await?;
    let mut east = Site::start("east", API_V2, second).await?;
    east.mesh.apply(&demo::exporter_objects()).await?;

    eprint("east: maille peering invite; west: maille peering accept");
    let invitation = east.cli(&["peering", "invite"]).await?;
    west.cli(&["peering", "accept", invitation.trim()]).await?;
    west.settle().await?;

    let load = LoadSpec::steady(Protocol::Http1, RATE);
    let mut traffic = TrafficLog {
        client: west.mesh.start_load(&GUEST, API, &load)?,
        servers: [(west.name, west.api), (east.name, east.api)],
        previous: Tally::default(),
    };
    print_data("a client in west calls api, which runs in both meshes\n")?;
    traffic.print_until_served_by(&west.api).await?;
    print_data("stopping api in west\n")?;
    let stopped = [west.api];
    let stopping = west.mesh.stop_workloads(&stopped);
    tokio::try_join!(stopping, traffic.print_until_served_by(&east.api))?;
    print_data("starting api in west again\n")?;
    tokio::try_join!(west.run(&API_V1), traffic.print_until_served_by(&API_V1))?;
    let Tally { sent, .. } = traffic.previous;
    print_data(&format!(
        "{} of {sent} requests failed\n",
        traffic.previous.unsuccessful()
    ))?;

    let until = limit.map_or("until Ctrl-C".to_owned(), |it| {
        format!("for {} s", it.as_secs())
    });
    eprint(&format!("the meshes keep running {until}; try:"));
    for (site, command) in [(&west, "get serviceimports -A"), (&east, "edges -A")] {
        eprint(&format!("  maille --socket {} {command}", site.socket()));
    }
    match limit {
        Some(limit) => tokio::time::sleep(limit).await,
        None => pending().await,
    }
    Ok(())
}

impl Site {
    /// Starts a mesh with a trust domain of its own, and its API.
    async fn start(name: &'static str, api: Workload, run: &RunDirectory) -> Outcome<Site> {
        let (sets, launcher) = (demo::sets(false), Launcher::new(run, None)?);
        let context = DemoContext::new(run, &Layout::loopback(sets)?, &launcher, (None, None))?;
        let mesh = DemoMesh::empty(context, sets).await?;
        let mut site = Site { name, api, mesh };
        let domain = format!("{name}.{}", demo::TRUST_DOMAIN);
        eprint(&format!("{name}: maille ca change-trust-domain {domain}"));
        site.cli(&["ca", "change-trust-domain", &domain]).await?;
        site.run(&api).await?;
        Ok(site)
    }

    async fn run(&mut self, workload: &Workload) -> Outcome {
        self.mesh.run_workload(workload).await?;
        self.mesh.await_ready(workload).await
    }

    /// Waits until the client reaches the API.
    async fn settle(&mut self) -> Outcome {
        let load = LoadSpec::http(1);
        let probe = async || self.mesh.run_load(&GUEST, API, &load).await;
        let tally = try_poll_until(MOVE_TIMEOUT, Duration::ZERO, probe, |it| it.ok > 0).await?;
        let failure = || Failure::failed(format!("calls to api fail: {:?}", tally.errors));
        (tally.ok > 0).then_some(()).ok_or_else(failure)
    }

    fn socket(&self) -> String {
        self.mesh.controllers.sockets()[0].display().to_string()
    }

    async fn cli(&self, arguments: &[&str]) -> Outcome<String> {
        let launch = LaunchSpec::new("maille", HUB, &binaries::current()?);
        let launch = launch.flag("--socket", self.socket()).args(arguments);
        self.mesh.context.launcher.run(&launch).await
    }
}

/// Prints which mesh serves a client's requests.
struct TrafficLog {
    client: AppProcess,
    servers: [(&'static str, Workload); 2],
    previous: Tally,
}

impl TrafficLog {
    async fn print_until_served_by(&mut self, server: &Workload) -> Outcome {
        let (deadline, mut steady) = (Instant::now() + MOVE_TIMEOUT, 0);
        while steady < STEADY_REPORTS {
            let tally = self.client.next_tally().await?;
            let served = |workload: &Workload| {
                let count = |it: &Tally| it.servers.get(workload.name).copied().unwrap_or(0);
                count(&tally) - count(&self.previous)
            };
            let counts = self
                .servers
                .map(|(name, it)| format!("{name} {:>3}", served(&it)));
            let failed = tally.unsuccessful() - self.previous.unsuccessful();
            print_data(&format!("  {}   failed {failed}\n", counts.join("   ")))?;
            let is_steady = served(server) > 0 && served(server) == tally.ok - self.previous.ok;
            steady = if is_steady { steady + 1 } else { 0 };
            self.previous = tally;
            if Instant::now() > deadline {
                let message = format!("the traffic did not move to {}", server.name);
                return Err(
                    Failure::failed(message).hint("run again with `--keep` to keep the logs")
                );
            }
        }
        Ok(())
    }
}
