//! Tracks whether every worker has bound the explicit upstream listeners or a Gateway's ports, so
//! that the xDS client can ACK or NACK them.

use super::{Gateway, InboundResource};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The bind status of one workload's explicit listeners.
pub type Upstreams = BindTracker<InboundResource>;
/// The bind status of a Gateway's ports.
pub type GatewayPorts = BindTracker<Gateway>;

/// The last report of a worker. Each worker has its own sockets.
#[derive(Debug)]
struct BindStatus<T> {
    /// The config that the worker processed last.
    config: Option<Arc<T>>,
    /// The listeners that it cannot bind, with the reasons.
    error: Option<String>,
}

impl<T> Default for BindStatus<T> {
    fn default() -> Self {
        Self {
            config: None,
            error: None,
        }
    }
}

impl<T> BindStatus<T> {
    fn is_for(&self, config: Option<&Arc<T>>) -> bool {
        self.config.as_ref().map(Arc::as_ptr) == config.map(Arc::as_ptr)
    }
}

/// The bind status of the listeners in a config of type `T`.
#[derive(Debug)]
pub struct BindTracker<T> {
    workers: watch::Sender<BTreeMap<usize, BindStatus<T>>>,
}

impl<T> Default for BindTracker<T> {
    fn default() -> Self {
        Self {
            workers: watch::Sender::new(BTreeMap::new()),
        }
    }
}

impl<T> BindTracker<T> {
    /// Registers a worker, which is waited for until the returned handle is dropped.
    pub fn register_worker(&self) -> BindReporter<T> {
        let mut id = 0;
        self.workers.send_modify(|workers| {
            id = workers.last_key_value().map_or(0, |(last, _)| last + 1);
            workers.insert(id, BindStatus::default());
        });
        BindReporter {
            workers: self.workers.clone(),
            id,
        }
    }

    /// Waits until every worker has bound all listeners in `config`.
    pub async fn wait_open(&self, config: Option<&Arc<T>>) {
        self.wait_for_all(|status| status.is_for(config) && status.error.is_none())
            .await;
    }

    /// Like `wait_open`, but returns the bind error if a worker still has one at `deadline`.
    pub async fn bind_error(&self, config: Option<&Arc<T>>, deadline: Instant) -> Option<String> {
        if timeout_at(deadline, self.wait_open(config)).await.is_ok() {
            return None;
        }
        self.wait_for_all(|status| status.is_for(config)).await;
        let workers = self.workers.borrow();
        workers.values().find_map(|status| status.error.clone())
    }

    async fn wait_for_all(&self, predicate: impl Fn(&BindStatus<T>) -> bool) {
        let mut workers = self.workers.subscribe();
        let all = workers.wait_for(|workers| workers.values().all(&predicate));
        // Cannot fail, because `self` holds the sender.
        all.await.ok();
    }
}

/// A worker's handle for reporting its bind status.
#[derive(Debug)]
pub struct BindReporter<T> {
    workers: watch::Sender<BTreeMap<usize, BindStatus<T>>>,
    id: usize,
}

impl<T> BindReporter<T> {
    /// Reports that the worker has processed `config`, and which listeners it could not bind.
    pub fn report(&self, config: Option<&Arc<T>>, errors: &[String]) {
        let errors = (!errors.is_empty()).then(|| errors.join("; "));
        self.workers.send_if_modified(|workers| {
            let status = workers.entry(self.id).or_default();
            let changed = !status.is_for(config) || status.error != errors;
            *status = BindStatus {
                config: config.cloned(),
                error: errors,
            };
            changed
        });
    }
}

impl<T> Drop for BindReporter<T> {
    fn drop(&mut self) {
        self.workers.send_modify(|workers| {
            workers.remove(&self.id);
        });
    }
}
