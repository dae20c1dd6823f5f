//! Filters and groups the histories of workloads. Pure: time is an argument.

mod group;
mod totals;

pub use totals::TrafficTotals;

use std::collections::HashMap;

use tonic::Status;
use xds_api::maille::v1::{Flow, TrafficRequest, TrafficStats};
use xds_api::traffic::{HISTORY_SECONDS, MAX_SELECTORS};

use super::history::{History, has_errors};
use super::names::RequiredNames;
use super::series::{Series, Share};
use super::slot::{Millis, Slot};
use super::table::Clock;
use super::view::{FlowView, TrafficAccess};
use controller_model::Mesh;

const DEFAULT_WINDOW_SECONDS: u32 = 60;
/// The length of a slot. A shorter step would repeat its values.
const MIN_STEP_SECONDS: u32 = 10;
/// More than a chart has room for.
const MAX_POINTS: u32 = 1_440;

/// Checks a request, and applies its defaults.
pub fn validate_request(mut request: TrafficRequest) -> Result<TrafficRequest, Status> {
    if request.window_seconds == 0 {
        request.window_seconds = DEFAULT_WINDOW_SECONDS;
    }
    if !HISTORY_SECONDS.contains(&request.window_seconds) {
        return Err(Status::invalid_argument(format!(
            "a window of {} s is out of range; use {} s to {} s",
            request.window_seconds,
            HISTORY_SECONDS.start(),
            HISTORY_SECONDS.end()
        )));
    }
    let shortest = MIN_STEP_SECONDS.max(request.window_seconds.div_ceil(MAX_POINTS));
    if (1..shortest).contains(&request.step_seconds) {
        let text = format!("the step is too short; use at least {shortest} s");
        return Err(Status::invalid_argument(text));
    }
    if request.any_of.len() > MAX_SELECTORS {
        let text = format!("`any_of` has too many selectors; use at most {MAX_SELECTORS}");
        return Err(Status::invalid_argument(text));
    }
    request.group_by.sort_unstable();
    request.group_by.dedup();
    Ok(request)
}

/// A validated request, at one time and for one user.
pub(super) struct Query<'a> {
    mesh: &'a Mesh,
    request: &'a TrafficRequest,
    access: &'a TrafficAccess,
    required_names: RequiredNames,
    clock: Clock,
    /// The times of the timeline, oldest first, as Unix seconds and on the table's clock.
    points: Vec<(i64, Millis)>,
}

/// A series that matches, with its counts in the window.
struct Selected {
    row: Flow,
    has_hidden_path: bool,
    share: Share,
    stats: TrafficStats,
    errors_since: Option<Millis>,
}

impl<'a> Query<'a> {
    pub(super) fn new(
        mesh: &'a Mesh,
        request: &'a TrafficRequest,
        access: &'a TrafficAccess,
        clock: Clock,
        timeline_end: i64,
    ) -> Self {
        let count = request.window_seconds.checked_div(request.step_seconds);
        let point = |index: u32| {
            let time = timeline_end.saturating_sub((index * request.step_seconds).into());
            let age = clock.unix_now.saturating_sub(time.saturating_mul(1_000));
            (time, clock.now.saturating_sub(age))
        };
        Self {
            mesh,
            request,
            access,
            required_names: RequiredNames::new(mesh, request),
            clock,
            points: (0..count.unwrap_or(0)).rev().map(point).collect(),
        }
    }

    /// Returns whether the window reaches back to before this controller started.
    pub(super) fn starts_before_the_table(&self) -> bool {
        self.clock.now < self.length()
    }

    pub(super) fn length(&self) -> Millis {
        Millis::from(self.request.window_seconds) * 1_000
    }

    /// Adds one workload's matching traffic to `totals`.
    pub(super) fn add(&self, history: &History, totals: &mut TrafficTotals) {
        if !self.required_names.may_be_in(history.names()) {
            return;
        }
        let select = |(series, id, since)| Some((id, self.select(history, &series, since)?));
        let mut selected: HashMap<u32, Selected> = history.series().filter_map(select).collect();
        let window = history.window(self.length(), self.clock.interval, self.clock.now);
        let Some(window) = window.filter(|_| !selected.is_empty()) else {
            return;
        };
        let mut stats = TrafficStats::default();
        for slot in history.slots() {
            let is_in_window = slot.end > window.start;
            let mut points = self.overlaps(slot).peekable();
            if !is_in_window && points.peek().is_none() {
                continue;
            }
            let mut in_slot = TrafficStats::default();
            for (id, encoded) in slot.encoded_samples() {
                let Some(selected) = selected.get_mut(&id) else {
                    continue;
                };
                encoded.decode_into(&mut stats);
                if window.current != Some(slot.end) {
                    stats.take_gauges();
                }
                stats = take_share(stats, selected.share);
                if points.peek().is_some() {
                    in_slot.merge(&stats);
                }
                if is_in_window {
                    selected.stats.merge(&stats);
                }
            }
            for (time, weight) in points {
                totals.add_rates(time, &in_slot, weight);
            }
        }
        for it in selected.into_values() {
            if it.has_hidden_path && it.stats != TrafficStats::default() {
                totals.note_hidden_path();
            }
            let since = it.errors_since.filter(|_| has_errors(&it.stats));
            let since = since.map(|since| (self.clock.unix_now - (self.clock.now - since)) / 1_000);
            totals.add_counts(it.row, it.stats, window.end - window.start, since);
        }
    }

    /// Returns the points whose step overlaps a slot, each with the factor that turns the slot's
    /// counts into its part of the point's rates.
    fn overlaps(&self, slot: &Slot) -> impl Iterator<Item = (i64, f64)> {
        let (start, end) = (slot.start, slot.end.max(slot.start + 1));
        let step = Millis::from(self.request.step_seconds) * 1_000;
        let first = self.points.partition_point(|(_, at)| *at <= start);
        let points = self.points[first..].iter();
        points
            .take_while(move |(_, at)| at - step < end)
            .map(move |&(time, at)| {
                let overlap = at.min(end) - start.max(at - step);
                (
                    time,
                    overlap as f64 / (end - start) as f64 * 1_000.0 / step as f64,
                )
            })
    }

    fn select(
        &self,
        history: &History,
        series: &Series,
        errors_since: Option<Millis>,
    ) -> Option<Selected> {
        let (mesh, request) = (self.mesh, self.request);
        let share = series.share(request.perspective(), history.party())?;
        let view = FlowView::new(
            &self.access.traffic,
            history.party(),
            series.direction,
            &series.flow,
        )?;
        let is_either = |selector| view.is_from(mesh, selector) || view.is_to(mesh, selector);
        let is_match = request.from.iter().all(|from| view.is_from(mesh, from))
            && request.to.iter().all(|to| view.is_to(mesh, to))
            && request.either.iter().all(is_either)
            && (request.any_of.is_empty() || request.any_of.iter().any(is_either));
        if !is_match {
            return None;
        }
        let mut row = group::row_key(request, &view);
        let has_hidden_path = !row.operation.is_empty() && view.has_hidden_path(&self.access.paths);
        if has_hidden_path {
            row.operation.clear();
        }
        Some(Selected {
            row,
            has_hidden_path,
            share,
            stats: TrafficStats::default(),
            errors_since,
        })
    }
}

fn take_share(stats: TrafficStats, share: Share) -> TrafficStats {
    match share {
        Share::All => stats,
        Share::Supplement => TrafficStats {
            denied: stats.denied,
            connections_denied: stats.connections_denied,
            statuses: stats.statuses,
            in_flight: stats.in_flight,
            oldest_in_flight_millis: stats.oldest_in_flight_millis,
            streams_open: stats.streams_open,
            request_bytes: stats.request_bytes,
            response_bytes: stats.response_bytes,
            ..TrafficStats::default()
        },
    }
}
