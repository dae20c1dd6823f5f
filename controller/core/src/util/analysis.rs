//! The pool for analysis: warnings, statuses, checks and predictions.
//!
//! Their cost depends on users' objects. So they never run on Tokio's workers, which serve
//! injection, probes, certificates and xDS, and they occupy a fixed number of threads. A caller
//! that gives up leaves the queue. Work that has started runs to its end, and keeps its thread.

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

/// The pool is static because it protects the processors of the process.
static POOL: BlockingPool = BlockingPool::new(2);
/// Keeps one thread for the requests that users wait for.
static BACKGROUND: Semaphore = Semaphore::const_new(1);

/// The reason why an analysis has no result.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AnalysisError {
    #[error("the controller ran out of time")]
    TimedOut,
    #[error("the analysis failed, and the controller's log has the cause")]
    Failed,
}

impl AnalysisError {
    /// Returns the warning for a write that succeeds without its advice.
    pub fn warning(&self) -> String {
        format!("Maille may have omitted warnings about this change: {self}; run `maille check`")
    }
}

impl From<AnalysisError> for Status {
    fn from(error: AnalysisError) -> Self {
        match error {
            AnalysisError::TimedOut => Status::deadline_exceeded(error.to_string()),
            AnalysisError::Failed => Status::internal(error.to_string()),
        }
    }
}

/// A limited number of blocking threads, with a queue in the order of arrival.
#[derive(Debug)]
pub struct BlockingPool {
    threads: Semaphore,
}

impl BlockingPool {
    pub const fn new(threads: usize) -> Self {
        Self {
            threads: Semaphore::const_new(threads),
        }
    }

    /// Runs `work` once a thread is free. Fails if it panics.
    pub async fn run<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, AnalysisError> {
        let permit = self.threads.acquire().await;
        let running = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        running.await.map_err(|_| AnalysisError::Failed)
    }
}

/// Runs an analysis for a request. Its deadline is that of the request.
pub async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, AnalysisError> {
    POOL.run(work).await
}

/// Runs an analysis that no request waits for.
pub async fn run_in_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, AnalysisError> {
    let permit = BACKGROUND.acquire().await;
    run(move || {
        let _permit = permit;
        work()
    })
    .await
}

/// Runs work that borrows from its task, and so cannot move to the pool. If it `is_long`, the
/// thread first hands its other tasks and the polling of sockets to another, so no client waits.
pub fn run_in_place<T>(is_long: bool, work: impl FnOnce() -> T) -> T {
    if is_long && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Waits for advice, which must not delay its write beyond `deadline`.
pub async fn until<T>(
    deadline: Instant,
    advice: impl Future<Output = Result<T, AnalysisError>>,
) -> Result<T, AnalysisError> {
    let finished = timeout_at(deadline, advice).await;
    finished.unwrap_or(Err(AnalysisError::TimedOut))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn abandoned_work_keeps_its_thread_and_queued_work_is_dropped() {
        static POOL: BlockingPool = BlockingPool::new(1);
        let soon = || Instant::now() + Duration::from_millis(50);
        let (release, released) = mpsc::channel::<()>();
        let slow = until(soon(), POOL.run(move || released.recv())).await;
        assert_eq!(slow, Err(AnalysisError::TimedOut));

        let (report, reports) = mpsc::channel();
        let queued = until(soon(), POOL.run(move || report.send(()))).await;
        assert_eq!(queued, Err(AnalysisError::TimedOut));

        drop(release);
        assert_eq!(POOL.run(|| 1).await, Ok(1));
        assert_eq!(reports.recv(), Err(mpsc::RecvError));
    }
}
