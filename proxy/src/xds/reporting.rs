//! Selects the connection for load reports, traffic statistics and rate limit shares.
//!
//! They use the xDS connection, whose flow control windows keep them from blocking configuration.
//! They get their own if that controller lacks a quorum, or does not serve them.

use super::lrs::{LoadReporter, LrsStream};
use super::resolver::XdsHandle;
use super::shares::{LEASE_INTERVAL, ShareClient};
use super::stream::{XdsConnection, XdsStreamError};
use super::traffic::TrafficReporter;
use super::workload::WorkloadInfo;
use maille_process::logging::error_chain;
use proxy_control::controllers::{Controllers, connect};
use proxy_control::identity::{Credentials, Identity};
use proxy_core::config::HostPort;
use proxy_core::telemetry::metrics::Metrics;
use proxy_core::telemetry::traffic::TrafficMonitor;
use proxy_core::util::supervise::Tasks;
use proxy_data_path::rate_limit::RateLimiter;
use std::future::pending;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tonic::transport::Channel;
use tracing::{debug, info};
use xds_api::backoff::Backoff;

/// The backoff range between rounds over all controllers. Counts accumulate until reported.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(500), Duration::from_secs(30));
/// How long reports wait for an xDS stream before they open their own connection. After an outage,
/// their handshakes would delay the configuration of other proxies.
const XDS_WAIT: Duration = Duration::from_secs(60);
/// The longest delay before reports leave the xDS connection, because a controller rejects those of
/// all its proxies at once.
const FALLBACK_SPREAD: Duration = Duration::from_secs(10);
/// Reports try to return to the xDS connection after one to two times this.
const RETURN_AFTER: Duration = Duration::from_secs(300);
/// How long the last report may delay the exit of the process.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of a workload's data path that is reported.
#[derive(Debug)]
pub(crate) struct ReportSources {
    /// The metrics, which include the counts for load reports.
    pub metrics: Metrics,
    /// The traffic statistics and taps.
    pub traffic: TrafficMonitor,
    /// The demand for rate limits.
    pub limiter: RateLimiter,
}

/// Starts reporting after the first certificate and the first snapshot. There is no traffic to
/// report earlier, and more streams would delay an application that waits for the sidecar.
pub(crate) fn start_reporting(
    controllers: Controllers,
    workload: WorkloadInfo,
    mut identity: Identity,
    xds: &XdsHandle,
    sources: ReportSources,
    tasks: &Tasks,
) {
    let stopping = tasks.stopping();
    let mut snapshots = xds.shared.snapshots.subscribe();
    let mut reporter = Reporter {
        controllers,
        workload,
        identity: identity.clone(),
        connections: xds.shared.connection.subscribe(),
        backoff: BACKOFF,
        loads: LoadReporter::new(sources.metrics.loads().clone()),
        traffic: TrafficReporter::new(sources.traffic),
        shares: ShareClient {
            limiter: sources.limiter,
            metrics: sources.metrics,
            snapshots: snapshots.clone(),
        },
        stopping: stopping.clone(),
    };
    let reporting = async move {
        let configured = async {
            identity.wait_for_credentials().await;
            // An error means that the xDS client is gone, so the process is exiting.
            snapshots.wait_for(|snapshot| snapshot.index > 0).await.ok();
        };
        let stopping = reporter.stopping.clone();
        if stopping.run_until_cancelled(configured).await.is_some() {
            reporter.run().await;
        }
    };
    tasks.spawn_vital("reports", async move {
        let expired = async {
            stopping.cancelled().await;
            sleep(FINAL_REPORT_TIMEOUT).await;
        };
        tokio::select! {
            () = reporting => {}
            () = expired => {}
        }
    });
}

struct Reporter {
    controllers: Controllers,
    workload: WorkloadInfo,
    identity: Identity,
    connections: watch::Receiver<Option<XdsConnection>>,
    backoff: Backoff,
    loads: LoadReporter,
    traffic: TrafficReporter,
    shares: ShareClient,
    stopping: CancellationToken,
}

/// The end of one attempt to report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReportOutcome {
    /// The streams have closed, and the same controller may accept new ones.
    Interrupted,
    /// The streams have not opened in time.
    Unresponsive,
    /// The controller has not accepted the streams.
    Rejected,
    /// The controller grants no shares, so it may be partitioned.
    NoShares,
    /// Unread reports still occupy the connection's window, so further streams could exhaust it.
    Stalled,
}

impl ReportOutcome {
    /// Returns the longest delay until reports leave the xDS connection, or `None` if they stay.
    fn fallback_spread(self) -> Option<Duration> {
        match self {
            // The xDS stream leaves a hung controller, and busy ones need no more handshakes.
            Self::Interrupted | Self::Unresponsive => None,
            Self::Rejected | Self::Stalled => Some(FALLBACK_SPREAD),
            // Rate limits are inexact until another controller grants shares.
            Self::NoShares => Some(FALLBACK_SPREAD / 10),
        }
    }
}

/// Returns a random part of `range`.
fn jitter(range: Duration) -> Duration {
    Backoff::jittered(range, range).next_delay()
}

/// Waits for the next xDS connection. Returns `None` if the xDS client is gone.
fn next_connection(
    connections: &mut watch::Receiver<Option<XdsConnection>>,
) -> impl Future<Output = Option<()>> {
    connections.mark_unchanged();
    async move {
        loop {
            connections.changed().await.ok()?;
            // Open streams of reports continue until they can move to the next connection.
            if connections.borrow().is_some() {
                return Some(());
            }
        }
    }
}

impl Reporter {
    /// Follows the xDS stream from one connection to the next, until the process stops.
    async fn run(&mut self) {
        let mut connections = self.connections.clone();
        let mut retry_at = Instant::now();
        loop {
            let moved = next_connection(&mut connections);
            let stopping = self.stopping.clone();
            tokio::select! {
                () = self.report_with_retries(&mut retry_at) => return,
                Some(Some(())) = stopping.run_until_cancelled(moved) => {}
            }
        }
    }

    /// Reports until the process stops. `retry_at` outlives a call, so that the proxies do not all
    /// resend their statistics while others still wait for configuration.
    async fn report_with_retries(&mut self, retry_at: &mut Instant) {
        let (mut last, mut had_xds_at) = (None, Instant::now());
        let mut outcome = ReportOutcome::Interrupted;
        while !self.stopping.is_cancelled() {
            self.lease_shares_until(*retry_at).await;
            let connection = self.connections.borrow().clone();
            if let Some(xds) = connection {
                if let Some(channel) = xds.channel.filter(|_| outcome != ReportOutcome::Stalled) {
                    outcome = self
                        .report_on(channel, &xds.controller, &xds.credentials)
                        .await;
                    if let Some(spread) = outcome.fallback_spread() {
                        self.lease_shares_until(Instant::now() + jitter(spread))
                            .await;
                        let elsewhere = self.report_separately(Some(&xds.controller), &mut last);
                        timeout(RETURN_AFTER + jitter(RETURN_AFTER), elsewhere)
                            .await
                            .ok();
                    }
                } else {
                    self.report_separately(None, &mut last).await;
                }
                had_xds_at = Instant::now();
            } else if had_xds_at.elapsed() >= XDS_WAIT || self.stopping.is_cancelled() {
                self.report_separately(None, &mut last).await;
            }
            *retry_at = Instant::now() + self.backoff.next_delay();
        }
    }

    /// Leases shares on the xDS connection, because rate limits cannot wait for reports. Returns
    /// only if the controller grants none.
    async fn lease_shares(&mut self) {
        let connection = self.connections.borrow().clone();
        if let Some((channel, credentials)) =
            connection.and_then(|it| Some((it.channel?, it.credentials)))
        {
            let node = self.workload.claim(&credentials).to_node();
            tokio::select! {
                _ = self.shares.run(channel, node) => return,
                // The channel would reconnect to a controller that has shed this proxy.
                _ = self.connections.wait_for(Option::is_none) => {}
            }
        }
        pending::<()>().await;
    }

    /// Leases shares until the deadline, or until the process stops.
    async fn lease_shares_until(&mut self, deadline: Instant) {
        let stopping = self.stopping.clone();
        tokio::select! {
            biased;
            () = stopping.cancelled() => {}
            () = sleep_until(deadline) => {}
            () = self.lease_shares() => {}
        }
    }

    /// Awaits a controller, and leases shares meanwhile if it is slow.
    async fn lease_shares_during<T>(&mut self, response: impl Future<Output = T>) -> T {
        let leasing = async {
            sleep(LEASE_INTERVAL).await;
            self.lease_shares().await;
            pending().await
        };
        tokio::select! {
            output = response => output,
            output = leasing => output,
        }
    }

    /// Reports on a new connection to the first controller that accepts, and stores that in `last`.
    async fn report_separately(&mut self, except: Option<&HostPort>, last: &mut Option<HostPort>) {
        let mut order = self.controllers.shuffled_after(last.as_ref()).await;
        // A single address may belong to a load balancer.
        if order.len() > 1 {
            order.retain(|controller| Some(controller) != except);
        }
        for controller in order {
            let Some(credentials) = self.identity.current() else {
                return;
            };
            let connecting = connect(&controller, credentials.controller_tls());
            let outcome = match self.lease_shares_during(connecting).await {
                Ok(channel) => self.report_on(channel, &controller, &credentials).await,
                Err(error) => {
                    debug!(error = error_chain(&error), "cannot connect for reports");
                    continue;
                }
            };
            if !matches!(
                outcome,
                ReportOutcome::Rejected | ReportOutcome::Unresponsive
            ) {
                *last = Some(controller);
                return;
            }
        }
    }

    /// Reports to one controller, until a stream closes or the final report has been sent.
    async fn report_on(
        &mut self,
        channel: Channel,
        controller: &HostPort,
        credentials: &Credentials,
    ) -> ReportOutcome {
        let node = self.workload.claim(credentials).to_node();
        let (mut is_open, backoff) = (false, self.backoff);
        let reporting = async {
            let opening = LrsStream::open(channel.clone(), node.clone());
            let loads = self.lease_shares_during(opening).await?;
            is_open = true;
            self.backoff.reset();
            info!(%controller, "sending load reports");
            tokio::select! {
                Err(error) = self.loads.run(loads) => Err(error),
                error = self.shares.run(channel.clone(), node.clone()) => Err(error),
                result = self.traffic.run(channel, node, &self.stopping) => result,
            }
        };
        let Err(error) = reporting.await else {
            return ReportOutcome::Interrupted;
        };
        debug!(%controller, error = error_chain(&error), "reporting stream failed");
        match error {
            XdsStreamError::ReportsUnread(_) => ReportOutcome::Stalled,
            XdsStreamError::Shares(_) => ReportOutcome::NoShares,
            XdsStreamError::Status(status)
                if !is_open || status.code() == Code::ResourceExhausted =>
            {
                self.backoff = backoff;
                ReportOutcome::Rejected
            }
            _ if !is_open => ReportOutcome::Unresponsive,
            _ => ReportOutcome::Interrupted,
        }
    }
}
