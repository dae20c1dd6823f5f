//! The changes and faults of the soak, on a schedule of seconds.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::binaries::Binaries;
use maille_tests::mesh::{NAMESPACE, object, route};
use maille_tests::ports;
use maille_tests::process::Process;
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::simulation::SimulatedFleet;
use serde_json::json;

use crate::sites::{Sites, TOPOLOGY};

const POLICY_SECONDS: u64 = 3;
const SERVER_SECONDS: u64 = 10;
const TAP_SECONDS: u64 = 30;
const KILL_SECONDS: u64 = 300;
/// How long a killed controller stays down.
const DOWN_SECONDS: u64 = 20;
/// The controller that is never killed, so that a slow leak has the whole run to show. It leads
/// between the kills: a leader does more work, and the quarters of the run must be comparable.
pub(crate) const SURVIVOR: usize = 2;
/// The short-lived servers that run beside the permanent one.
const EXTRA_SERVERS: usize = 2;
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Disturbances {
    fleet: SimulatedFleet,
    servers: VecDeque<(Sidecar, Application)>,
    tap: Option<Process>,
    tapped: usize,
    killed: Option<usize>,
    killed_leaders: u32,
}

impl Disturbances {
    pub(crate) fn new(sites: &Sites) -> Self {
        let controllers = sites.east.cluster.controllers.iter();
        let addresses = Vec::from_iter(controllers.map(|it| it.address("xds")));
        let mut fleet = SimulatedFleet::new(TOPOLOGY, &addresses);
        (0..TOPOLOGY.pods).for_each(|slot| fleet.start(sites.api.pod(slot)));
        Self {
            fleet,
            servers: VecDeque::new(),
            tap: None,
            tapped: 0,
            killed: None,
            killed_leaders: 0,
        }
    }

    /// Does what is due in this second of the run.
    pub(crate) async fn step(&mut self, sites: &mut Sites, second: u64) -> anyhow::Result<()> {
        self.fleet
            .start(sites.api.replace(TOPOLOGY.churned_slot(second)));
        if second.is_multiple_of(POLICY_SECONDS) {
            sites
                .east
                .cluster
                .apply_at(SURVIVOR, &policies(second))
                .await?;
        }
        if second.is_multiple_of(SERVER_SECONDS) {
            self.replace_server(sites, second).await?;
        }
        if second.is_multiple_of(TAP_SECONDS) {
            self.replace_tap(sites, second)?;
        }
        let cluster = &mut sites.east.cluster;
        // The offset keeps the kill from always following the same steps.
        if second % KILL_SECONDS == KILL_SECONDS / 2 + second / KILL_SECONDS % SERVER_SECONDS {
            let victim = (second / KILL_SECONDS) as usize % SURVIVOR;
            let name = &cluster.controllers[victim].name;
            cluster.cli(&["members", "transfer", name]).await?;
            self.killed_leaders += u32::from(cluster.status(victim).await?.leader == *name);
            cluster.kill(victim).await?;
            self.killed = Some(victim);
        }
        let is_due = |_: &mut usize| second % KILL_SECONDS == KILL_SECONDS / 2 + DOWN_SECONDS;
        if let Some(index) = self.killed.take_if(is_due) {
            cluster.start(index)?;
        }
        if second == 1 || second % KILL_SECONDS == KILL_SECONDS / 2 + 2 * DOWN_SECONDS {
            let name = &cluster.controllers[SURVIVOR].name;
            let output = cluster.cli(&["members", "transfer", name]).await?;
            ensure!(output.code == Some(0), "{output:?}");
        }
        Ok(())
    }

    /// Starts a server with a new name and identity, and stops the oldest gracefully.
    async fn replace_server(&mut self, sites: &Sites, second: u64) -> anyhow::Result<()> {
        let (name, address) = (format!("web-{second}"), ports::free());
        let application = Application::start_at(&name, address).await?;
        let plan = SidecarSpec::server(NAMESPACE, &name, "http", address).label("app", "web");
        let sidecar = Sidecar::start(&sites.east.cluster, plan).await?;
        self.servers.push_back((sidecar, application));
        if self.servers.len() > EXTRA_SERVERS
            && let Some((mut sidecar, _application)) = self.servers.pop_front()
        {
            let process = sidecar.process.take().context("the proxy is not running")?;
            process.stop(STOP_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Kills the running tap, and starts another.
    fn replace_tap(&mut self, sites: &Sites, second: u64) -> anyhow::Result<()> {
        let output = self.tap.take().map(|tap| tap.log()).unwrap_or_default();
        self.tapped += output.lines().filter(|it| it.contains("POST")).count();
        let cluster = &sites.east.cluster;
        let admin = format!("--admin={}", cluster.credentials.directory().display());
        let arguments = [&admin, "tap", "svc/web", "-n", NAMESPACE];
        let (name, cli) = (format!("tap-{second}"), Binaries::get().cli());
        self.tap = Some(Process::start(&name, cluster.path(), &cli, &arguments)?);
        Ok(())
    }

    /// Prints what happened. Fails if the taps or the simulated proxies had no effect.
    pub(crate) fn report(&self) -> anyhow::Result<()> {
        let seen = self.fleet.take_observations();
        let (issued, acks) = (seen.issued_at.len(), seen.ack_millis.len());
        println!(
            "{} requests were tapped, and {} leaders killed",
            self.tapped, self.killed_leaders
        );
        println!("Simulated proxies got {issued} certificates, and ACKed {acks} new endpoints");
        ensure!(self.tapped > 0 && acks > 0, "{:?}", seen.errors);
        Ok(())
    }
}

/// Builds a route and an authorization policy that differ each time, and let all requests pass.
fn policies(second: u64) -> String {
    let timeouts = json!({"request": format!("{}s", 60 + second % 100)});
    let rules = json!([{"timeouts": timeouts, "backendRefs": [{"name": "web", "port": 80}]}]);
    let denial = json!({
        "selector": {"matchLabels": {"app": "web"}},
        "action": "Deny",
        "rules": [{"from": [{"identities": [format!("spiffe://other.test/ns/shop/sa/thief-{second}")]}]}],
    });
    let denial = object("AuthorizationPolicy", "denial", &denial);
    format!("{}\n---\n{denial}", route("web", &rules))
}
