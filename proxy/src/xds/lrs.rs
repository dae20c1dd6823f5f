//! The load reporting (LRS) client. Uses a separate connection, so that it never delays xDS.

use super::stream::{OPEN_TIMEOUT, SEND_TIMEOUT, XdsStreamError, expect_response};
use super::workload::WorkloadInfo;
use crate::backoff::Backoff;
use crate::config::HostPort;
use crate::control_plane::{Controllers, connect};
use crate::identity::{Credentials, Identity};
use crate::metrics::{ClusterCounts, LoadStats, LocalityCounts};
use crate::snapshot::{Locality, Snapshot};
use crate::supervise::Tasks;
use crate::telemetry::describe;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tracing::{debug, info};
use xds_api::envoy::config::core::v3 as core;
use xds_api::envoy::config::endpoint::v3::{
    ClusterStats, EndpointLoadMetricStats, UpstreamLocalityStats,
};
use xds_api::envoy::service::load_stats::v3::load_reporting_service_client::LoadReportingServiceClient;
use xds_api::envoy::service::load_stats::v3::{LoadStatsRequest, LoadStatsResponse};
use xds_api::google::protobuf;
use xds_api::load_metrics::{RESPONSE_SECONDS, SEND_ALL_CLUSTERS};

/// The backoff range between rounds over all controllers. Counts accumulate until reported.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));
/// Queued requests: the initial one and one report.
const REQUEST_BUFFER: usize = 2;
/// The bounds on the reporting interval that a controller requests.
const INTERVAL_BOUNDS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(3600));
/// Small, because a response holds at most some cluster names.
const MAX_RESPONSE_SIZE: usize = 4 << 20;

/// Starts load reporting after the first certificate and the first snapshot. There is no traffic to
/// report earlier, and another connection would delay an application that waits for the sidecar.
pub fn start_load_reports(
    controllers: Controllers,
    workload: WorkloadInfo,
    mut identity: Identity,
    mut snapshots: watch::Receiver<Arc<Snapshot>>,
    loads: LoadStats,
    tasks: &Tasks,
) {
    tasks.spawn_vital_until_stopped("load reports", async move {
        identity.wait_for_credentials().await;
        // An error means that the xDS client is gone, so the process is exiting.
        snapshots.wait_for(|snapshot| snapshot.index > 0).await.ok();
        let mut reporter = LoadReporter {
            controllers,
            workload,
            credentials: identity.credentials(),
            loads,
            last_report: Instant::now(),
        };
        reporter.run().await;
    });
}

struct LoadReporter {
    controllers: Controllers,
    workload: WorkloadInfo,
    credentials: watch::Receiver<Option<Arc<Credentials>>>,
    loads: LoadStats,
    /// When the counts were last collected.
    last_report: Instant,
}

/// The reporting settings that a controller requests.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LrsConfig {
    interval: Duration,
    /// The clusters to report, or `None` for all.
    clusters: Option<Vec<String>>,
}

struct LrsStream {
    config: LrsConfig,
    responses: Streaming<LoadStatsResponse>,
    reports: mpsc::Sender<LoadStatsRequest>,
}

impl LoadReporter {
    /// Opens one stream after another, for the lifetime of the process.
    async fn run(&mut self) {
        let mut backoff = BACKOFF;
        let mut last = None;
        loop {
            for controller in self.controllers.shuffled_after(last.as_ref()).await {
                if self.stream(&controller).await {
                    last = Some(controller);
                    backoff.reset();
                    break;
                }
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    /// Runs one stream until it closes. Returns whether it was opened.
    async fn stream(&mut self, controller: &HostPort) -> bool {
        let Some(credentials) = self.credentials.borrow_and_update().clone() else {
            return false;
        };
        let (opened, error) = match self.open(controller, &credentials).await {
            Err(error) => (false, error),
            Ok(stream) => {
                info!(%controller, every = ?stream.config.interval, "sending load reports");
                let Err(error) = self.report_loop(&credentials, stream).await;
                (true, error)
            }
        };
        // The xDS stream to the same controllers already logs a warning.
        debug!(%controller, error = describe(&error), "load reporting stream failed");
        opened
    }

    async fn open(
        &self,
        controller: &HostPort,
        credentials: &Arc<Credentials>,
    ) -> Result<LrsStream, XdsStreamError> {
        let channel = connect(controller, credentials.controller_tls()).await?;
        let (reports, outgoing) = mpsc::channel(REQUEST_BUFFER);
        let mut node = self.workload.claim(credentials).to_node();
        node.client_features.push(SEND_ALL_CLUSTERS.to_owned());
        let first = LoadStatsRequest {
            node: Some(node),
            cluster_stats: Vec::new(),
        };
        reports
            .try_send(first)
            .map_err(|_| XdsStreamError::Closed)?;
        let mut client =
            LoadReportingServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_SIZE);
        let opening = async {
            let requests = ReceiverStream::new(outgoing);
            let responses = client.stream_load_stats(requests).await;
            let mut responses = responses.map_err(XdsStreamError::Status)?.into_inner();
            let first = expect_response(responses.message().await)?;
            Ok::<_, XdsStreamError>((responses, first))
        };
        let opened = timeout(OPEN_TIMEOUT, opening).await;
        let (responses, first) = opened.map_err(|_| XdsStreamError::Timeout(OPEN_TIMEOUT))??;
        Ok(LrsStream {
            config: parse_config(first),
            responses,
            reports,
        })
    }

    async fn report_loop(
        &mut self,
        credentials: &Arc<Credentials>,
        mut stream: LrsStream,
    ) -> Result<Infallible, XdsStreamError> {
        let mut due = Instant::now() + stream.config.interval;
        loop {
            tokio::select! {
                response = stream.responses.message() => {
                    stream.config = parse_config(expect_response(response)?);
                    due = due.min(Instant::now() + stream.config.interval);
                }
                () = tokio::time::sleep_until(due) => {
                    send(&stream.reports, self.next_report(&stream.config)).await?;
                    due = Instant::now() + stream.config.interval;
                }
                _ = self.credentials.changed() => {
                    let current = self.credentials.borrow_and_update().clone();
                    // A change of the trust roots alone needs no new stream.
                    if current.is_some_and(|current| current.chain != credentials.chain) {
                        return Err(XdsStreamError::Renewed);
                    }
                }
            }
        }
    }

    /// Builds the next report. An empty one is sent too, to show that there was no traffic.
    fn next_report(&mut self, config: &LrsConfig) -> LoadStatsRequest {
        let now = Instant::now();
        let elapsed = now.saturating_duration_since(self.last_report);
        self.last_report = now;
        let is_requested = |counts: &ClusterCounts| match &config.clusters {
            None => true,
            Some(names) => names.iter().any(|name| **name == *counts.name),
        };
        let counts = self.loads.take().into_iter().filter(is_requested);
        LoadStatsRequest {
            node: None,
            cluster_stats: counts.map(|it| cluster_stats(it, elapsed)).collect(),
        }
    }
}

fn parse_config(response: LoadStatsResponse) -> LrsConfig {
    let interval = response.load_reporting_interval.unwrap_or_default();
    let seconds = u64::try_from(interval.seconds).unwrap_or_default();
    let nanos = u32::try_from(interval.nanos).unwrap_or_default();
    let interval = Duration::from_secs(seconds).saturating_add(Duration::from_nanos(nanos.into()));
    LrsConfig {
        interval: interval.clamp(INTERVAL_BOUNDS.0, INTERVAL_BOUNDS.1),
        clusters: (!response.send_all_clusters).then_some(response.clusters),
    }
}

async fn send(
    reports: &mpsc::Sender<LoadStatsRequest>,
    report: LoadStatsRequest,
) -> Result<(), XdsStreamError> {
    match timeout(SEND_TIMEOUT, reports.send(report)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(XdsStreamError::Closed),
        Err(_) => Err(XdsStreamError::ReportsUnread(SEND_TIMEOUT)),
    }
}

fn cluster_stats(counts: ClusterCounts, elapsed: Duration) -> ClusterStats {
    let localities = counts.localities.into_iter();
    ClusterStats {
        cluster_name: counts.name.to_string(),
        cluster_service_name: String::new(),
        upstream_locality_stats: localities
            .map(|(locality, counts)| locality_stats(&locality, &counts))
            .collect(),
        total_dropped_requests: counts.dropped,
        load_report_interval: Some(protobuf::Duration {
            seconds: i64::try_from(elapsed.as_secs()).unwrap_or(i64::MAX),
            nanos: i32::try_from(elapsed.subsec_nanos()).unwrap_or_default(),
        }),
    }
}

fn locality_stats(locality: &Locality, counts: &LocalityCounts) -> UpstreamLocalityStats {
    let timed = EndpointLoadMetricStats {
        metric_name: RESPONSE_SECONDS.to_owned(),
        num_requests_finished_with_metric: counts.responses,
        total_metric_value: counts.response_time.as_secs_f64(),
    };
    UpstreamLocalityStats {
        locality: Some(core::Locality {
            region: locality.region.to_string(),
            zone: locality.zone.to_string(),
            sub_zone: String::new(),
        }),
        total_successful_requests: counts.succeeded,
        total_requests_in_progress: counts.in_progress,
        total_error_requests: counts.failed,
        total_issued_requests: counts.issued,
        total_active_connections: counts.open,
        total_new_connections: counts.opened,
        total_fail_connections: counts.connect_failures,
        load_metric_stats: Vec::from_iter((counts.responses > 0).then_some(timed)),
        priority: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(response: LoadStatsResponse, interval: Duration, clusters: Option<&[&str]>) {
        let clusters = clusters.map(|names| names.iter().map(ToString::to_string).collect());
        assert_eq!(parse_config(response), LrsConfig { interval, clusters });
    }

    #[test]
    fn the_requested_interval_is_clamped() {
        let interval = |seconds, nanos| Some(protobuf::Duration { seconds, nanos });
        let all = LoadStatsResponse {
            send_all_clusters: true,
            load_reporting_interval: interval(2, 500_000_000),
            ..LoadStatsResponse::default()
        };
        check(all.clone(), Duration::from_millis(2_500), None);
        for (seconds, expected) in [(0, 1), (-5, 1), (i64::MAX, 3600)] {
            let load_reporting_interval = interval(seconds, 0);
            let response = LoadStatsResponse {
                load_reporting_interval,
                ..all.clone()
            };
            check(response, Duration::from_secs(expected), None);
        }
        let some = LoadStatsResponse {
            clusters: vec!["demo/web:80".to_owned()],
            ..LoadStatsResponse::default()
        };
        check(some, Duration::from_secs(1), Some(&["demo/web:80"]));
    }
}
