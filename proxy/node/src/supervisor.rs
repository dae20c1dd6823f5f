//! The container's first process. The runtime kills all proxies when it exits, so it does as little
//! as it can: it restarts the daemon, and holds the lock that shows the container to be alive.

use super::cgroups::Cgroups;
use super::layout;
use super::process::ProcessId;
use anyhow::Context;
use rustix::process::Signal;
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use xds_api::backoff::Backoff;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));
/// The most time between the signals of one shutdown to this process and to the daemon.
const SIGNAL_SPREAD: Duration = Duration::from_secs(1);
/// How long the proxies may drain while the node shuts down. Their applications are stopping too.
const SHUTDOWN_DRAIN: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run() -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let cgroups =
        Cgroups::open().context("cannot create cgroups; the container must be privileged")?;
    let id = ProcessId::of(std::process::id().cast_signed()).context("cannot read /proc")?;
    let _lock =
        layout::register(id).with_context(|| format!("cannot write to {}", layout::STATE))?;
    // A restarted container has to take over again.
    std::fs::remove_file(layout::READY_FILE).ok();
    let terminated = CancellationToken::new();
    let terminating = async {
        terminate.recv().await;
        terminated.cancel();
        // This tells all daemons of the node, even one that is just restarting.
        std::fs::remove_file(layout::daemon_file(id)).ok();
        std::future::pending().await
    };
    tokio::select! {
        result = restart_until_done(&terminated, &cgroups) => result,
        result = terminating => result,
    }
}

async fn restart_until_done(
    terminated: &CancellationToken,
    cgroups: &Cgroups,
) -> anyhow::Result<()> {
    let (program, mut backoff) = (std::env::current_exe()?, BACKOFF);
    loop {
        let started = Instant::now();
        let mut daemon = Command::new(&program);
        daemon
            .args(["node", "daemon"])
            .args(std::env::args_os().skip(2));
        match daemon.status().await {
            Ok(status) if status.success() => return Ok(()),
            Ok(status) => {
                // The kubelet signals only this process, and systemd all of the container's.
                if status.signal() == Some(Signal::TERM.as_raw())
                    && timeout(SIGNAL_SPREAD, terminated.cancelled()).await.is_ok()
                {
                    stop_proxies(cgroups).await;
                    return Ok(());
                }
                warn!(%status, "the node daemon has failed; restarting it");
            }
            Err(error) => warn!(%error, "cannot start the node daemon"),
        }
        if started.elapsed() > backoff.max() {
            backoff.reset();
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Gives the proxies, which were signalled too, a short time to drain, and kills the rest.
async fn stop_proxies(cgroups: &Cgroups) {
    info!("the node is shutting down");
    let deadline = Instant::now() + SHUTDOWN_DRAIN;
    while Instant::now() < deadline && cgroups.pods().iter().any(|(_, is_running)| *is_running) {
        sleep(POLL_INTERVAL).await;
    }
    for (uid, _) in cgroups.pods() {
        cgroups.kill(&uid);
    }
}
