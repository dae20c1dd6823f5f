//! Misbehaving xDS clients. Each gets an error status or is ignored, and is named in the log. The
//! controller's memory stays bounded, and well-behaved clients are still served. Prints a table.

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

use bystanders::Bystanders;

/// The allowed growth during abuse: twice the largest request, plus the memory of 100,000 names.
const MAX_GROWTH_KIB: u64 = 96 * 1024;
/// Time for well-behaved clients to get a change during any abuse, in a debug build on a busy
/// machine.
const ACK_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval of changes for well-behaved clients, so that some coincide with each abuse.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// One controller, and a client certificate for the service account `abuser_tls`.
struct Fixture {
    cluster: Cluster,
    abuser_tls: Arc<ClientConfig>,
}

impl Fixture {
    async fn start() -> anyhow::Result<Fixture> {
        let cluster = Cluster::bootstrap(1).await?;
        let abuser_tls = identity::obtain(&cluster, "bench", "offender")
            .await?
            .tls(b"h2")?;
        Ok(Fixture {
            cluster,
            abuser_tls,
        })
    }

    fn process(&self) -> anyhow::Result<&Process> {
        let process = self.cluster.controllers[0].process.as_ref();
        process.context("the controller is not running")
    }

    fn pid(&self) -> anyhow::Result<u32> {
        self.process()?.pid().context("the controller has exited")
    }

    /// Waits for a log line that contains `node` and `text`.
    async fn wait_for_log(&self, node: &str, text: &str) -> anyhow::Result<()> {
        let process = self.process()?;
        let is_match = |line: &str| line.contains(node) && line.contains(text);
        let condition = format!("a line of the log has `{node}` and `{text}`");
        wait::until(&condition, ACK_TIMEOUT, async || {
            wait::ensure(process.log().lines().any(is_match), process.tail())
        })
        .await
    }
}

fn print_header() {
    eprintln!(
        "{:<26} | {:>8} | {:>8} | {:>8} | {:>8} | {:>11} | {:>11} | result for the client",
        "offence", "RSS, MiB", "peak", "after", "CPU, ms", "ACK before", "ACK beside"
    );
}

/// Runs one abuse and prints its table row. Checks the controller's memory growth and the other
/// clients' latency, and returns the abusive client's result.
async fn measure(
    fixture: &Fixture,
    bystanders: &mut Bystanders,
    name: &'static str,
    attempt: impl Future<Output = anyhow::Result<String>>,
) -> anyhow::Result<String> {
    let ack_before = bystanders.round(&fixture.cluster).await?;
    let pid = fixture.pid()?;
    let (before, cpu) = (proc_stats::memory(pid)?, proc_stats::cpu(pid)?);
    proc_stats::reset_peak(pid)?;
    let mut attempt = pin!(attempt);
    let mut ack_during = Duration::ZERO;
    let outcome = loop {
        let within = tokio::time::timeout(ROUND_INTERVAL, attempt.as_mut());
        let (outcome, round) = tokio::join!(within, bystanders.round(&fixture.cluster));
        let outcome = outcome.ok().transpose().context(name)?;
        ack_during = ack_during.max(round?);
        if let Some(outcome) = outcome {
            break outcome;
        }
    };
    let (peak, cpu_after) = (proc_stats::peak_memory(pid)?, proc_stats::cpu(pid)?);
    let ack_after = bystanders.round(&fixture.cluster).await?;
    let after = proc_stats::memory(pid)?;
    eprintln!(
        "{name:<26} | {:>8} | {:>8} | {:>8} | {:>8} | {:>8} ms | {:>8} ms | {outcome}",
        before / 1024,
        peak / 1024,
        after / 1024,
        cpu_after.saturating_sub(cpu).as_millis(),
        ack_before.as_millis(),
        ack_during.as_millis(),
    );
    ensure!(
        peak.max(after) < before + MAX_GROWTH_KIB,
        "{name}: from {before} to {peak} KiB, then {after}"
    );
    ensure!(
        ack_during.max(ack_after) < ACK_TIMEOUT,
        "{name}: other clients waited {ack_during:?}"
    );
    Ok(outcome)
}

/// Skips the test without root. The controller is not dumpable, so only root can reset its peak
/// RSS.
fn can_measure() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        maille_tests::tier::skip("measuring the controller's peak memory needs root");
    }
    is_root
}

#[tokio::test(flavor = "multi_thread")]
async fn abusive_clients_are_bounded_and_others_are_still_served() -> anyhow::Result<()> {
    if !can_measure() {
        return Ok(());
    }
    let fixture = Fixture::start().await?;
    let mut bystanders = Bystanders::open(&fixture.cluster).await?;
    print_header();
    for case in cases::ALL {
        let name = format!("bench/{}", case.node);
        let attempt = (case.commit)(&fixture, &name);
        let outcome = measure(&fixture, &mut bystanders, case.what, attempt).await?;
        ensure!(
            outcome.contains(case.expected),
            "{}: got {outcome}, expected {}",
            case.what,
            case.expected
        );
        if let Some(text) = case.logged {
            fixture.wait_for_log(&name, text).await?;
        }
    }
    Ok(())
}
