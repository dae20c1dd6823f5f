//! One traffic reporting stream: stores its reports, and keeps the proxy's taps up to date.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tonic::{Code, Status};
use tracing::info;
use xds_api::maille::v1::flow::Protocol;
use xds_api::maille::v1::{
    Flow, Party, ReportingConfig, TapReport, TrafficPeriod, TrafficReport, TrafficStats,
};

use super::report::validate;
use crate::scope::ClientIdentity;
use crate::server::auth::check_not_revoked;
use crate::server::message_reader::MessageReader;
use crate::server::reports::{ResponseSender, decode_report};
use crate::translate::served_gateway;
use controller_core::traffic::{
    FlowResolver, Reporter, Series, TapSession, TapWatch, Traffic, workload_party,
};
use controller_core::util::rate_limit::{Rate, TokenBucket};
use controller_model::Mesh;

/// A proxy sends at most one period and two tap reports a second. The burst lets reports catch up
/// after this controller has stalled.
const REPORT_RATE: Rate = Rate::new(64, Duration::from_millis(200));
/// A report is discarded after this delay, which is less than a proxy's keep-alive timeout. The
/// proxy may already have sent its counts to another controller, and otherwise it will.
const MAX_DELAY: Duration = Duration::from_secs(3);

pub(super) struct TrafficStream {
    traffic: Traffic,
    client: ClientIdentity,
    reporter: Reporter,
    resolver: FlowResolver,
    reports: TokenBucket,
    /// Whether a report has arrived. Only the first may resend periods.
    has_reported: bool,
    /// When the last period arrived, or else when the stream opened.
    last_period: Instant,
    /// The sequence number of the last stored report.
    acknowledged: u64,
    /// The taps that run on this proxy, each with whether the proxy has confirmed it.
    taps: Vec<(Arc<TapSession>, bool)>,
}

impl TrafficStream {
    pub(super) fn open(traffic: Traffic, client: ClientIdentity) -> Result<Self, Status> {
        Ok(Self {
            reporter: traffic.open(&client.workload)?,
            traffic,
            client,
            resolver: FlowResolver::default(),
            reports: TokenBucket::default(),
            has_reported: false,
            last_period: Instant::now(),
            acknowledged: 0,
            taps: Vec::new(),
        })
    }

    /// Handles reports until the proxy closes the stream, or sends an invalid one.
    pub(super) async fn run(
        &mut self,
        reports: &mut MessageReader,
        configs: &ResponseSender,
    ) -> Result<(), Status> {
        let mut watch = self.traffic.watch_taps(&self.client.workload);
        let mut sent = None;
        loop {
            // Also after each report, because the workload's labels may have changed.
            let config = self.config(&mut watch);
            if sent.as_ref() != Some(&config) {
                configs.send(&*sent.insert(config)).await?;
            }
            tokio::select! {
                report = reports.message() => match report {
                    Ok(Some(report)) => {
                        let result = decode_report(report).and_then(|it| self.handle(it));
                        result.inspect_err(|status| {
                            let (node, reason) = (&self.client.workload, status.message());
                            info!(%node, reason, "closing traffic reporting stream");
                        })?;
                    }
                    Err(status) if status.code() == Code::OutOfRange => return Err(status),
                    Ok(None) | Err(_) => return Ok(()),
                },
                () = watch.changed() => {}
            }
        }
    }

    /// Selects the taps that target this proxy.
    fn config(&mut self, watch: &mut TapWatch) -> ReportingConfig {
        let state = self.traffic.state();
        let party = self.party(state.mesh());
        let is_confirmed = |session| {
            self.taps
                .iter()
                .any(|(it, yes)| *yes && Arc::ptr_eq(it, session))
        };
        let targeting = watch.refresh(state.mesh(), &party).iter();
        self.taps = targeting.map(|it| (it.clone(), is_confirmed(it))).collect();
        ReportingConfig {
            interval_millis: u64::try_from(self.traffic.interval().as_millis()).unwrap_or(u64::MAX),
            table_id: self.reporter.table_id(),
            acknowledged: self.acknowledged,
            taps: self
                .taps
                .iter()
                .map(|(it, _)| it.config().clone())
                .collect(),
        }
    }

    fn party(&self, mesh: &Mesh) -> Party {
        Party {
            identity: mesh.current_identity(&self.client.identity).into_owned(),
            ..workload_party(mesh, &self.client.workload)
        }
    }

    fn handle(&mut self, report: TrafficReport) -> Result<(), Status> {
        if self
            .reports
            .try_acquire(REPORT_RATE, Instant::now())
            .is_err()
        {
            return Err(Status::resource_exhausted(
                "traffic reports arrive too often",
            ));
        }
        validate(&report)?;
        self.check_delay(&report)?;
        let state = self.traffic.state();
        check_not_revoked(state.mesh(), &self.client)?;
        if std::mem::replace(&mut self.has_reported, true) && !report.resent.is_empty() {
            return Err(Status::invalid_argument(
                "only the first traffic report may resend periods",
            ));
        }
        for resent in report.resent {
            let (length, flows) = self.resolve(state.mesh(), resent.period.unwrap_or_default());
            let (party, age) = (
                self.party(state.mesh()),
                Duration::from_millis(resent.age_millis),
            );
            self.reporter
                .record_copy(party, resent.holders, (length, age), flows);
        }
        if let Some(period) = report.period {
            let (length, flows) = self.resolve(state.mesh(), period);
            self.reporter
                .record(self.party(state.mesh()), length, flows);
        }
        for tap in report.taps {
            self.deliver(state.mesh(), tap);
        }
        self.acknowledged = report.sequence;
        Ok(())
    }

    /// Fails if a report has waited for this controller, and its proxy can resend it.
    fn check_delay(&mut self, report: &TrafficReport) -> Result<(), Status> {
        let length = report.period.as_ref().map_or(0, |it| it.duration_millis);
        let expected = self.traffic.interval().max(Duration::from_millis(length));
        if report.sequence != 0 && self.last_period.elapsed().saturating_sub(expected) > MAX_DELAY {
            return Err(Status::aborted(
                "the traffic report is late; reconnect and resend it",
            ));
        }
        if report.period.is_some() {
            self.last_period = Instant::now();
        }
        Ok(())
    }

    /// Returns the length of a period, and its flows with both ends named.
    fn resolve(
        &mut self,
        mesh: &Mesh,
        period: TrafficPeriod,
    ) -> (Duration, Vec<(Series, TrafficStats)>) {
        let (namespace, identity) = (&self.client.workload.namespace, &self.client.identity);
        let is_gateway = served_gateway(mesh, namespace, &mesh.stored_identity(identity)).is_some();
        let flows = period.flows.into_iter().map(|observed| {
            let direction = observed.direction();
            let mut flow = observed.flow.unwrap_or_default();
            self.resolver
                .resolve(mesh, &self.client.workload, direction, &mut flow);
            let is_reported = observed.reported_by_server || (is_gateway && is_relayed(&flow));
            let series = Series::native(direction, flow, is_reported);
            (series, observed.stats.unwrap_or_default())
        });
        (
            Duration::from_millis(period.duration_millis),
            flows.collect(),
        )
    }

    /// Passes a report to its tap, unless that has stopped in the meantime.
    fn deliver(&mut self, mesh: &Mesh, mut report: TapReport) {
        let party = self.party(mesh);
        let mut taps = self.taps.iter_mut();
        let Some((session, is_confirmed)) = taps.find(|(it, _)| it.config().id == report.id) else {
            return;
        };
        let events = report
            .events
            .iter_mut()
            .map(|it| (it.direction(), &mut it.flow));
        let counts = report
            .counts
            .iter_mut()
            .map(|it| (it.direction(), &mut it.flow));
        for (direction, flow) in events.chain(counts) {
            let flow = flow.get_or_insert_default();
            self.resolver
                .resolve(mesh, &self.client.workload, direction, flow);
        }
        let is_first = !std::mem::replace(is_confirmed, true);
        session.deliver(mesh, &party, report, is_first);
    }
}

/// Returns whether a gateway's flow has the connections that its peering listener has relayed. Only
/// those reach an endpoint without a route. The server reports them under their true client.
fn is_relayed(flow: &Flow) -> bool {
    flow.protocol() == Protocol::Tcp && flow.mtls && flow.route.is_empty() && flow.error.is_empty()
}
