//! A controller under pressure: clients that do what none should. Each gets a status and a text, or silence; its name is in the log; the
//! controller's memory is bounded, and well-behaved clients are served beside it. Prints a table.

mod rebalance;
mod bystanders;
mod cases;
mod accept_rate;
mod stalled_clients;

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::identity;
use maille_tests::proc_stats;
use maille_tests::process::Process;
use maille_tests::wait;
use rustls::ClientConfig;
use std::sync::Arc;

use bystanders::Neighbours;

/// A controller may grow by this much while an offender is there: twice the largest request, and what 100,000 names take.
const GROWTH_KIB: u64 = 96 * 1024;
/// The well-behaved get a change within this, whatever happens beside them, in a debug build on a busy machine.
const ACK_LIMIT: Duration = Duration::from_secs(5);
/// While an offence lasts, the others get a change this often: whoever reads nothing for a minute is taken for an offender, too.
const ROUND_EVERY: Duration = Duration::from_secs(10);

/// One controller, and a certificate of the account `offender`.
struct Site {
    cluster: Cluster,
    offender: Arc<ClientConfig>,
}

impl Site {
    async fn found() -> anyhow::Result<Site> {
        let cluster = Cluster::found(1).await?;
        let offender = identity::obtain(&cluster, "bench", "offender")
            .await?
            .tls(b"h2")?;
        Ok(Site { cluster, offender })
    }

    fn process(&self) -> anyhow::Result<&Process> {
        let process = self.cluster.controllers[0].process.as_ref();
        process.context("the controller runs")
    }

    fn pid(&self) -> anyhow::Result<u32> {
        self.process()?.pid().context("it runs")
    }

    /// Waits until the log names somebody in a line that says this.
    async fn log_names(&self, node: &str, text: &str) -> anyhow::Result<()> {
        let process = self.process()?;
        let named = |line: &str| line.contains(node) && line.contains(text);
        let what = format!("a line of the log has `{node}` and `{text}`");
        wait::until(&what, ACK_LIMIT, async || {
            wait::ensure(process.log().lines().any(named), process.tail())
        })
        .await
    }
}

fn head() {
    eprintln!(
        "{:<26} | {:>8} | {:>8} | {:>8} | {:>8} | {:>11} | {:>11} | what the offender got",
        "offence", "RSS, MiB", "peak", "after", "CPU, ms", "ACK before", "ACK beside"
    );
}

/// An offence, whose line of the table this prints: neither does the controller grow by it, nor do the others wait as long as it lasts. Answers what the
/// offender got.
async fn measured(
    site: &Site,
    neighbours: &mut Neighbours,
    what: &'static str,
    committed: impl Future<Output = anyhow::Result<String>>,
) -> anyhow::Result<String> {
    let quiet = neighbours.round(&site.cluster).await?;
    let pid = site.pid()?;
    let (before, cpu) = (proc_stats::memory(pid)?, proc_stats::cpu(pid)?);
    proc_stats::forget_peak(pid)?;
    let mut committed = pin!(committed);
    let mut beside = Duration::ZERO;
    let got = loop {
        let within = tokio::time::timeout(ROUND_EVERY, committed.as_mut());
        let (got, round) = tokio::join!(within, neighbours.round(&site.cluster));
        let got = got.ok().transpose().context(what)?;
        beside = beside.max(round?);
        if let Some(got) = got {
            break got;
        }
    };
    let (peak, spent) = (proc_stats::peak(pid)?, proc_stats::cpu(pid)?);
    let again = neighbours.round(&site.cluster).await?;
    let after = proc_stats::memory(pid)?;
    eprintln!(
        "{what:<26} | {:>8} | {:>8} | {:>8} | {:>8} | {:>8} ms | {:>8} ms | {got}",
        before / 1024,
        peak / 1024,
        after / 1024,
        spent.saturating_sub(cpu).as_millis(),
        quiet.as_millis(),
        beside.as_millis(),
    );
    ensure!(
        peak.max(after) < before + GROWTH_KIB,
        "{what}: from {before} to {peak} KiB, then {after}"
    );
    ensure!(
        beside.max(again) < ACK_LIMIT,
        "{what}: others waited {beside:?}"
    );
    Ok(got)
}

/// Skips the test without root. The controller is not dumpable, so only root can reset its peak RSS.
fn can_measure() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        maille_tests::tier::skip("measuring the controller's peak memory needs root");
    }
    is_root
}

#[tokio::test(flavor = "multi_thread")]
async fn whatever_a_client_sends_is_answered_and_bounded_and_the_others_are_served()
-> anyhow::Result<()> {
    if !can_measure() {
        return Ok(());
    }
    let site = Site::found().await?;
    let mut neighbours = Neighbours::open(&site.cluster).await?;
    head();
    for offence in cases::ALL {
        let name = format!("bench/{}", offence.node);
        let committed = (offence.commit)(&site, &name);
        let got = measured(&site, &mut neighbours, offence.what, committed).await?;
        ensure!(
            got.contains(offence.expected),
            "{}: it got {got}, not {}",
            offence.what,
            offence.expected
        );
        if let Some(text) = offence.logged {
            site.log_names(&name, text).await?;
        }
    }
    Ok(())
}
