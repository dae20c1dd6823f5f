//! Adds up a query's rows and timeline, over workloads and over controllers.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use prost::Message;
use tonic::Status;
use xds_api::maille::v1::{
    Flow, MeshEvent, TrafficPoint, TrafficRequest, TrafficResponse, TrafficRow, TrafficStats,
};

use crate::traffic::slot::Millis;

/// The row limit of a response, which then fits into a message between controllers.
const MAX_ROWS: usize = 20_000;

/// The result of a query so far.
#[derive(Debug)]
pub struct TrafficTotals {
    /// The position of each row in the response, by its encoded flow. A table of whole rows
    /// would take a kilobyte for each bucket.
    positions: HashMap<Vec<u8>, usize>,
    timeline: BTreeMap<i64, TrafficPoint>,
    response: TrafficResponse,
}

impl TrafficTotals {
    /// Starts the result of a validated request.
    pub fn new(request: &TrafficRequest, interval: Duration) -> Self {
        Self {
            positions: HashMap::new(),
            timeline: BTreeMap::new(),
            response: TrafficResponse {
                window_seconds: request.window_seconds,
                interval_seconds: u32::try_from(interval.as_secs()).unwrap_or(u32::MAX),
                ..TrafficResponse::default()
            },
        }
    }

    /// Adds the result of a controller.
    pub fn add_response(&mut self, response: TrafficResponse) {
        for row in response.rows {
            self.add_row(row);
        }
        response
            .timeline
            .iter()
            .for_each(|point| self.add_point(point));
        let restarted = &mut self.response.restarted_controllers;
        restarted.extend(response.restarted_controllers);
        self.response.has_hidden_paths |= response.has_hidden_paths;
        self.add_changes(response.changes);
    }

    /// Adds a controller's changes. All have the same ones, but only since they started.
    pub(in crate::traffic) fn add_changes(&mut self, changes: Vec<MeshEvent>) {
        if changes.len() > self.response.changes.len() {
            self.response.changes = changes;
        }
    }

    /// Notes a controller that did not respond.
    pub fn add_unreachable(&mut self, controller: String) {
        self.response.silent_controllers.push(controller);
    }

    pub(in crate::traffic) fn add_restarted(&mut self, controller: String) {
        self.response.restarted_controllers.push(controller);
    }

    pub(super) fn note_hidden_path(&mut self) {
        self.response.has_hidden_paths = true;
    }

    pub(super) fn add_counts(
        &mut self,
        flow: Flow,
        stats: TrafficStats,
        measured: Millis,
        errors_since: Option<i64>,
    ) {
        if stats != TrafficStats::default() {
            let row = TrafficRow {
                flow: Some(flow),
                stats: Some(stats),
                measured_millis: measured.unsigned_abs(),
                errors_since: errors_since.unwrap_or(0),
            };
            self.add_row(row);
        }
    }

    /// Adds the counts of a slot, multiplied by `weight`, to the rates of a point.
    pub(super) fn add_rates(&mut self, time: i64, stats: &TrafficStats, weight: f64) {
        let rate = |count: u64| count as f64 * weight;
        self.add_point(&TrafficPoint {
            time,
            requests: rate(stats.requests),
            failed: rate(stats.failed),
            denied: rate(stats.denied),
            connections: rate(stats.connections),
            bytes: rate(stats.client_bytes) + rate(stats.server_bytes),
            latency: stats.latency.clone(),
        });
    }

    fn add_row(&mut self, mut row: TrafficRow) {
        // One row beyond the limit is enough to fail.
        let rows = &mut self.response.rows;
        if rows.len() > MAX_ROWS {
            return;
        }
        match self
            .positions
            .entry(row.flow.get_or_insert_default().encode_to_vec())
        {
            Entry::Occupied(position) => rows[*position.get()].merge(&row),
            Entry::Vacant(position) => {
                position.insert(rows.len());
                rows.push(row);
            }
        }
    }

    fn add_point(&mut self, point: &TrafficPoint) {
        let sum = self.timeline.entry(point.time).or_default();
        sum.time = point.time;
        sum.requests += point.requests;
        sum.failed += point.failed;
        sum.denied += point.denied;
        sum.connections += point.connections;
        sum.bytes += point.bytes;
        if let Some(latency) = &point.latency {
            sum.latency.get_or_insert_default().merge(latency);
        }
    }

    /// Adds a point without traffic for each step that has none, from the first point until `end`.
    pub fn fill_timeline(&mut self, end: i64, step_seconds: u32) {
        if let Some(&first) = self.timeline.keys().next() {
            for time in (first..=end).step_by(step_seconds.max(1) as usize) {
                self.timeline.entry(time).or_default().time = time;
            }
        }
    }

    /// Builds the response. Fails if it has too many rows.
    pub fn finish(mut self) -> Result<TrafficResponse, Status> {
        if self.response.rows.len() > MAX_ROWS {
            return Err(Status::resource_exhausted(format!(
                "the result has more than {MAX_ROWS} rows; select a namespace or a workload"
            )));
        }
        self.response.silent_controllers.sort();
        self.response.restarted_controllers.sort();
        Ok(TrafficResponse {
            timeline: self.timeline.into_values().collect(),
            ..self.response
        })
    }
}
