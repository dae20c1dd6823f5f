//! Draining: whoever has work under way holds a `Work`; a drain tells all of them and waits until they are gone.

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How long a drain waits at its end for what has begun while it went on. A new HTTP/2 connection is told to leave after a second.
const LATE_WORK_TIMEOUT: Duration = Duration::from_secs(2);

/// The drain of a process, and where work begins. Cheap to clone; nobody waits for who holds it.
#[derive(Debug, Clone, Default)]
pub struct Drain {
    started: Arc<watch::Sender<bool>>,
    /// Of work that begins during the drain: there may always be more of it.
    late: Arc<watch::Sender<bool>>,
    /// Cancelled when only that is left.
    closing: CancellationToken,
}

/// Held while work is under way. Cheap to clone; every clone counts.
#[derive(Debug, Clone)]
pub struct DrainGuard {
    started: watch::Receiver<bool>,
}

impl Drain {
    /// Tells everyone, and waits until all work is done or the limit is over, then a moment for what has begun meanwhile. Answers how many pieces were left.
    pub async fn drain(&self, limit: Duration) -> usize {
        self.late.send_replace(true);
        self.started.send_replace(true);
        let done = tokio::time::timeout(limit, self.started.closed()).await;
        let remaining = done.map_or_else(|_| self.started.receiver_count(), |()| 0);
        self.closing.cancel();
        // A moment without any is soon there, or never.
        let late_done = tokio::time::timeout(LATE_WORK_TIMEOUT, self.late.closed()).await;
        remaining + late_done.map_or_else(|_| self.late.receiver_count(), |()| 0)
    }

    /// Begins a piece of work. What begins while a drain goes on is waited for at its end, and not for long.
    pub fn guard(&self) -> DrainGuard {
        let sender = match *self.started.borrow() {
            true => &self.late,
            false => &self.started,
        };
        DrainGuard {
            started: sender.subscribe(),
        }
    }

    /// Ends when the drain begins.
    pub fn started(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut guard = self.guard();
        async move { guard.signalled().await }
    }

    /// Ends when nothing more should begin: it would soon be cut off.
    pub async fn closing(&self) {
        self.closing.cancelled().await;
    }
}

impl DrainGuard {
    /// Waits until the drain begins: finish what is under way.
    pub async fn signalled(&mut self) {
        // An error means that the `Drain` is gone, and with it the process.
        self.started.wait_for(|started| *started).await.ok();
    }
}

/// A drain that somebody asks for at the administration's port. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct DrainRequest {
    shutdown: CancellationToken,
    withdrawal: CancellationToken,
    withdrawn: CancellationToken,
}

impl DrainRequest {
    /// Asks for a drain and the end.
    pub fn request_shutdown(&self) {
        self.shutdown.cancel();
    }

    /// Asks for a drain after which the process stays until it is told to end: whoever is still there needs its DNS. Answers whether the drain is over.
    pub fn withdraw(&self) -> bool {
        self.withdrawal.cancel();
        self.withdrawn.is_cancelled()
    }

    /// Waits until either is asked for. Answers whether the process is to stay.
    pub async fn requested(&self) -> bool {
        tokio::select! {
            biased;
            () = self.shutdown_requested() => false,
            () = self.withdrawal.cancelled() => true,
        }
    }

    /// Waits until the end is asked for.
    pub async fn shutdown_requested(&self) {
        self.shutdown.cancelled().await;
    }

    /// Says that the drain is over.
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
        assert!(request.requested().await, "it stays");
        assert!(!request.withdraw());
        request.complete();
        assert!(request.withdraw());
        request.request_shutdown();
        request.shutdown_requested().await;
        assert!(!request.requested().await, "it ends");
    }
}
