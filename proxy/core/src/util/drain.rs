//! Graceful draining. Each in-flight task holds a `DrainGuard`. A drain signals them all and waits
//! until they are dropped.

use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The extra wait for work that started during the drain. A new HTTP/2 connection gets GOAWAY after
/// one second.
const LATE_WORK_TIMEOUT: Duration = Duration::from_secs(2);

/// The process's drain coordinator. Cheap to clone; holding it does not delay a drain.
#[derive(Debug, Clone, Default)]
pub struct Drain {
    started: Arc<watch::Sender<bool>>,
    /// The signal for work that starts during the drain, which may never stop arriving.
    late: Arc<watch::Sender<bool>>,
    /// Cancelled when only late work remains.
    closing: CancellationToken,
    announced: CancellationToken,
    idle_grace: Arc<OnceLock<Duration>>,
}

/// A guard that delays the drain while work is in flight. Cheap to clone; every clone counts.
#[derive(Debug, Clone)]
pub struct DrainGuard {
    started: watch::Receiver<bool>,
}

impl Drain {
    /// Makes an idle HTTP/1 connection wait this long for a last request before it closes.
    pub fn set_idle_grace(&self, grace: Duration) {
        self.idle_grace.get_or_init(|| grace);
    }

    /// Returns that time, if there is one.
    pub fn idle_grace(&self) -> Option<Duration> {
        self.idle_grace.get().copied()
    }

    /// Records that the drain will start once the peers know of it.
    pub fn announce(&self) {
        self.announced.cancel();
    }

    /// Returns whether the drain has been announced.
    pub fn is_announced(&self) -> bool {
        self.announced.is_cancelled()
    }

    /// Signals all guards and waits up to `limit` for them, then briefly for late work. Returns the
    /// number of guards left.
    pub async fn drain(&self, limit: Duration) -> usize {
        self.late.send_replace(true);
        self.started.send_replace(true);
        let done = tokio::time::timeout(limit, self.started.closed()).await;
        let remaining = done.map_or_else(|_| self.started.receiver_count(), |()| 0);
        self.closing.cancel();
        // Late work either reaches zero quickly or never does.
        let late_done = tokio::time::timeout(LATE_WORK_TIMEOUT, self.late.closed()).await;
        remaining + late_done.map_or_else(|_| self.late.receiver_count(), |()| 0)
    }

    /// Creates a guard. One created during a drain is awaited only briefly, at the end.
    pub fn guard(&self) -> DrainGuard {
        let sender = if *self.started.borrow() {
            &self.late
        } else {
            &self.started
        };
        DrainGuard {
            started: sender.subscribe(),
        }
    }

    /// Returns a future that completes when the drain starts.
    pub fn started(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut guard = self.guard();
        async move { guard.signalled().await }
    }

    /// Waits until new work should no longer start, because it would soon be aborted.
    pub async fn closing(&self) {
        self.closing.cancelled().await;
    }
}

impl DrainGuard {
    /// Waits until the drain starts. The holder should then finish its work.
    pub async fn signalled(&mut self) {
        // An error means that the `Drain` was dropped, so the process is exiting.
        self.started.wait_for(|started| *started).await.ok();
    }
}

/// A drain requested through the admin port. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct DrainRequest {
    shutdown: CancellationToken,
    withdrawal: CancellationToken,
    withdrawn: CancellationToken,
}

impl DrainRequest {
    /// Requests a drain followed by exit.
    pub fn request_shutdown(&self) {
        self.shutdown.cancel();
    }

    /// Requests a drain, after which the process keeps serving DNS for remaining applications until
    /// it is stopped. Returns whether the drain has finished.
    pub fn withdraw(&self) -> bool {
        self.withdrawal.cancel();
        self.withdrawn.is_cancelled()
    }

    /// Waits for either request. Returns whether the process should keep running after the drain.
    pub async fn requested(&self) -> bool {
        tokio::select! {
            biased;
            () = self.shutdown_requested() => false,
            () = self.withdrawal.cancelled() => true,
        }
    }

    /// Waits until exit is requested.
    pub async fn shutdown_requested(&self) {
        self.shutdown.cancelled().await;
    }

    /// Marks the drain as finished.
    pub fn complete(&self) {
        self.withdrawn.cancel();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn drain_waits_for_in_flight_work() {
        let drain = Drain::default();
        let mut guard = drain.guard();
        let task = tokio::spawn(async move { guard.signalled().await });
        assert_eq!(drain.drain(Duration::from_secs(5)).await, 0);
        task.await.unwrap();
    }

    #[tokio::test]
    async fn late_work_does_not_prolong_the_drain() {
        let drain = Drain::default();
        let early = drain.guard();
        let (draining, limit) = (drain.clone(), Duration::from_secs(60));
        let task = tokio::spawn(async move { draining.drain(limit).await });
        drain.started().await;
        let _late = drain.guard();
        drop(early);
        assert_eq!(task.await.unwrap(), 1);
    }

    #[tokio::test]
    async fn late_work_may_finish_after_the_timeout() {
        let drain = Drain::default();
        let _stuck = drain.guard();
        let (draining, limit) = (drain.clone(), Duration::from_millis(5));
        let task = tokio::spawn(async move { draining.drain(limit).await });
        drain.started().await;
        let late = drain.guard();
        drain.closing().await;
        tokio::task::yield_now().await;
        assert!(!task.is_finished());
        drop(late);
        assert_eq!(task.await.unwrap(), 1);
    }

    #[tokio::test]
    async fn drain_times_out_and_reports_remaining_work() {
        let drain = Drain::default();
        let guards = [drain.guard(), drain.guard()];
        assert_eq!(drain.drain(Duration::from_millis(5)).await, 2);
        drop(guards);
    }

    #[tokio::test]
    async fn withdrawal_reports_when_the_drain_has_finished() {
        let request = DrainRequest::default();
        assert!(!request.withdraw());
        assert!(request.requested().await, "the process should keep running");
        assert!(!request.withdraw());
        request.complete();
        assert!(request.withdraw());
        request.request_shutdown();
        request.shutdown_requested().await;
        assert!(!request.requested().await, "the process should exit");
    }
}
