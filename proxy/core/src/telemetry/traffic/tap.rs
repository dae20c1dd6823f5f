//! Taps: filters that apply when a request completes, and a bounded buffer of what they match.

use super::event::event;
use super::flow::FlowKey;
use super::table::FlowTable;
use super::{TrafficMonitor, flow};
use crate::telemetry::metrics::Direction;
use crate::telemetry::record::{Outcome, Record, RecordDetails};
use prost::Message;
use proxy_rules::snapshot::Pattern;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use xds_api::maille::v1::{self as api, ProxyTap, TapFilter, TapReport, TrafficStats};
use xds_api::traffic::MAX_TAP_EVENTS_PER_SECOND;

/// The interval between the reports of a tap.
pub const TAP_INTERVAL: Duration = Duration::from_millis(500);
/// The number of tap intervals in a second.
const REPORTS_PER_SECOND: u32 = 2;
/// The size of one tap's buffered events.
const MAX_BUFFERED_BYTES: usize = 128 << 10;
/// As many taps as a controller runs.
const MAX_TAPS: usize = 16;

/// The taps of one reporting stream. Dropping this stops them.
#[derive(Debug)]
pub struct ActiveTaps(TrafficMonitor);

impl ActiveTaps {
    /// Starts without any tap.
    pub fn new(monitor: TrafficMonitor) -> Self {
        Self(monitor)
    }

    /// Returns whether no tap is running.
    pub fn is_empty(&self) -> bool {
        !self.0.is_tapped()
    }

    /// Runs exactly these taps. Those that are already running keep their buffers.
    pub fn replace(&mut self, configs: Vec<ProxyTap>) {
        let mut taps = self.0.0.taps.lock();
        taps.retain(|tap| configs.contains(&tap.config));
        for config in configs {
            if taps.len() < MAX_TAPS && taps.iter().all(|tap| tap.config != config) {
                taps.push(Tap::new(config));
            }
        }
        self.0.0.is_tapped.store(!taps.is_empty(), Relaxed);
    }

    /// Returns what the taps have matched since the last call, and confirms new taps.
    pub fn take_reports(&mut self) -> Vec<TapReport> {
        let open = self.0.0.flows.lock().open_requests();
        let mut taps = self.0.0.taps.lock();
        taps.iter_mut()
            .filter_map(|tap| tap.take_report(&open))
            .collect()
    }
}

impl Drop for ActiveTaps {
    fn drop(&mut self) {
        self.replace(Vec::new());
    }
}

#[derive(Debug)]
pub(super) struct Tap {
    config: ProxyTap,
    peers: Vec<Pattern>,
    is_confirmed: bool,
    events: Vec<api::TapEvent>,
    buffered_bytes: usize,
    dropped: u64,
    counts: FlowTable,
}

impl Tap {
    fn new(config: ProxyTap) -> Self {
        Self {
            peers: config.peers.iter().map(|peer| Pattern::new(peer)).collect(),
            config,
            is_confirmed: false,
            events: Vec::new(),
            buffered_bytes: 0,
            dropped: 0,
            counts: FlowTable::default(),
        }
    }

    /// Offers a connection that has just opened. It may stay open for days, so it gets an event
    /// now.
    pub(super) fn on_open(&mut self, record: &Record) {
        if let Some(details) = self.matching_details(record).filter(|_| !self.config.count) {
            self.push(record, details, true);
        }
    }

    pub(super) fn on_complete(&mut self, record: &Record) {
        match self.matching_details(record) {
            Some(_) if self.config.count => self.counts.count(record),
            Some(details) => self.push(record, details, false),
            None => {}
        }
    }

    /// Returns the details of a record that matches. One that started before the tap has none.
    fn matching_details<'a>(&self, record: &'a Record) -> Option<&'a RecordDetails> {
        let details = record.details.as_deref()?;
        let filter = self.config.filter.as_ref();
        let passes = filter.is_none_or(|filter| matches_filter(filter, record, details));
        (passes && self.matches_peer(&FlowKey::new(record))).then_some(details)
    }

    fn matches_peer(&self, flow: &FlowKey<&str>) -> bool {
        let is_direction = match self.config.direction() {
            api::Direction::Unspecified => true,
            api::Direction::Inbound => flow.direction == Direction::Inbound,
            api::Direction::Outbound => flow.direction == Direction::Outbound,
        };
        let identity = flow.identity.unwrap_or_default();
        let service = &self.config.service;
        let is_service = |name: &str| name.rsplit_once(':').is_some_and(|(it, _)| it == service);
        is_direction
            && (self.peers.is_empty() || self.peers.iter().any(|peer| peer.matches(identity)))
            && (service.is_empty()
                || flow.service.is_some_and(is_service)
                || flow.backend.is_some_and(is_service))
    }

    /// Buffers an event. Only a report makes room again, which is the rate limit.
    fn push(&mut self, record: &Record, details: &RecordDetails, opened: bool) {
        let rate = self
            .config
            .max_events_per_second
            .min(MAX_TAP_EVENTS_PER_SECOND);
        let capacity = rate.div_ceil(REPORTS_PER_SECOND) as usize;
        if self.events.len() >= capacity || self.buffered_bytes >= MAX_BUFFERED_BYTES {
            self.dropped += 1;
            return;
        }
        let event = api::TapEvent {
            opened,
            ..event(&self.config, record, details)
        };
        self.buffered_bytes += event.encoded_len();
        self.events.push(event);
    }

    fn take_report(&mut self, open: &[(FlowKey, TrafficStats)]) -> Option<TapReport> {
        self.buffered_bytes = 0;
        let mut counts = self.counts.take();
        // A filter applies to completed requests.
        let is_unfiltered = self
            .config
            .filter
            .iter()
            .all(|it| *it == TapFilter::default());
        if self.config.count && is_unfiltered {
            let matching = open
                .iter()
                .filter(|(key, _)| self.matches_peer(&key.convert()));
            counts.extend(matching.cloned());
        }
        let report = TapReport {
            id: self.config.id,
            events: std::mem::take(&mut self.events),
            counts: counts.into_iter().map(flow::to_proto).collect(),
            dropped: std::mem::take(&mut self.dropped),
        };
        let is_first = !std::mem::replace(&mut self.is_confirmed, true);
        (is_first || !report.events.is_empty() || !report.counts.is_empty()).then_some(report)
    }
}

fn matches_filter(filter: &TapFilter, record: &Record, details: &RecordDetails) -> bool {
    let head = details.head.as_ref();
    let method = head.map_or("", |head| &head.method);
    // Matching the query would reveal its hidden values, one guess at a time.
    let target = head.and_then(|head| head.path.as_deref());
    let path = target.and_then(|target| target.split('?').next());
    (filter.method.is_empty() || method.eq_ignore_ascii_case(&filter.method))
        && path.unwrap_or_default().starts_with(&filter.path_prefix)
        && record.duration >= Duration::from_micros(filter.min_duration_micros)
        && (!filter.denied || matches!(record.outcome(), Outcome::Denied(_)))
        && (filter.error.is_empty() || flow::text(record.outcome().reason()) == filter.error)
        && matches_status(filter, record)
}

fn matches_status(filter: &TapFilter, record: &Record) -> bool {
    let status = record.status.map_or(0, |status| u32::from(status.as_u16()));
    let mut ranges = filter.statuses.iter();
    let is_unset = filter.statuses.is_empty()
        && filter.grpc_statuses.is_empty()
        && !filter.failed
        && !filter.or_denied;
    is_unset
        || ranges.any(|range| (range.min..=range.max).contains(&status))
        || record
            .grpc_status
            .is_some_and(|code| filter.grpc_statuses.contains(&code))
        || (filter.failed && matches!(record.outcome(), Outcome::Failed(_)))
        || (filter.or_denied && matches!(record.outcome(), Outcome::Denied(_)))
}
