//! The `TrafficReporting` service, on which native proxies report statistics and tapped requests.
//! It authenticates as xDS does, and stores the reports in [`controller_core::traffic`].

mod report;
mod stream;

use std::sync::Arc;

use http::Extensions;
use tokio::time::Instant;
use tonic::Status;
use xds_api::maille::v1::TrafficReport;
use xds_api::maille::v1::traffic_reporting_server::SERVICE_NAME;

use super::server::auth::{authorize, client_certificate};
use super::server::message_reader::MessageReader;
use super::server::open::time_until;
use super::server::reports::{ReportHandler, ReportServer, ResponseSender, decode_report};
use controller_core::security::tls::DrainHandle;
use controller_core::traffic::Traffic;
use controller_core::util::quota::Quota;
use controller_core::util::supervise::Stage;
use controller_core::util::telemetry::Metrics;
use stream::TrafficStream;

/// The streams of one workload: the current one, and old ones that are not yet known to be dead.
const MAX_STREAMS: usize = 8;

/// The implementation of `maille.v1.TrafficReporting`.
#[derive(Debug, Clone)]
pub struct TrafficReportService {
    stage: Stage,
    traffic: Traffic,
    streams: Arc<Quota>,
}

impl TrafficReportService {
    /// Builds the tonic service. Each request needs `tls::Caller` and [`DrainHandle`] extensions.
    pub fn server(stage: &Stage, traffic: Traffic, metrics: &Metrics) -> ReportServer<Self> {
        let streams = Quota::new("traffic reporting streams", MAX_STREAMS);
        streams.register_metrics(metrics, "traffic_streams_over_limit");
        let service = Self {
            stage: stage.clone(),
            traffic,
            streams,
        };
        ReportServer(service)
    }
}

impl ReportHandler for TrafficReportService {
    const SERVICE: &'static str = SERVICE_NAME;
    const METHOD: &'static str = "StreamTraffic";

    async fn open(
        self,
        extensions: Extensions,
        mut reports: MessageReader,
        configs: ResponseSender,
    ) -> Result<(), Status> {
        let drain = extensions.get::<DrainHandle>().cloned();
        let drain =
            drain.ok_or_else(|| Status::internal("the request has no connection information"))?;
        let leaf = client_certificate(&extensions)?;
        let first: TrafficReport = decode_report(reports.first().await?)?;
        let (_, client) = authorize(self.traffic.state().mesh(), leaf, first.node.as_ref())?;
        let permit = self.streams.acquire(client.workload.to_string(), 1);
        let permit = permit.map_err(|error| Status::resource_exhausted(error.to_string()))?;
        let mut stream = TrafficStream::open(self.traffic.clone(), client)?;
        let expires = Instant::now() + time_until(leaf.validity.not_after);
        let traffic = self.traffic.clone();
        self.stage.spawn("traffic reports", async move {
            let closed = tokio::select! {
                result = stream.run(&mut reports, &configs) => result.err(),
                status = traffic.suspended() => Some(status),
                () = tokio::time::sleep_until(expires) => Some(Status::unauthenticated(
                    "the client certificate of this stream has expired; renew it and reconnect",
                )),
                () = drain.draining() => Some(Status::unavailable(
                    "this connection is closing; report to another controller",
                )),
            };
            // A proxy that sees the status may open its next stream at once.
            drop((stream, permit));
            if let Some(status) = closed {
                configs.close(status);
            }
        });
        Ok(())
    }
}
