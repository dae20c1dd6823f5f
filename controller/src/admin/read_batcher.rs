//! One read for many callers. Each needs a state from after its call, which asks the leader and a majority: what begins next serves all that wait.
//! Streams, which come by the thousand, have `xds::server`'s gate for that: it reads at a pace, and gives up sooner.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;

use crate::consensus::ConsensusError;
use crate::model::State;

type ReadResult = Result<Arc<State>, ConsensusError>;

/// Reads one after the other, however many ask at once.
#[derive(Debug, Default)]
pub(super) struct ReadBatcher {
    /// Moments that were counted: each beginning, and each failure.
    clock: AtomicU64,
    last: Mutex<LastRead>,
}

/// What the last read came to.
#[derive(Debug, Default)]
struct LastRead {
    /// It is for everybody who had come before this moment.
    covers_until: u64,
    error: Option<ConsensusError>,
}

impl ReadBatcher {
    /// Returns once `read` has succeeded that began after this call, the caller's own or another's.
    ///
    /// # Errors
    /// It failed. So hears whoever came while it was under way, too: another would take as long.
    pub(super) async fn read(
        &self,
        read: impl FnOnce() -> BoxFuture<'static, ReadResult>,
    ) -> Result<(), ConsensusError> {
        let called_at = self.clock.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if last.covers_until <= called_at {
            let started = self.tick();
            let error = read().await.err();
            let covers_until = match error {
                None => started,
                Some(_) => self.tick(),
            };
            *last = LastRead {
                covers_until,
                error,
            };
        }
        last.error.clone().map_or(Ok(()), Err)
    }

    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst) + 1
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    /// How many reads twenty callers cost who come together, and then one more.
    async fn check(result: Result<(), ConsensusError>, expected: [u64; 2]) {
        let (batcher, started) = (ReadBatcher::default(), Arc::new(AtomicU64::new(0)));
        let call = || {
            let (started, result) = (started.clone(), result.clone());
            batcher.read(|| {
                Box::pin(async move {
                    started.fetch_add(1, Ordering::SeqCst);
                    // The others come meanwhile.
                    tokio::task::yield_now().await;
                    result.map(|()| Arc::default())
                })
            })
        };
        let results = join_all((0..20).map(|_| call())).await;
        assert!(
            results.iter().all(|actual| *actual == result),
            "{results:?}"
        );
        let concurrent = started.load(Ordering::SeqCst);
        assert_eq!(call().await, result);
        let later = started.load(Ordering::SeqCst) - concurrent;
        assert_eq!([concurrent, later], expected, "{result:?}");
    }

    #[tokio::test]
    async fn concurrent_callers_share_a_read_that_starts_after_their_call() {
        check(Ok(()), [2, 1]).await;
        let unavailable = ConsensusError::Unavailable("no majority".to_owned());
        check(Err(unavailable), [1, 1]).await;
    }
}
