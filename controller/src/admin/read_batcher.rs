//! Coalesces linearizable reads. Each caller needs a read that starts after its call and costs a
//! quorum round, so the next read serves all waiting callers. xDS streams, which arrive by the
//! thousand, use the read barrier of `xds::server` instead: it is rate-limited and times out
//! sooner.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;

use controller_core::consensus::ConsensusError;
use controller_model::State;

type ReadResult = Result<Arc<State>, ConsensusError>;

/// Runs one read at a time, shared by all concurrent callers.
#[derive(Debug, Default)]
pub(super) struct ReadBatcher {
    /// A logical clock that ticks when a read starts and when one fails.
    clock: AtomicU64,
    last: Mutex<LastRead>,
}

/// The outcome of the last read.
#[derive(Debug, Default)]
struct LastRead {
    /// The outcome applies to callers that arrived before this tick.
    covers_until: u64,
    error: Option<ConsensusError>,
}

impl ReadBatcher {
    /// Returns once a `read` that started after this call has succeeded, whichever caller ran it.
    ///
    /// # Errors
    /// The read failed. Callers that arrived during it also get the error: a retry would take as
    /// long.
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

    /// Counts the reads caused by twenty concurrent callers, and then by one more.
    async fn check(result: Result<(), ConsensusError>, expected: [u64; 2]) {
        let (batcher, started) = (ReadBatcher::default(), Arc::new(AtomicU64::new(0)));
        let call = || {
            let (started, result) = (started.clone(), result.clone());
            batcher.read(|| {
                Box::pin(async move {
                    started.fetch_add(1, Ordering::SeqCst);
                    // Let the other callers arrive.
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
