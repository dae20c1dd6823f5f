//! Tracks whether every worker has bound the explicit upstream listeners, so that the xDS client
//! can ACK or NACK them.

use super::InboundResource;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// The last report of a worker. Each worker has its own sockets.
#[derive(Debug, Default)]
struct BindStatus {
    /// The config that the worker processed last.
    inbound: Option<Arc<InboundResource>>,
    /// The listeners that it cannot bind, with the reasons.
    error: Option<String>,
}

impl BindStatus {
    fn is_for(&self, inbound: Option<&Arc<InboundResource>>) -> bool {
        self.inbound.as_ref().map(Arc::as_ptr) == inbound.map(Arc::as_ptr)
    }
}

/// The bind status of one workload's explicit listeners.
#[derive(Debug, Default)]
pub struct Upstreams {
    workers: watch::Sender<BTreeMap<usize, BindStatus>>,
}

impl Upstreams {
    /// Registers a worker, which is waited for until the returned handle is dropped.
    pub fn register_worker(&self) -> UpstreamWorker {
        let mut id = 0;
        self.workers.send_modify(|workers| {
            id = workers.last_key_value().map_or(0, |(last, _)| last + 1);
            workers.insert(id, BindStatus::default());
        });
        UpstreamWorker {
            workers: self.workers.clone(),
            id,
        }
    }

    /// Waits until every worker has bound all listeners in `inbound`.
    pub async fn wait_open(&self, inbound: Option<&Arc<InboundResource>>) {
        self.wait_for_all(|status| status.is_for(inbound) && status.error.is_none())
            .await;
    }

    /// Like `wait_open`, but returns the bind error if a worker still has one at `deadline`.
    pub async fn bind_error(
        &self,
        inbound: Option<&Arc<InboundResource>>,
        deadline: Instant,
    ) -> Option<String> {
        if timeout_at(deadline, self.wait_open(inbound)).await.is_ok() {
            return None;
        }
        self.wait_for_all(|status| status.is_for(inbound)).await;
        let workers = self.workers.borrow();
        workers.values().find_map(|status| status.error.clone())
    }

    async fn wait_for_all(&self, predicate: impl Fn(&BindStatus) -> bool) {
        let mut workers = self.workers.subscribe();
        let all = workers.wait_for(|workers| workers.values().all(&predicate));
        // Cannot fail, because `self` holds the sender.
        all.await.ok();
    }
}

/// A worker's handle for reporting its bind status.
#[derive(Debug)]
pub struct UpstreamWorker {
    workers: watch::Sender<BTreeMap<usize, BindStatus>>,
    id: usize,
}

impl UpstreamWorker {
    /// Reports that the worker has processed `inbound`, and which listeners it could not bind.
    pub fn report(&self, inbound: Option<&Arc<InboundResource>>, errors: &[String]) {
        let errors = (!errors.is_empty()).then(|| errors.join("; "));
        self.workers.send_if_modified(|workers| {
            let status = workers.entry(self.id).or_default();
            let changed = !status.is_for(inbound) || status.error != errors;
            *status = BindStatus {
                inbound: inbound.cloned(),
                error: errors,
            };
            changed
        });
    }
}

impl Drop for UpstreamWorker {
    fn drop(&mut self) {
        self.workers.send_modify(|workers| {
            workers.remove(&self.id);
        });
    }
}
