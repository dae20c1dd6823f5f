//! Renewals on their way to the leader: gathered for a moment, sent as one call, never written.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio_util::sync::CancellationToken;
use tracing::debug;
use xds_api::maille::v1::LeaseId;

use crate::consensus::Agreement;
use crate::supervise::Stage;

/// How long renewals are gathered: far below a lease, and one call instead of thousands.
const GATHER: Duration = Duration::from_millis(500);
/// Renewals in one call: some megabyte.
const BATCH: usize = 10_000;
/// Renewals that wait: one a registered instance. What comes beyond is refused and comes again a third of a lease later.
const WAITING: usize = 100_000;
/// Where none gets through for so long, clients are sent elsewhere: an election is over in a second, and they have another two thirds of a lease.
const PATIENCE: Duration = Duration::from_secs(3);
/// So many clients a second: where nobody leads they find nothing better, and each costs a handshake.
const SENT_AWAY: u32 = 100;

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct Renewals {
    waiting: Arc<Mutex<HashMap<(String, String), u64>>>,
    way: Arc<Mutex<Way>>,
}

/// The way to the leader.
#[derive(Debug, Default)]
struct Way {
    /// When the first went that has not got through.
    blocked_since: Option<Instant>,
    /// When the second began in which clients were last sent elsewhere, and how many renewed since.
    second: Option<(Instant, u32)>,
}

impl Way {
    fn sends_away(&mut self, now: Instant) -> bool {
        let blocked = self.blocked_since.map(|since| now.duration_since(since));
        if blocked.is_none_or(|blocked| blocked < PATIENCE) {
            return false;
        }
        let second = self.second;
        let second = second.filter(|(began, _)| now.duration_since(*began).as_secs() == 0);
        let (began, before) = second.unwrap_or((now, 0));
        self.second = Some((began, before.saturating_add(1)));
        before < SENT_AWAY
    }
}

impl Renewals {
    /// Starts the task that sends.
    pub(super) fn start(stage: &Stage, agreement: Arc<dyn Agreement>) -> Self {
        let renewals = Self::default();
        stage.vital(
            "lease renewals",
            run(renewals.clone(), agreement, stage.stopping()),
        );
        renewals
    }

    /// Notes that a lease was renewed here. Answers whether there was room.
    pub(super) fn add(&self, namespace: &str, name: &str, generation: u64) -> bool {
        let mut waiting = self
            .waiting
            .lock()
            .expect("no code panics while it holds the renewals");
        let key = (namespace.to_owned(), name.to_owned());
        if waiting.len() >= WAITING && !waiting.contains_key(&key) {
            return false;
        }
        let newest = waiting.entry(key).or_insert(generation);
        *newest = generation.max(*newest);
        true
    }

    /// Whether whoever renews here now is to go to another controller: the leader does not hear of it from this one, and would take the instance out.
    pub(super) fn sends_away(&self, now: Instant) -> bool {
        self.way().sends_away(now)
    }

    fn way(&self) -> MutexGuard<'_, Way> {
        self.way
            .lock()
            .expect("no code panics while it holds the way")
    }

    fn take(&self) -> Vec<LeaseId> {
        let mut waiting = self
            .waiting
            .lock()
            .expect("no code panics while it holds the renewals");
        let taken = std::mem::take(&mut *waiting);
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

async fn run(renewals: Renewals, agreement: Arc<dyn Agreement>, stopping: CancellationToken) {
    loop {
        tokio::select! {
            () = stopping.cancelled() => return,
            () = tokio::time::sleep(GATHER) => {}
        }
        let all = renewals.take();
        for batch in all.chunks(BATCH) {
            renewals
                .way()
                .blocked_since
                .get_or_insert_with(Instant::now);
            match agreement.renew_leases(batch.to_vec()).await {
                Ok(()) => renewals.way().blocked_since = None,
                Err(failure) => {
                    // They wait for the next round.
                    debug!(%failure, count = batch.len(), "lease renewals did not reach the leader");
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
    fn clients_are_sent_away_where_nothing_gets_through_and_so_many_a_second() {
        let begin = Instant::now();
        let mut way = Way::default();
        assert!(!way.sends_away(begin + PATIENCE));
        way.blocked_since = Some(begin);
        assert!(!way.sends_away(begin + PATIENCE / 2));
        for second in 0..2 {
            let now = begin + PATIENCE + Duration::from_secs(second);
            let sent = (0..1_000).filter(|_| way.sends_away(now)).count();
            assert_eq!(sent, SENT_AWAY as usize);
        }
    }
}
