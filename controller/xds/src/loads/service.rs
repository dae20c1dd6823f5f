//! The LRS gRPC service: authenticates load reporting streams and serves queries on their data.

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::Duration;

use http::Extensions;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio::time::Instant;
use tonic::Status;
use xds_api::envoy::service::load_stats::v3::LoadStatsRequest;
use xds_api::envoy::service::load_stats::v3::load_reporting_service_server::SERVICE_NAME;
use xds_api::load_metrics::SEND_ALL_CLUSTERS;
use xds_api::maille::v1 as api;

use super::stream::{LrsStream, draining_status, initial_response};
use super::table::{LoadQuery, LoadTable};
use super::{DEFAULT_WINDOW, MIN_WINDOW, RETENTION};
use crate::server::auth::{authorize, client_certificate};
use crate::server::message_reader::MessageReader;
use crate::server::open::time_until;
use crate::server::reports::{ReportHandler, ReportServer, ResponseSender, decode_report};
use controller_core::security::tls::DrainHandle;
use controller_core::traffic::Traffic;
use controller_core::util::backlog::BACKLOG;
use controller_core::util::supervise::Stage;
use controller_core::util::telemetry::Metrics;
use controller_model::State;

/// Implements `envoy.service.load_stats.v3.LoadReportingService` and stores the reports. Cheap to
/// clone.
#[derive(Debug, Clone)]
pub struct LoadReportService {
    shared: Arc<LrsShared>,
}

/// State shared by all streams.
#[derive(Debug)]
pub(super) struct LrsShared {
    pub(super) stage: Stage,
    pub(super) traffic: Traffic,
    controller: String,
    pub(super) interval: Duration,
    table: Mutex<LoadTable>,
    pub(super) metrics: LrsMetrics,
}

#[derive(Debug, Default)]
pub(super) struct LrsMetrics {
    pub(super) streams: Gauge,
    pub(super) reports: Counter,
    pub(super) rejected: Counter,
    pub(super) dropped: Counter,
}

impl LrsMetrics {
    fn new(metrics: &Metrics) -> Self {
        let this = Self::default();
        metrics.register(|registry| {
            let text = "Number of open load reporting (LRS) streams";
            registry.register("load_streams", text, this.streams.clone());
            let text = "Load reports accepted";
            registry.register("load_reports", text, this.reports.clone());
            let text = "Load reports rejected";
            registry.register("load_reports_refused", text, this.rejected.clone());
            let text = "Service ports dropped from load reports because the load table was full";
            registry.register("load_lines_left_out", text, this.dropped.clone());
        });
        this
    }
}

impl LoadReportService {
    /// Creates the service. Clients are asked to report at the interval of `traffic`.
    pub fn new(stage: &Stage, traffic: Traffic, controller: &str, metrics: &Metrics) -> Self {
        let interval = traffic.interval();
        let shared = LrsShared {
            stage: stage.clone(),
            traffic,
            controller: controller.to_owned(),
            interval,
            table: Mutex::new(LoadTable::new(interval, Instant::now())),
            metrics: LrsMetrics::new(metrics),
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Builds the tonic service. Each request needs `tls::Caller` and [`DrainHandle`] extensions.
    pub fn server(&self) -> ReportServer<Self> {
        ReportServer(self.clone())
    }

    /// Frees the stored reports. Queries that cover this moment name the controller as full.
    pub fn discard_reports(&self) {
        self.shared.table().clear(Instant::now());
    }

    /// Returns the loads reported to this controller. Fails if the window is out of range.
    pub fn query(&self, request: &api::LoadsRequest) -> Result<api::LoadsResponse, Status> {
        let window = query_window(request)?;
        let query = LoadQuery { window, request };
        let (loads, reporters, full) = self.shared.table().query(&query, Instant::now());
        let full = full.then(|| self.shared.controller.clone());
        Ok(api::LoadsResponse {
            window_seconds: u32::try_from(window.as_secs()).unwrap_or(u32::MAX),
            loads,
            reporters,
            silent_controllers: Vec::new(),
            full_controllers: full.into_iter().collect(),
        })
    }
}

/// Validates the request's window, applying the default.
fn query_window(request: &api::LoadsRequest) -> Result<Duration, Status> {
    if request.window_seconds == 0 {
        return Ok(DEFAULT_WINDOW);
    }
    let window = Duration::from_secs(u64::from(request.window_seconds));
    if (MIN_WINDOW..=RETENTION).contains(&window) {
        return Ok(window);
    }
    Err(Status::invalid_argument(format!(
        "a window of {window:?} is out of range; use a window from {MIN_WINDOW:?} to {RETENTION:?}"
    )))
}

impl LrsShared {
    pub(super) fn table(&self) -> MutexGuard<'_, LoadTable> {
        self.table.lock()
    }

    pub(super) fn state(&self) -> Arc<State> {
        self.traffic.state()
    }
}

impl ReportHandler for LoadReportService {
    const SERVICE: &'static str = SERVICE_NAME;
    const METHOD: &'static str = "StreamLoadStats";

    async fn open(
        self,
        extensions: Extensions,
        mut reports: MessageReader,
        responses: ResponseSender,
    ) -> Result<(), Status> {
        let drain = extensions.get::<DrainHandle>().cloned();
        let drain =
            drain.ok_or_else(|| Status::internal("the request has no connection information"))?;
        // A sidecar opens its traffic stream after this one. After a timeout it keeps its counts
        // and its xDS connection, but would replace any other connection with a new handshake.
        if drain.has_xds() {
            tokio::select! {
                () = BACKLOG.wait_for_turn() => {}
                () = drain.draining() => {}
            }
        }
        if drain.is_draining() {
            return Err(draining_status());
        }
        self.shared.traffic.check_not_suspended()?;
        let leaf = client_certificate(&extensions)?;
        let first: LoadStatsRequest = decode_report(reports.first().await?)?;
        let node = first.node.as_ref();
        let (claim, client) = authorize(self.shared.state().mesh(), leaf, node)?;
        let mut features = first.node.iter().flat_map(|node| &node.client_features);
        if !features.any(|feature| feature == SEND_ALL_CLUSTERS) {
            return Err(Status::failed_precondition(format!(
                "the client does not support reporting all clusters (client feature {SEND_ALL_CLUSTERS}); upgrade the client"
            )));
        }
        let mut stream = LrsStream::open(self.shared.clone(), client, &claim, drain)?;
        responses
            .send(&initial_response(self.shared.interval))
            .await?;
        let first = Box::new(first);
        let expires = Instant::now() + time_until(leaf.validity.not_after);
        self.shared.stage.spawn("load reports", async move {
            stream.run(first, &mut reports, expires, responses).await;
        });
        Ok(())
    }
}
