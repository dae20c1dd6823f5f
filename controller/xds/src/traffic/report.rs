//! Validates a proxy's report. Any workload can send one, so nothing in it is trusted.

use prost::Message;
use tonic::Status;
use xds_api::maille::v1::{Direction, Flow, ObservedFlow, ResentPeriod, TrafficReport};
use xds_api::traffic::{MAX_HOLDERS, MAX_RESENT_PERIODS};

/// A proxy sends at most 1,024 named flows, and a few hundred without names.
const MAX_FLOWS: usize = 2_048;
/// Fits the longest names and identities.
const MAX_FLOW_BYTES: usize = 4 << 10;
/// Fits a proxy's buffer of events, or its table of flows.
const MAX_TAP_BYTES: usize = 1 << 20;

pub(super) fn validate(report: &TrafficReport) -> Result<(), Status> {
    check(report)
        .map_err(|reason| Status::invalid_argument(format!("invalid traffic report: {reason}")))
}

fn check(report: &TrafficReport) -> Result<(), &'static str> {
    let has_valid_holders = |it: &ResentPeriod| it.holders.len() <= MAX_HOLDERS;
    if report.resent.len() > MAX_RESENT_PERIODS || !report.resent.iter().all(has_valid_holders) {
        return Err("there are too many resent periods, or one has too many holders");
    }
    let resent = report.resent.iter().flat_map(|resent| &resent.period);
    for period in resent.chain(&report.period) {
        check_counts(&period.flows)?;
    }
    for tap in &report.taps {
        if tap.encoded_len() > MAX_TAP_BYTES || tap.events.len() > MAX_FLOWS {
            return Err("a tap's report is too large");
        }
        check_counts(&tap.counts)?;
        let mut events = tap.events.iter();
        events.try_for_each(|event| check_flow(event.direction(), event.flow.as_ref()))?;
    }
    Ok(())
}

fn check_counts(flows: &[ObservedFlow]) -> Result<(), &'static str> {
    if flows.len() > MAX_FLOWS {
        return Err("there are too many flows");
    }
    flows.iter().try_for_each(|observed| {
        let latency = observed
            .stats
            .as_ref()
            .and_then(|stats| stats.latency.as_ref());
        if latency.is_some_and(|latency| !latency.is_valid()) {
            return Err("a latency histogram is malformed");
        }
        let mut statuses = observed.stats.iter().flat_map(|stats| &stats.statuses);
        if statuses.any(|statuses| !statuses.is_valid()) {
            return Err("the counts by status are malformed");
        }
        check_flow(observed.direction(), observed.flow.as_ref())
    })
}

fn check_flow(direction: Direction, flow: Option<&Flow>) -> Result<(), &'static str> {
    match flow {
        _ if direction == Direction::Unspecified => Err("a flow has no direction"),
        None => Err("a flow has no attributes"),
        Some(flow) if flow.encoded_len() > MAX_FLOW_BYTES => Err("a flow's names are too long"),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::{LatencyHistogram, TrafficPeriod};

    use super::*;

    #[test]
    fn malformed_and_oversized_reports_are_rejected() {
        let check_one =
            |copies: usize, change: fn(&mut ObservedFlow), expected: Result<(), &str>| {
                let mut flow = ObservedFlow {
                    direction: Direction::Inbound.into(),
                    flow: Some(Flow::default()),
                    ..ObservedFlow::default()
                };
                change(&mut flow);
                let period = TrafficPeriod {
                    duration_millis: 1,
                    flows: vec![flow; copies],
                };
                let report = TrafficReport {
                    period: Some(period),
                    ..TrafficReport::default()
                };
                assert_eq!(check(&report), expected);
            };
        check_one(MAX_FLOWS, |_| (), Ok(()));
        check_one(MAX_FLOWS + 1, |_| (), Err("there are too many flows"));
        check_one(1, |it| it.direction = 7, Err("a flow has no direction"));
        let long = |it: &mut ObservedFlow| {
            it.flow.get_or_insert_default().operation = "a".repeat(MAX_FLOW_BYTES);
        };
        check_one(1, long, Err("a flow's names are too long"));
        let malformed = |it: &mut ObservedFlow| {
            it.stats.get_or_insert_default().latency = Some(LatencyHistogram {
                buckets: vec![1],
                counts: Vec::new(),
            });
        };
        check_one(1, malformed, Err("a latency histogram is malformed"));
    }
}
