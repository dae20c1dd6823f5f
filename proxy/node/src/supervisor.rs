//! The container's first process. The runtime kills all proxies when it exits, so it does as little
//! as it can: it restarts the daemon, and holds the lock that shows the container to be alive.

use super::cgroups::Cgroups;
use super::layout;
use super::process::ProcessId;
use anyhow::Context;
use std::time::{Duration, Instant};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tracing::warn;
use xds_api::backoff::Backoff;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));

pub(super) async fn run() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    Cgroups::open().context("cannot create cgroups; the container must be privileged")?;
    let id = ProcessId::of(std::process::id().cast_signed()).context("cannot read /proc")?;
    let _lock =
        layout::register(id).with_context(|| format!("cannot write to {}", layout::STATE))?;
    // A restarted container has to take over again.
    std::fs::remove_file(layout::READY_FILE).ok();
    let terminating = async {
        terminate.recv().await;
        // This tells all daemons of the node, even one that is just restarting.
        std::fs::remove_file(layout::daemon_file(id)).ok();
        std::future::pending().await
    };
    tokio::select! {
        result = restart_until_success() => result,
        result = terminating => result,
    }
}

async fn restart_until_success() -> anyhow::Result<()> {
    let (program, mut backoff) = (std::env::current_exe()?, BACKOFF);
    loop {
        let started = Instant::now();
        let mut daemon = Command::new(&program);
        daemon
            .args(["node", "daemon"])
            .args(std::env::args_os().skip(2));
        match daemon.status().await {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => warn!(%status, "the node daemon has failed; restarting it"),
            Err(error) => warn!(%error, "cannot start the node daemon"),
        }
        if started.elapsed() > backoff.max() {
            backoff.reset();
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}
