//! The end: others are told first, then what is under way finishes, then the parts stop.

use crate::config::Config;
use crate::drain::{Drain, DrainRequest};
use crate::net;
use crate::registration::Registration;
use crate::supervise::{Readiness, TaskExits, Tasks};
use futures_util::future::join_all;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

/// For the control plane to agree that the workload is gone. Past it its lease ends by itself.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(5);

/// From one look whether the application still listens to the next.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// SIGTERM and SIGINT, which mean the same here.
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

/// What has to be stopped.
pub(super) struct RunningProxy {
    pub(super) config: Arc<Config>,
    pub(super) drain: Drain,
    pub(super) drain_request: DrainRequest,
    /// Of each workload.
    pub(super) registrations: Vec<Registration>,
    pub(super) readiness: Readiness,
    pub(super) tasks: Tasks,
    pub(super) task_exits: TaskExits,
}

impl RunningProxy {
    /// Waits until somebody wants the end, and brings it about.
    pub(super) async fn run(mut self, mut signals: Signals) -> anyhow::Result<()> {
        let keep_running = tokio::select! {
            signal = signals.next() => {
                info!(signal, "draining; send a second signal to exit immediately");
                false
            }
            keep_running = self.drain_request.requested() => {
                info!("drain requested; send a signal to exit immediately");
                keep_running
            }
            exit = self.task_exits.next() => {
                self.tasks.stop().await;
                return Err(exit.into());
            }
        };
        // From now on probes say so.
        let _draining = self.readiness.wait_for("the end of the drain");
        tokio::select! {
            () = self.drain() => {
                if keep_running {
                    self.drain_request.complete();
                    tokio::select! {
                        _ = signals.next() => {}
                        () = self.drain_request.shutdown_requested() => {}
                    }
                }
            }
            signal = signals.next() => warn!(signal, "exiting immediately"),
        }
        self.tasks.stop().await;
        info!("stopped");
        Ok(())
    }

    async fn drain(&self) {
        let started = Instant::now();
        if self.config.pod.is_some() {
            self.wait_for_application().await;
        }
        // Who was never registered is called by nobody.
        let registered = |registration: &&Registration| *registration.registered().borrow();
        let withdrawals = self.registrations.iter().filter(registered);
        let withdrawals: Vec<_> = withdrawals
            .map(|registration| registration.withdraw(WITHDRAW_TIMEOUT))
            .collect();
        if !withdrawals.is_empty() {
            let committed = join_all(withdrawals).await;
            if committed.contains(&false) {
                warn!(
                    "cannot notify the control plane of the drain; peers will notice only when their requests fail"
                );
            }
            // Peers hear of it within this time and send nothing new.
            tokio::time::sleep(self.config.drain_delay).await;
        }
        let spent = match self.config.pod {
            // The kubelet's patience has begun with the signal.
            Some(_) => started.elapsed(),
            None => Duration::ZERO,
        };
        let limit = self.config.drain_timeout.saturating_sub(spent);
        let left = self.drain.drain(limit).await;
        if left > 0 {
            warn!(left, limit = ?self.config.drain_timeout, "drain timed out with connections still open");
        }
    }

    /// A pod's peers hear from Kubernetes that it goes. What still comes is served for as long as the application listens: a native sidecar is told to end
    /// after it, a classic one at the same time.
    async fn wait_for_application(&self) {
        tokio::time::sleep(self.config.drain_delay).await;
        let stopped = async {
            while net::other_user_listens().unwrap_or(false) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if timeout(self.config.drain_timeout, stopped).await.is_err() {
            let limit = self.config.drain_timeout;
            warn!(
                ?limit,
                "the application is still listening after the drain timeout; exiting anyway"
            );
        }
    }
}
