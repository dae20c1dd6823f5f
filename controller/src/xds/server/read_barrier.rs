//! The read index that every stream waits for as it opens, so that no client goes back in time when it changes replica.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::consensus::{Consensus, ConsensusError};
use crate::model::State;

/// Reads begin at most this often: all streams that open meanwhile share the next one. A thousand reconnecting clients
/// cost a hundred reads a second, not a thousand.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(10);
/// How long one read may take. An election is over by then, or there is no quorum.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Streams that may wait for a read to begin; the next ones wait for room.
const QUEUE_CAPACITY: usize = 1024;

type ReadResult = Result<Arc<State>, ConsensusError>;

/// Gives out read indices. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct ReadBarrier {
    queue: mpsc::Sender<oneshot::Sender<ReadResult>>,
}

impl ReadBarrier {
    /// A gate, and the task that must run for it.
    pub(super) fn new(
        consensus: Arc<dyn Consensus>,
        stopping: CancellationToken,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (queue, requests) = mpsc::channel(QUEUE_CAPACITY);
        (Self { queue }, run(consensus, stopping, requests))
    }

    /// A state that is at least as new as everything that anybody had seen before the call.
    pub(super) async fn read(&self) -> ReadResult {
        let stopping =
            || ConsensusError::Unavailable("this controller is shutting down".to_owned());
        let (sender, receiver) = oneshot::channel();
        self.queue.send(sender).await.map_err(|_| stopping())?;
        receiver.await.map_err(|_| stopping())?
    }
}

async fn run(
    consensus: Arc<dyn Consensus>,
    stopping: CancellationToken,
    mut requests: mpsc::Receiver<oneshot::Sender<ReadResult>>,
) {
    let mut earliest = Instant::now();
    loop {
        let first = tokio::select! {
            () = stopping.cancelled() => return,
            first = requests.recv() => first,
        };
        let Some(first) = first else { return };
        tokio::time::sleep_until(earliest).await;
        earliest = Instant::now() + MIN_READ_INTERVAL;
        let mut waiters = vec![first];
        while let Ok(next) = requests.try_recv() {
            waiters.push(next);
        }
        let result = tokio::time::timeout(READ_TIMEOUT, consensus.read()).await;
        let timed_out =
            |_| ConsensusError::Unavailable(format!("no quorum responded within {READ_TIMEOUT:?}"));
        let result = result.map_err(timed_out).and_then(|result| result);
        for waiter in waiters {
            // A stream that has gone meanwhile does not need it any more.
            waiter.send(result.clone()).ok();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::future::{BoxFuture, join_all};
    use tokio::sync::watch;
    use tokio::task::coop::unconstrained;
    use xds_api::maille::v1::LeaseId;

    use super::*;
    use crate::model::{ApplyResult, Proposal};

    #[derive(Debug, Default)]
    struct CountingConsensus {
        reads: AtomicUsize,
    }

    impl Consensus for CountingConsensus {
        fn state(&self) -> watch::Receiver<Arc<State>> {
            watch::Sender::new(Arc::default()).subscribe()
        }

        fn leader_watch(&self) -> watch::Receiver<bool> {
            watch::Sender::new(true).subscribe()
        }

        fn propose(&self, _: Proposal) -> BoxFuture<'static, Result<ApplyResult, ConsensusError>> {
            let error = ConsensusError::Unavailable("only reads are counted".to_owned());
            Box::pin(async move { Err(error) })
        }

        fn read(&self) -> BoxFuture<'static, ReadResult> {
            self.reads.fetch_add(1, Ordering::SeqCst);
            Box::pin(async { Ok(Arc::default()) })
        }

        fn renew_leases(&self, _: Vec<LeaseId>) -> BoxFuture<'static, Result<(), ConsensusError>> {
            Box::pin(async { Ok(()) })
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn streams_that_open_together_share_a_read() {
        let consensus = Arc::new(CountingConsensus::default());
        let (barrier, task) = ReadBarrier::new(consensus.clone(), CancellationToken::new());
        let opens = async {
            barrier.read().await.unwrap();
            // Without the budget's forced yields, all are queued before the gate's task runs again.
            let results = unconstrained(join_all((0..200).map(|_| barrier.read()))).await;
            assert!(results.iter().all(Result::is_ok));
        };
        tokio::select! {
            () = task => panic!("the gate's task ended"),
            () = opens => {}
        }
        assert_eq!(consensus.reads.load(Ordering::SeqCst), 2);
    }
}
