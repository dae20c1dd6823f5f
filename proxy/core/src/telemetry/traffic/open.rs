//! The open requests or connections of one flow, and the bytes that they carry.

use crate::telemetry::record::{InFlight, OpenGroup};
use prometheus_client::metrics::counter::Counter;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;
use xds_api::maille::v1::TrafficStats;

/// Requests that start within this time share a group, so an age may be too high by as much.
const GROUP_PERIOD: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct OpenTraffic {
    /// The `service` label of the flow's metrics.
    pub(super) service: Arc<str>,
    is_connection: bool,
    groups: Vec<Arc<OpenGroup>>,
    /// The bytes that were taken from the groups: those of the clients, and those of the servers.
    bytes: [u64; 2],
}

impl OpenTraffic {
    pub(super) fn new(service: Arc<str>, is_connection: bool) -> Self {
        Self {
            service,
            is_connection,
            groups: Vec::new(),
            bytes: [0; 2],
        }
    }

    /// Adds a request or connection that arrived at `started`.
    pub(super) fn join(&mut self, started: Instant) -> InFlight {
        if let Some(last) = self.groups.last_mut() {
            if let Some(unused) = Arc::get_mut(last) {
                unused.started = started;
            }
            // Nothing reports the age of a connection.
            if self.is_connection || (last.started..last.started + GROUP_PERIOD).contains(&started)
            {
                return InFlight::new(last.clone());
            }
        }
        if self.groups.len() == self.groups.capacity() {
            self.collect();
            // Keeps the cost of collecting constant for each new group.
            self.groups.reserve_exact(self.groups.len() + 1);
        }
        let group = Arc::new(OpenGroup::new(started));
        self.groups.push(group.clone());
        InFlight::new(group)
    }

    /// Takes the bytes from all groups, and drops the empty ones.
    fn collect(&mut self) {
        let take = |counter: &Counter| counter.inner().swap(0, Relaxed);
        self.groups.retain(|group| {
            // Read before the bytes, so that a member that leaves meanwhile loses none.
            let is_used = Arc::strong_count(group) > 1;
            self.bytes[0] += take(&group.client_bytes);
            self.bytes[1] += take(&group.server_bytes);
            is_used
        });
    }

    /// Returns what is open now, and the bytes since the last [`Self::reset`].
    pub(super) fn stats(&mut self, now: Instant) -> TrafficStats {
        self.collect();
        let mut stats = TrafficStats::default();
        let members = |group: &Arc<OpenGroup>| Arc::strong_count(group) as u64 - 1;
        if self.is_connection {
            stats.connections_open = self.groups.iter().map(members).sum();
            [stats.client_bytes, stats.server_bytes] = self.bytes;
            return stats;
        }
        [stats.request_bytes, stats.response_bytes] = self.bytes;
        for group in &self.groups {
            let (members, streaming) = (members(group), group.streaming.load(Relaxed));
            stats.streams_open += streaming;
            if members > streaming {
                let age = now.saturating_duration_since(group.started).as_millis();
                let age = u64::try_from(age).unwrap_or(u64::MAX);
                stats.in_flight += members - streaming;
                stats.oldest_in_flight_millis = stats.oldest_in_flight_millis.max(age);
            }
        }
        stats
    }

    /// Starts a new period. Returns `None` if nothing was open at the last [`Self::stats`].
    pub(super) fn reset(self) -> Option<Self> {
        (!self.groups.is_empty()).then_some(Self {
            bytes: [0; 2],
            ..self
        })
    }
}
