//! Graceful shutdown: withdraw the workload, drain in-flight traffic, then stop the components.

use futures_util::future::join_all;
use proxy_control::registration::Registration;
use proxy_core::config::Config;
use proxy_core::util::drain::{Drain, DrainRequest};
use proxy_core::util::handover::Handover;
use proxy_core::util::net;
use proxy_core::util::supervise::{Readiness, TaskExits, Tasks};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

/// Timeout for the control plane to commit the withdrawal. After that, the lease is left to expire.
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the connections of a host's replaced sidecar may last, as with the node daemon.
const RETIRE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// How long that sidecar drains after a signal. systemd also sends one if the successor crashes,
/// and starts the next process only after this one has exited.
const RETIRED_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The application keeps running while its proxy is replaced, or leaves the mesh. A connection that
/// closes just as it sends a request would fail that request.
const IDLE_GRACE: Duration = Duration::from_secs(5);

/// Interval between checks of whether the application still listens.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// SIGTERM and SIGINT, which are handled alike.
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

    pub(super) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

/// The running components that shutdown must stop.
pub(super) struct RunningProxy {
    pub(super) config: Arc<Config>,
    pub(super) drain: Drain,
    pub(super) drain_request: DrainRequest,
    /// One for each workload.
    pub(super) registrations: Vec<Registration>,
    pub(super) handover: Handover,
    pub(super) readiness: Readiness,
    pub(super) tasks: Tasks,
    pub(super) task_exits: TaskExits,
}

impl RunningProxy {
    /// Waits for a signal, a drain request, a successor or a vital task's exit, then shuts down.
    pub(super) async fn run(mut self, mut signals: Signals) -> anyhow::Result<()> {
        let keep_running = tokio::select! {
            signal = signals.next() => {
                if self.config.node.is_some() {
                    return self.leave().await;
                }
                info!(signal, "draining; send a second signal to exit immediately");
                false
            }
            keep_running = self.drain_request.requested() => {
                info!("drain requested; send a signal to exit immediately");
                keep_running
            }
            () = self.handover.replaced() => return self.retire(signals).await,
            exit = self.task_exits.next() => {
                self.tasks.stop().await;
                return Err(exit.into());
            }
        };
        if keep_running {
            self.handover.clear_store();
        }
        // Fail readiness probes during the drain.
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

    /// Drains a proxy whose successor has its ports and its workload's name, so that there is
    /// nobody to notify.
    async fn retire(&self, mut signals: Signals) -> anyhow::Result<()> {
        info!("replaced by a successor; draining");
        self.registrations.iter().for_each(Registration::abandon);
        self.drain.set_idle_grace(IDLE_GRACE);
        // The limits without a signal, and after one.
        let (limit, signalled_limit) = match (&self.config.node, &self.config.gateway) {
            (Some(node), _) => (node.drain_timeout, node.drain_timeout),
            (None, Some(_)) => (self.config.drain_timeout, self.config.drain_timeout),
            (None, None) => (RETIRE_TIMEOUT, RETIRED_STOP_TIMEOUT),
        };
        let stopped = async {
            signals.next().await;
            timeout(signalled_limit, signals.next()).await
        };
        tokio::select! {
            () = self.drain_connections(limit) => {}
            signal = stopped => warn!(signal = signal.ok(), "exiting with connections still open"),
        }
        self.tasks.stop().await;
        info!("stopped");
        Ok(())
    }

    /// Serves the open connections of a pod that leaves the mesh, for as long as they last. The node
    /// daemon kills a proxy that must stop sooner.
    async fn leave(&self) -> anyhow::Result<()> {
        info!("the pod is leaving the mesh; draining");
        self.drain.set_idle_grace(IDLE_GRACE);
        self.handover.resign();
        self.drain_connections(Duration::MAX).await;
        self.tasks.stop().await;
        info!("stopped");
        Ok(())
    }

    async fn drain(&self) {
        let started = Instant::now();
        self.drain.announce();
        let is_gateway = self.config.gateway.is_some();
        if self.config.pod.is_some() && !is_gateway {
            self.wait_for_application().await;
        }
        // A workload that never registered has no clients to notify.
        let registered = |registration: &&Registration| *registration.registered().borrow();
        let withdrawals = self.registrations.iter().filter(registered);
        let withdrawals: Vec<_> = withdrawals
            .map(|registration| registration.withdraw(WITHDRAW_TIMEOUT))
            .collect();
        if !withdrawals.is_empty() || is_gateway {
            let committed = join_all(withdrawals).await;
            if committed.contains(&false) {
                warn!(
                    "cannot notify the control plane of the drain; peers will notice only when their requests fail"
                );
            }
            // Give peers time to receive the withdrawal and stop sending new requests. A gateway's
            // load balancer needs that time to notice that it is not ready.
            tokio::time::sleep(self.config.drain_delay).await;
        }
        let spent = match self.config.pod {
            // The kubelet's grace period started with the signal.
            Some(_) => started.elapsed(),
            None => Duration::ZERO,
        };
        let limit = self.config.drain_timeout.saturating_sub(spent);
        self.drain_connections(limit).await;
    }

    async fn drain_connections(&self, limit: Duration) {
        self.handover.close_duplicates();
        let left = self.drain.drain(limit).await;
        if left > 0 {
            warn!(left, ?limit, "drain timed out with connections still open");
        }
    }

    /// Keeps serving a terminating pod while its application listens. Kubernetes notifies the
    /// peers. A native sidecar gets its signal after the application exits, and a classic one at
    /// the same time.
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
