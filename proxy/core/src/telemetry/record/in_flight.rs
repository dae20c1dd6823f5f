//! The requests and connections that have not completed yet.

use prometheus_client::metrics::counter::Counter;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::time::Instant;

/// The open requests or connections of one flow that started at about the same time. Each holds a
/// reference, so a request needs neither an allocation nor a lock to leave.
#[derive(Debug)]
pub struct OpenGroup {
    /// When the first of them started.
    pub started: Instant,
    /// The number of those whose response has begun.
    pub streaming: AtomicU64,
    /// Bytes from the clients.
    pub client_bytes: Counter,
    /// Bytes from the servers.
    pub server_bytes: Counter,
}

impl OpenGroup {
    /// Creates an empty group.
    pub fn new(started: Instant) -> Self {
        Self {
            started,
            streaming: AtomicU64::new(0),
            client_bytes: Counter::default(),
            server_bytes: Counter::default(),
        }
    }
}

/// A guard that counts one request or connection as open until it is dropped.
#[derive(Debug)]
pub struct InFlight {
    group: Arc<OpenGroup>,
    is_streaming: bool,
}

impl InFlight {
    /// Joins a group.
    pub fn new(group: Arc<OpenGroup>) -> Self {
        Self {
            group,
            is_streaming: false,
        }
    }

    /// Returns the group, whose counters receive the bytes.
    pub fn group(&self) -> &OpenGroup {
        &self.group
    }

    /// Records that the response has begun.
    pub fn start_streaming(&mut self) {
        if !std::mem::replace(&mut self.is_streaming, true) {
            self.group.streaming.fetch_add(1, Relaxed);
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        if self.is_streaming {
            self.group.streaming.fetch_sub(1, Relaxed);
        }
    }
}
