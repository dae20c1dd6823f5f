//! Whether the explicit listeners that were told are open, as each worker says it: the control plane hears of it.

use super::InboundResource;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// What a worker says, which has sockets of its own.
#[derive(Debug, Default)]
struct BindStatus {
    /// Whose listeners it has looked at last.
    inbound: Option<Arc<InboundResource>>,
    /// Those that it cannot open, and why.
    error: Option<String>,
}

impl BindStatus {
    fn is_for(&self, inbound: Option<&Arc<InboundResource>>) -> bool {
        self.inbound.as_ref().map(Arc::as_ptr) == inbound.map(Arc::as_ptr)
    }
}

/// One workload's explicit listeners.
#[derive(Debug, Default)]
pub struct Upstreams {
    workers: watch::Sender<BTreeMap<usize, BindStatus>>,
}

impl Upstreams {
    /// A worker that opens them too. It is waited for until what this gives is dropped.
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

    /// Ends once every worker has opened all that `inbound` tells.
    pub async fn wait_open(&self, inbound: Option<&Arc<InboundResource>>) {
        self.wait_for_all(|status| status.is_for(inbound) && status.error.is_none())
            .await;
    }

    /// Ends with `open`. Where a worker cannot open one until `deadline`, it ends then and says which, and why.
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
        // Its sender is `self`.
        all.await.ok();
    }
}

/// One worker's part in them.
#[derive(Debug)]
pub struct UpstreamWorker {
    workers: watch::Sender<BTreeMap<usize, BindStatus>>,
    id: usize,
}

impl UpstreamWorker {
    /// Says that it has looked at what `inbound` tells, and what it could not open of it.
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
