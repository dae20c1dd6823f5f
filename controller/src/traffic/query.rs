//! Filters and groups the histories of workloads. Pure: time is an argument.

mod group;
mod totals;

pub use totals::TrafficTotals;

use std::collections::HashMap;

use tonic::Status;
use xds_api::maille::v1::{Flow, TrafficRequest, TrafficStats};
use xds_api::traffic::WINDOW_SECONDS;

use super::history::History;
use super::series::{Series, Share};
use super::slot::Millis;
use super::table::Clock;
use super::view::{FlowView, Visibility};
use crate::model::Mesh;

const DEFAULT_WINDOW_SECONDS: u32 = 60;
/// The length of a slot. A shorter step would repeat its values.
const MIN_STEP_SECONDS: u32 = 10;

/// Checks a request, and applies its defaults.
pub fn validate_request(mut request: TrafficRequest) -> Result<TrafficRequest, Status> {
    if request.window_seconds == 0 {
        request.window_seconds = DEFAULT_WINDOW_SECONDS;
    }
    if !WINDOW_SECONDS.contains(&request.window_seconds) {
        return Err(Status::invalid_argument(format!(
            "a window of {} s is out of range; use {} s to {} s",
            request.window_seconds,
            WINDOW_SECONDS.start(),
            WINDOW_SECONDS.end()
        )));
    }
    if (1..MIN_STEP_SECONDS).contains(&request.step_seconds) {
        let text = format!("the step is too short; use at least {MIN_STEP_SECONDS} s");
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
    visibility: &'a Visibility,
    clock: Clock,
    /// The times of the timeline, as Unix seconds and on the table's clock.
    points: Vec<(i64, Millis)>,
}

/// A series that matches, with its counts in the window.
struct Selected {
    row: Flow,
    share: Share,
    stats: TrafficStats,
}

impl<'a> Query<'a> {
    pub(super) fn new(
        mesh: &'a Mesh,
        request: &'a TrafficRequest,
        visibility: &'a Visibility,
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
            visibility,
            clock,
            points: (0..count.unwrap_or(0)).map(point).collect(),
        }
    }

    /// Returns whether the window reaches back to before this controller started.
    pub(super) fn starts_before_the_table(&self) -> bool {
        self.clock.now < self.length()
    }

    fn length(&self) -> Millis {
        Millis::from(self.request.window_seconds) * 1_000
    }

    /// Adds one workload's matching traffic to `totals`.
    pub(super) fn add(&self, history: &History, totals: &mut TrafficTotals) {
        let select = |(series, id)| Some((id, self.select(history, &series)?));
        let mut selected: HashMap<u32, Selected> = history.series().filter_map(select).collect();
        let window = history.window(self.length(), self.clock.interval, self.clock.now);
        let Some(window) = window.filter(|_| !selected.is_empty()) else {
            return;
        };
        for slot in history.slots() {
            let is_in_window = slot.end > window.start;
            let covers = |(_, at): &&(i64, Millis)| slot.start < *at && *at <= slot.end;
            let mut points = self.points.iter().filter(covers).peekable();
            if !is_in_window && points.peek().is_none() {
                continue;
            }
            let mut in_slot = TrafficStats::default();
            for (id, mut stats) in slot.samples() {
                let Some(selected) = selected.get_mut(&id) else {
                    continue;
                };
                if window.current != Some(slot.end) {
                    stats.connections_open = 0;
                }
                let stats = take_share(stats, selected.share);
                if points.peek().is_some() {
                    in_slot.merge(&stats);
                }
                if is_in_window {
                    selected.stats.merge(&stats);
                }
            }
            for (time, _) in points {
                totals.add_rates(*time, &in_slot, slot.end - slot.start);
            }
        }
        for Selected { row, stats, .. } in selected.into_values() {
            totals.add_counts(row, stats, window.end - window.start);
        }
    }

    fn select(&self, history: &History, series: &Series) -> Option<Selected> {
        let (mesh, request) = (self.mesh, self.request);
        let share = series.share(request.perspective())?;
        let view = FlowView::new(
            self.visibility,
            &history.party,
            series.direction,
            &series.flow,
        )?;
        let is_either = |selector| view.is_from(mesh, selector) || view.is_to(mesh, selector);
        let is_match = request.from.iter().all(|from| view.is_from(mesh, from))
            && request.to.iter().all(|to| view.is_to(mesh, to))
            && request.either.iter().all(is_either);
        is_match.then(|| Selected {
            row: group::row_key(request, &view),
            share,
            stats: TrafficStats::default(),
        })
    }
}

fn take_share(stats: TrafficStats, share: Share) -> TrafficStats {
    match share {
        Share::All => stats,
        Share::Denials => TrafficStats {
            denied: stats.denied,
            connections_denied: stats.connections_denied,
            ..TrafficStats::default()
        },
    }
}
