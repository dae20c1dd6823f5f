//! One LRS stream: the initial response, report handling, rate limiting and shutdown.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::{Status, Streaming};
use tracing::{debug, info};
use xds_api::envoy::service::load_stats::v3::{LoadStatsRequest, LoadStatsResponse};
use xds_api::google::protobuf;
use xds_api::node::Claim;

use super::report;
use super::service::LrsShared;
use crate::tls::DrainHandle;
use crate::xds::scope::ClientIdentity;
use crate::xds::server::auth::check_not_revoked;
use crate::xds::server::stream::CloseReason;

/// Reports allowed ahead of schedule: the initial one, and some queued before the connection.
const REPORT_BURST: u32 = 8;
/// Beyond the burst, a client may report this many times per interval.
const MAX_RATE_FACTOR: u32 = 2;

/// A reporting client. Registered in the load table until dropped.
#[derive(Debug)]
pub(super) struct LrsStream {
    shared: Arc<LrsShared>,
    client: ClientIdentity,
    /// The stream's ID in the table.
    stream: u64,
    /// The node ID.
    node: String,
    drain: DrainHandle,
    started: Instant,
    received: u32,
}

/// Builds the response that requests reports. Per-endpoint detail is not needed.
pub(super) fn initial_response(interval: Duration) -> LoadStatsResponse {
    LoadStatsResponse {
        clusters: Vec::new(),
        send_all_clusters: true,
        load_reporting_interval: Some(protobuf::Duration {
            seconds: i64::try_from(interval.as_secs()).unwrap_or(i64::MAX),
            nanos: 0,
        }),
        report_endpoint_granularity: false,
    }
}

pub(super) fn draining_status() -> Status {
    Status::unavailable("this connection is closing; send load reports to another controller")
}

impl LrsStream {
    pub(super) fn open(
        shared: Arc<LrsShared>,
        client: ClientIdentity,
        claim: &Claim,
        drain: DrainHandle,
    ) -> Result<Self, Status> {
        let started = Instant::now();
        let registered = shared
            .table()
            .open_stream(&client.workload, &claim.agent, started);
        let stream = registered.map_err(|error| Status::resource_exhausted(error.to_string()))?;
        shared.metrics.streams.inc();
        Ok(Self {
            stream,
            node: claim.id(),
            shared,
            client,
            drain,
            started,
            received: 0,
        })
    }

    /// Handles reports until either side closes the stream.
    pub(super) async fn run(
        mut self,
        first: LoadStatsRequest,
        reports: Streaming<LoadStatsRequest>,
        expires: Instant,
        responses: mpsc::Sender<Result<LoadStatsResponse, Status>>,
    ) {
        let node = self.node.clone();
        match self.receive(first, reports, expires).await {
            CloseReason::ByClient => debug!(node, "load reporting stream closed by the client"),
            CloseReason::WithStatus(status) => {
                info!(node, code = ?status.code(), reason = status.message(), "closing load reporting stream");
                // A client that is not reading sees only the connection close.
                drop(responses.try_send(Err(status)));
            }
        }
    }

    async fn receive(
        &mut self,
        first: LoadStatsRequest,
        mut reports: Streaming<LoadStatsRequest>,
        expires: Instant,
    ) -> CloseReason {
        let mut next = first;
        loop {
            if let Err(status) = self.handle_report(&next) {
                self.shared.metrics.rejected.inc();
                return CloseReason::WithStatus(status);
            }
            next = tokio::select! {
                report = reports.message() => match report {
                    Ok(Some(report)) => report,
                    Ok(None) => return CloseReason::ByClient,
                    Err(status) if status.code() == tonic::Code::OutOfRange => {
                        self.shared.metrics.rejected.inc();
                        return CloseReason::WithStatus(status);
                    }
                    Err(_) => return CloseReason::ByClient,
                },
                () = tokio::time::sleep_until(expires) => {
                    let text = "the client certificate of this stream has expired; renew it and reconnect";
                    return CloseReason::WithStatus(Status::unauthenticated(text));
                }
                () = self.drain.draining() => return CloseReason::WithStatus(draining_status()),
            };
        }
    }

    /// Validates and stores one report.
    fn handle_report(&mut self, request: &LoadStatsRequest) -> Result<(), Status> {
        self.received = self.received.saturating_add(1);
        if self.received > max_reports(self.started.elapsed(), self.shared.interval) {
            return Err(Status::resource_exhausted(format!(
                "load reports arrive more than {MAX_RATE_FACTOR} times as often as the requested interval of {:?}",
                self.shared.interval
            )));
        }
        // Envoy repeats its node in every report.
        let other = request.node.as_ref().filter(|node| node.id != self.node);
        if let Some(other) = other {
            return Err(Status::permission_denied(format!(
                "the stream of node {} sent a load report for another node, {:.100?}",
                self.node, other.id
            )));
        }
        let state = self.shared.state();
        check_not_revoked(state.mesh(), &self.client)?;
        let parsed = report::parse(state.mesh(), self.client.dialect, &request.cluster_stats);
        let report = parsed.map_err(|reason| {
            Status::invalid_argument(format!("invalid load report from {}: {reason}", self.node))
        })?;
        let dropped =
            self.shared
                .table()
                .record(&self.client.workload, self.stream, report, Instant::now());
        self.shared.metrics.reports.inc();
        self.shared.metrics.dropped.inc_by(dropped as u64);
        Ok(())
    }
}

impl Drop for LrsStream {
    fn drop(&mut self) {
        self.shared
            .table()
            .close_stream(&self.client.workload, self.stream);
        self.shared.metrics.streams.dec();
    }
}

/// Returns how many reports are allowed after `elapsed`.
fn max_reports(elapsed: Duration, interval: Duration) -> u32 {
    let due = elapsed.as_secs() / interval.as_secs().max(1);
    REPORT_BURST.saturating_add(
        u32::try_from(due)
            .unwrap_or(u32::MAX)
            .saturating_mul(MAX_RATE_FACTOR),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_rate_limit_allows_a_burst_then_twice_the_interval_rate() {
        let max_reports =
            |seconds| max_reports(Duration::from_secs(seconds), Duration::from_secs(10));
        assert_eq!(
            (
                max_reports(0),
                max_reports(9),
                max_reports(10),
                max_reports(100)
            ),
            (8, 8, 10, 28)
        );
    }
}
