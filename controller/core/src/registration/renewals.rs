//! Batches lease renewals and forwards them to the leader. They are never written to the Raft log.

use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;
use tracing::debug;
use xds_api::maille::v1::LeaseId;

use crate::consensus::Consensus;
use crate::util::rate_limit::{Rate, TokenBucket};
use crate::util::supervise::Stage;

/// How long renewals are batched: far shorter than a lease, and one RPC instead of thousands.
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);
/// Renewals per RPC, about a megabyte.
const BATCH_SIZE: usize = 10_000;
/// Limit on pending renewals, one per instance. Further ones are rejected, and clients retry after
/// a third of a lease.
const MAX_PENDING: usize = 100_000;
/// Clients are shed once forwarding has failed for this long. An election takes a second, and
/// clients still have two thirds of their lease.
const SHED_AFTER: Duration = Duration::from_secs(3);
/// Limit on shedding. Without a leader no other controller is better, and each move costs a
/// handshake.
const SHED_RATE: Rate = Rate {
    burst: 100,
    tokens_per_fill: 100,
    interval: Duration::from_secs(1),
};

/// The renewals waiting to be forwarded. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct RenewalBatcher {
    pending: Arc<Mutex<HashMap<(String, String), u64>>>,
    shedder: Arc<Mutex<LoadShedder>>,
}

/// Decides when to shed clients because the leader is unreachable.
#[derive(Debug, Default)]
struct LoadShedder {
    /// When the first undelivered batch was sent.
    blocked_since: Option<Instant>,
    bucket: TokenBucket,
}

impl LoadShedder {
    fn should_shed(&mut self, now: Instant) -> bool {
        let blocked = self.blocked_since.map(|since| now.duration_since(since));
        blocked.is_some_and(|blocked| blocked >= SHED_AFTER)
            && self.bucket.try_acquire(SHED_RATE, now).is_ok()
    }
}

impl RenewalBatcher {
    /// Spawns the forwarding task.
    pub(super) fn start(stage: &Stage, consensus: Arc<dyn Consensus>) -> Self {
        let renewals = Self::default();
        let task = run(renewals.clone(), consensus, stage.stopping());
        stage.spawn_critical("lease renewals", task);
        renewals
    }

    /// Queues a renewal. Returns `false` if the queue is full.
    pub(super) fn add(&self, namespace: &str, name: &str, generation: u64) -> bool {
        let mut pending = self.pending();
        let key = (namespace.to_owned(), name.to_owned());
        if pending.len() >= MAX_PENDING && !pending.contains_key(&key) {
            return false;
        }
        let newest = pending.entry(key).or_insert(generation);
        *newest = generation.max(*newest);
        true
    }

    /// Returns whether to send a renewing client to another controller, because its renewals do not
    /// reach the leader and its instance would be removed.
    pub(super) fn should_shed(&self, now: Instant) -> bool {
        self.shedder().should_shed(now)
    }

    fn pending(&self) -> MutexGuard<'_, HashMap<(String, String), u64>> {
        self.pending.lock()
    }

    fn shedder(&self) -> MutexGuard<'_, LoadShedder> {
        self.shedder.lock()
    }

    fn drain(&self) -> Vec<LeaseId> {
        let taken = std::mem::take(&mut *self.pending());
        taken
            .into_iter()
            .map(|((namespace, name), generation)| LeaseId {
                namespace,
                name,
                generation,
            })
            .collect()
    }
}

async fn run(renewals: RenewalBatcher, consensus: Arc<dyn Consensus>, stopping: CancellationToken) {
    loop {
        tokio::select! {
            () = stopping.cancelled() => return,
            () = tokio::time::sleep(FLUSH_INTERVAL) => {}
        }
        let pending = renewals.drain();
        for batch in pending.chunks(BATCH_SIZE) {
            renewals
                .shedder()
                .blocked_since
                .get_or_insert_with(Instant::now);
            match consensus.renew_leases(batch.to_vec()).await {
                Ok(()) => renewals.shedder().blocked_since = None,
                Err(error) => {
                    // Requeue them for the next flush.
                    debug!(failure = %error, count = batch.len(), "lease renewals did not reach the leader");
                    for lease in batch {
                        renewals.add(&lease.namespace, &lease.name, lease.generation);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_shed_at_a_limited_rate_while_the_leader_is_unreachable() {
        let start = Instant::now();
        let mut shedder = LoadShedder::default();
        assert!(!shedder.should_shed(start + SHED_AFTER));
        shedder.blocked_since = Some(start);
        assert!(!shedder.should_shed(start + SHED_AFTER / 2));
        for second in 0..2 {
            let now = start + SHED_AFTER + Duration::from_secs(second);
            let shed = (0..1_000).filter(|_| shedder.should_shed(now)).count();
            assert_eq!(shed, SHED_RATE.burst as usize);
        }
    }
}
