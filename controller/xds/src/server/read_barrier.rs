//! The read barrier at stream open. Each stream waits for a linearizable read, so that a client
//! never sees older config after switching replicas.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use controller_core::consensus::{Consensus, ConsensusError};
use controller_model::State;

/// Streams that open within this interval share one read, so a thousand reconnecting clients cost
/// at most a hundred reads a second.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(10);
/// By this time an election has finished, or there is no quorum.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Streams that may queue for the next read. Further ones wait for capacity.
const QUEUE_CAPACITY: usize = 1024;

type ReadResult = Result<Arc<State>, ConsensusError>;

/// Batches linearizable reads. Cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct ReadBarrier {
    queue: mpsc::Sender<oneshot::Sender<ReadResult>>,
}

impl ReadBarrier {
    /// Returns the barrier and the task that must run for it.
    pub(super) fn new(
        consensus: Arc<dyn Consensus>,
        stopping: CancellationToken,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (queue, requests) = mpsc::channel(QUEUE_CAPACITY);
        (Self { queue }, run(consensus, stopping, requests))
    }

    /// Returns a state at least as new as any that was observed before the call.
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
            // The stream may have closed in the meantime.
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
    use controller_model::{ApplyResult, Proposal};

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
            // Disable cooperative yielding, so that all reads are queued before the barrier's task
            // runs again.
            let results = unconstrained(join_all((0..200).map(|_| barrier.read()))).await;
            assert!(results.iter().all(Result::is_ok));
        };
        tokio::select! {
            () = task => panic!("the barrier's task exited"),
            () = opens => {}
        }
        assert_eq!(consensus.reads.load(Ordering::SeqCst), 2);
    }
}
