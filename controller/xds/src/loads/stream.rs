//! One LRS stream: the initial response, report handling, rate limiting and shutdown.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;
use tracing::{debug, info};
use xds_api::envoy::service::load_stats::v3::{LoadStatsRequest, LoadStatsResponse};
use xds_api::google::protobuf;
use xds_api::maille::v1::Party;
use xds_api::node::NodeInfo;

use super::flows::to_series;
use super::report::{self, LoadReport};
use super::service::LrsShared;
use crate::scope::{ClientIdentity, Dialect};
use crate::server::auth::check_not_revoked;
use crate::server::message_reader::MessageReader;
use crate::server::reports::{ResponseSender, decode_report};
use crate::server::stream::CloseReason;
use controller_core::security::tls::DrainHandle;
use controller_core::traffic::{Reporter, workload_party};
use controller_core::util::rate_limit::{Rate, TokenBucket};
use controller_model::Mesh;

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
    reports: TokenBucket,
    /// The traffic statistics of a client that does not report them itself.
    traffic: Option<Reporter>,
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
        claim: &NodeInfo,
        drain: DrainHandle,
    ) -> Result<Self, Status> {
        let started = Instant::now();
        let reports_traffic = client.dialect == Dialect::Native;
        let traffic = (!reports_traffic).then(|| shared.traffic.open(&client.workload));
        let traffic = traffic.transpose()?;
        let registered = shared
            .table()
            .open_stream(&client.workload, &claim.agent, started);
        let stream = registered.map_err(|error| Status::resource_exhausted(error.to_string()))?;
        shared.metrics.streams.inc();
        let rate = report_rate(shared.interval);
        Ok(Self {
            stream,
            node: claim.id(),
            shared,
            client,
            drain,
            traffic,
            reports: TokenBucket::with_tokens(REPORT_BURST, rate, started.into_std()),
        })
    }

    /// Handles reports until either side closes the stream.
    pub(super) async fn run(
        &mut self,
        first: Box<LoadStatsRequest>,
        reports: &mut MessageReader,
        expires: Instant,
        responses: ResponseSender,
    ) {
        let node = self.node.clone();
        match self.receive(first, reports, expires).await {
            CloseReason::ByClient => debug!(node, "load reporting stream closed by the client"),
            CloseReason::WithStatus(status) => {
                info!(node, code = ?status.code(), reason = status.message(), "closing load reporting stream");
                responses.close(status);
            }
        }
    }

    async fn receive(
        &mut self,
        first: Box<LoadStatsRequest>,
        reports: &mut MessageReader,
        expires: Instant,
    ) -> CloseReason {
        let mut next = Ok(first);
        loop {
            if let Err(status) = next.and_then(|report| self.handle_report(&report)) {
                self.shared.metrics.rejected.inc();
                return CloseReason::WithStatus(status);
            }
            next = tokio::select! {
                report = reports.message() => match report {
                    Ok(Some(report)) => decode_report(report).map(Box::new),
                    Ok(None) => return CloseReason::ByClient,
                    Err(status) if status.code() == tonic::Code::OutOfRange => Err(status),
                    Err(_) => return CloseReason::ByClient,
                },
                () = tokio::time::sleep_until(expires) => {
                    let text = "the client certificate of this stream has expired; renew it and reconnect";
                    return CloseReason::WithStatus(Status::unauthenticated(text));
                }
                () = self.drain.draining() => return CloseReason::WithStatus(draining_status()),
                status = self.shared.traffic.suspended() => return CloseReason::WithStatus(status),
            };
        }
    }

    /// Validates and stores one report.
    fn handle_report(&mut self, request: &LoadStatsRequest) -> Result<(), Status> {
        let (rate, now) = (report_rate(self.shared.interval), Instant::now().into_std());
        if self.reports.try_acquire(rate, now).is_err() {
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
        // The first request carries only the node.
        if !request.cluster_stats.is_empty() {
            self.record_traffic(state.mesh(), &report);
        }
        let dropped =
            self.shared
                .table()
                .record(&self.client.workload, self.stream, report, Instant::now());
        self.shared.metrics.reports.inc();
        self.shared.metrics.dropped.inc_by(dropped as u64);
        Ok(())
    }

    fn record_traffic(&self, mesh: &Mesh, report: &LoadReport) {
        let Some(traffic) = &self.traffic else {
            return;
        };
        let party = Party {
            identity: mesh.current_identity(&self.client.identity).into_owned(),
            ..workload_party(mesh, &self.client.workload)
        };
        let flows = report.loads.iter();
        let flows = flows.map(|load| to_series(mesh, self.client.dialect, load));
        traffic.record(party, report.interval, flows.collect());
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

/// Returns the rate limit for reports. Unused tokens accumulate, so delayed reports can catch up.
fn report_rate(interval: Duration) -> Rate {
    Rate {
        burst: u32::MAX,
        tokens_per_fill: MAX_RATE_FACTOR,
        interval: Duration::from_secs(interval.as_secs().max(1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_rate_limit_allows_a_burst_then_twice_the_interval_rate() {
        let (rate, start) = (
            report_rate(Duration::from_secs(10)),
            Instant::now().into_std(),
        );
        let max_reports = |seconds| {
            let mut bucket = TokenBucket::with_tokens(REPORT_BURST, rate, start);
            let now = start + Duration::from_secs(seconds);
            (0..100)
                .filter(|_| bucket.try_acquire(rate, now).is_ok())
                .count()
        };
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
