//! The events of the soak. Every round has the frequent ones, and a cycle of rounds has them all.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::admin::Client;
use maille_tests::binaries::Binaries;
use maille_tests::mesh::{MeshServer, NAMESPACE, object, route};
use maille_tests::process::Process;
use serde_json::json;

use crate::applies::{GitOpsJob, apply};
use crate::leadership::{kill_leader, transfer};
use crate::pods::PodChurn;
use crate::sites::{SURVIVOR, Sites, start_server};
use crate::verdicts::Verdicts;

pub(crate) const CYCLE_ROUNDS: u64 = 10;
pub(crate) const ROUND_APPLIES: u64 = 175;
/// The rounds from one replaced server, tap or backup to the next. Each divides a cycle.
const SERVER_ROUNDS: u64 = 2;
const TAP_ROUNDS: u64 = 5;
pub(crate) const BACKUP_ROUNDS: u64 = 5;
/// The short-lived servers that run beside the permanent one.
const EXTRA_SERVERS: usize = 2;
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct Disturbances {
    round: u64,
    /// The survivor's admin API.
    admin: Client,
    gitops: GitOpsJob,
    pods: PodChurn,
    servers: VecDeque<MeshServer>,
    tap: Option<Process>,
    tapped: usize,
}

impl Disturbances {
    pub(crate) async fn start(sites: &Sites) -> anyhow::Result<Self> {
        transfer(&sites.east.cluster, SURVIVOR).await?;
        Ok(Self {
            round: 0,
            admin: sites.east.cluster.admin(SURVIVOR).await?,
            gitops: GitOpsJob::new(),
            pods: PodChurn::start(sites)?,
            servers: VecDeque::new(),
            tap: None,
            tapped: 0,
        })
    }

    pub(crate) async fn run_round(&mut self, sites: &mut Sites) -> anyhow::Result<()> {
        self.round += 1;
        sites.step_clock().await?;
        self.change_policies(sites).await?;
        tokio::try_join!(sites.east.await_clocks(), sites.west.await_clocks())?;
        self.change_leadership(sites).await?;

        tokio::try_join!(
            self.gitops.run(&mut self.admin, ROUND_APPLIES),
            self.pods.run_round(&sites.api),
        )?;

        if self.round.is_multiple_of(SERVER_ROUNDS) {
            self.replace_server(sites).await?;
        }
        if self.round.is_multiple_of(TAP_ROUNDS) {
            self.replace_tap(sites)?;
        }
        if self.round.is_multiple_of(BACKUP_ROUNDS) {
            self.back_up(sites).await?;
        }
        Ok(())
    }

    /// Checks that the taps and the replaced pods had an effect.
    pub(crate) fn check_effects(&self, verdicts: &mut Verdicts) {
        let tapped = self.tapped;
        verdicts.add(tapped > 0, format_args!("{tapped} requests were tapped"));
        let acks = self.pods.acks;
        verdicts.add(
            acks > 0,
            format_args!("simulated sidecars ACKed {acks} new endpoints"),
        );
    }

    /// Changes the policies of both meshes. That commits the new time, and wakes the proxies, which
    /// then see whether their certificates are due.
    async fn change_policies(&mut self, sites: &Sites) -> anyhow::Result<()> {
        apply(&mut self.admin, &policies("web", self.round)).await?;
        let mut west = sites.west.cluster.any_admin().await?;
        apply(&mut west, &policies("store", self.round)).await?;
        Ok(())
    }

    /// In each cycle, another controller leads for a round, is killed, and returns.
    async fn change_leadership(&self, sites: &mut Sites) -> anyhow::Result<()> {
        let cluster = &mut sites.east.cluster;
        let victim = (self.round / CYCLE_ROUNDS) as usize % SURVIVOR;
        match self.round % CYCLE_ROUNDS {
            1 => transfer(cluster, victim).await?,
            2 => kill_leader(cluster, victim).await?,
            3 => cluster.start_binary(victim, &sites.clock.controller.path)?,
            _ => transfer(cluster, SURVIVOR).await?,
        }
        Ok(())
    }

    /// Starts a server with a new name and identity, and stops the oldest gracefully.
    async fn replace_server(&mut self, sites: &Sites) -> anyhow::Result<()> {
        let name = format!("web-{}", self.round);
        let server = start_server(&sites.clock, &sites.east.cluster, &name, "web").await?;
        self.servers.push_back(server);
        if self.servers.len() > EXTRA_SERVERS
            && let Some(mut oldest) = self.servers.pop_front()
        {
            let process = oldest.sidecar.process.take();
            let process = process.context("the proxy is not running")?;
            process.stop(STOP_TIMEOUT).await?;
        }
        Ok(())
    }

    /// Kills the running tap, and starts another.
    fn replace_tap(&mut self, sites: &Sites) -> anyhow::Result<()> {
        let output = self.tap.take().map(|tap| tap.log()).unwrap_or_default();
        self.tapped += output.lines().filter(|it| it.contains("POST")).count();
        let cluster = &sites.east.cluster;
        let admin = format!("--admin={}", cluster.credentials.directory().display());
        let arguments = [&admin, "tap", "svc/web", "-n", NAMESPACE];
        let name = format!("tap-{}", self.round);
        let cli = Binaries::get().cli();
        self.tap = Some(Process::start(&name, cluster.path(), &cli, &arguments)?);
        Ok(())
    }

    /// Saves a backup from the survivor, with the default retention.
    async fn back_up(&self, sites: &Sites) -> anyhow::Result<()> {
        let cluster = &sites.east.cluster;
        let address = cluster.controllers[SURVIVOR].address("admin");
        let endpoint = format!("--endpoint={address}");
        let directory = sites.backups().display().to_string();
        let arguments = [&endpoint, "snapshot", "backup", &directory];
        let output = cluster.cli(&arguments).await?;
        ensure!(output.code == Some(0), "{output:?}");
        Ok(())
    }
}

/// Builds a route and an authorization policy that differ each time, and let all requests pass.
fn policies(service: &str, round: u64) -> String {
    let timeouts = json!({"request": format!("{}s", 60 + round % 100)});
    let rules = json!([{"timeouts": timeouts, "backendRefs": [{"name": service, "port": 80}]}]);
    let thief = format!("spiffe://other.test/ns/shop/sa/thief-{round}");
    let denial = json!({
        "selector": {"matchLabels": {"app": service}},
        "action": "Deny",
        "rules": [{"from": [{"identities": [thief]}]}],
    });
    let denial = object("AuthorizationPolicy", "denial", &denial);
    format!("{}\n---\n{denial}", route(service, &rules))
}
