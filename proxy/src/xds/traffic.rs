//! The traffic reporting stream: sends statistics and tapped requests, and receives the taps to
//! run.

mod history;

use super::lrs::INTERVAL_BOUNDS;
use super::stream::{OPEN_TIMEOUT, XdsStreamError, expect_response, send_report};
use history::ReportHistory;
use proxy_core::telemetry::traffic::{ActiveTaps, TAP_INTERVAL, TrafficMonitor};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use xds_api::envoy::config::core::v3::Node;
use xds_api::maille::v1::traffic_reporting_client::TrafficReportingClient;
use xds_api::maille::v1::{TrafficPeriod, TrafficReport};

/// One report waits while the previous one is sent. Counts accumulate in the monitor meanwhile.
const REPORT_BUFFER: usize = 1;
/// An ejection shortens its period to this, so that `maille check` soon names the replica. The
/// limit bounds the controllers' load while many endpoints fail.
const EJECTION_INTERVAL: Duration = Duration::from_secs(3);

/// The source of traffic reports, which outlives the streams.
pub(super) struct TrafficReporter {
    monitor: TrafficMonitor,
    /// When the counts were last collected.
    last_report: Instant,
    /// The length of the current period, if it must end before the reporting interval.
    early_report: Option<Duration>,
    /// Whether an ejection was in effect at the last report.
    has_ejections: bool,
    history: ReportHistory,
}

impl TrafficReporter {
    pub(super) fn new(monitor: TrafficMonitor) -> Self {
        Self {
            monitor,
            last_report: Instant::now(),
            early_report: None,
            has_ejections: false,
            history: ReportHistory::default(),
        }
    }

    /// Reports until the stream fails. Once the process is stopping, sends a final report and
    /// returns, so that short-lived workloads such as Jobs are counted.
    pub(super) async fn run(
        &mut self,
        channel: Channel,
        node: Node,
        stopping: &CancellationToken,
    ) -> Result<(), XdsStreamError> {
        let (reports, outgoing) = mpsc::channel(REPORT_BUFFER);
        let first = TrafficReport {
            node: Some(node),
            ..TrafficReport::default()
        };
        send_report(&reports, first).await?;
        let mut client = TrafficReportingClient::new(channel);
        let opening = client.stream_traffic(ReceiverStream::new(outgoing));
        let mut configs = match timeout(OPEN_TIMEOUT, opening).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(XdsStreamError::Status(status)),
            Err(_) => return Err(XdsStreamError::Timeout(OPEN_TIMEOUT)),
        };
        let mut taps = ActiveTaps::new(self.monitor.clone());
        let mut interval = INTERVAL_BOUNDS.1;
        let mut last_tap_report = Instant::now();
        // The controller sends its first config at once.
        let mut is_configured = false;
        // A controller discards the ejections of a stream that has closed.
        if self.has_ejections {
            self.early_report = Some(Duration::ZERO);
        }
        loop {
            let length = self.early_report.map_or(interval, |it| it.min(interval));
            let mut report = TrafficReport::default();
            tokio::select! {
                config = configs.message() => {
                    let config = expect_response(config)?;
                    interval = Duration::from_millis(config.interval_millis)
                        .clamp(INTERVAL_BOUNDS.0, INTERVAL_BOUNDS.1);
                    taps.replace(config.taps);
                    if !is_configured {
                        is_configured = true;
                        report.resent = self.history.resend(config.table_id, Instant::now());
                    }
                    self.history.acknowledge(config.table_id, config.acknowledged);
                }
                () = self.monitor.next_ejection() => {
                    self.early_report.get_or_insert(EJECTION_INTERVAL);
                }
                () = sleep_until(self.last_report + length), if is_configured => {
                    let period = report.period.insert(self.period());
                    self.history.push(period, self.last_report);
                }
                () = sleep_until(last_tap_report + TAP_INTERVAL), if !taps.is_empty() => {
                    last_tap_report = Instant::now();
                    report.taps = taps.take_reports();
                }
                () = stopping.cancelled() => break,
            }
            if report != TrafficReport::default() {
                report.sequence = self.history.sequence();
                send_report(&reports, report).await?;
            }
        }
        let last = TrafficReport {
            period: Some(self.period()),
            taps: taps.take_reports(),
            ..TrafficReport::default()
        };
        send_report(&reports, last).await?;
        drop(reports);
        // The controller closes the stream when it has read everything.
        while let Ok(Some(_)) = configs.message().await {}
        Ok(())
    }

    /// Collects the counts since the last report.
    fn period(&mut self) -> TrafficPeriod {
        let start = std::mem::replace(&mut self.last_report, Instant::now());
        let duration = self.last_report.saturating_duration_since(start);
        let flows = self.monitor.take_flows();
        let mut stats = flows.iter().filter_map(|it| it.stats.as_ref());
        self.has_ejections = stats.any(|it| it.ejections > 0);
        self.early_report = None;
        TrafficPeriod {
            duration_millis: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
            flows,
        }
    }
}
