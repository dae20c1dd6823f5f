//! One read for many callers. Each needs a state from after its call, which asks the leader and a majority: what begins next serves all that wait.
//! Streams, which come by the thousand, have `xds::server`'s gate for that: it reads at a pace, and gives up sooner.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;

use crate::consensus::AgreementError;
use crate::model::State;

type Answer = Result<Arc<State>, AgreementError>;

/// Reads one after the other, however many ask at once.
#[derive(Debug, Default)]
pub(super) struct SharedRead {
    /// Moments that were counted: each beginning, and each failure.
    passed: AtomicU64,
    last: Mutex<Last>,
}

/// What the last read came to.
#[derive(Debug, Default)]
struct Last {
    /// It is for everybody who had come before this moment.
    serves: u64,
    failure: Option<AgreementError>,
}

impl SharedRead {
    /// Returns once `read` has succeeded that began after this call, the caller's own or another's.
    ///
    /// # Errors
    /// It failed. So hears whoever came while it was under way, too: another would take as long.
    pub(super) async fn read(
        &self,
        read: impl FnOnce() -> BoxFuture<'static, Answer>,
    ) -> Result<(), AgreementError> {
        let called = self.passed.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if last.serves <= called {
            let begun = self.pass();
            let failure = read().await.err();
            let serves = match failure {
                None => begun,
                Some(_) => self.pass(),
            };
            *last = Last { serves, failure };
        }
        last.failure.clone().map_or(Ok(()), Err)
    }

    fn pass(&self) -> u64 {
        self.passed.fetch_add(1, Ordering::SeqCst) + 1
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    /// How many reads twenty callers cost who come together, and then one more.
    async fn check(answer: Result<(), AgreementError>, expected: [u64; 2]) {
        let (shared, begun) = (SharedRead::default(), Arc::new(AtomicU64::new(0)));
        let call = || {
            let (begun, answer) = (begun.clone(), answer.clone());
            shared.read(|| {
                Box::pin(async move {
                    begun.fetch_add(1, Ordering::SeqCst);
                    // The others come meanwhile.
                    tokio::task::yield_now().await;
                    answer.map(|()| Arc::default())
                })
            })
        };
        let all = join_all((0..20).map(|_| call())).await;
        assert!(all.iter().all(|one| *one == answer), "{all:?}");
        let together = begun.load(Ordering::SeqCst);
        assert_eq!(call().await, answer);
        let later = begun.load(Ordering::SeqCst) - together;
        assert_eq!([together, later], expected, "{answer:?}");
    }

    #[tokio::test]
    async fn who_asks_together_shares_a_read_that_begins_after_the_call() {
        check(Ok(()), [2, 1]).await;
        let away = AgreementError::Unavailable("no majority".to_owned());
        check(Err(away), [1, 1]).await;
    }
}
