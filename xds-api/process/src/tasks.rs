//! Task supervision: groups of tasks that stop together, and reports of the vital tasks that exit
//! before their group stops. Each program logs these events itself, so that its log filters apply.

use std::error::Error;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span};

/// The error of a task.
pub type TaskError = Box<dyn Error + Send + Sync>;

/// The future of a vital task. It is boxed, so that tokio's task code is compiled only once.
pub type VitalFuture = BoxFuture<'static, Result<(), TaskError>>;

/// The way in which a vital task exited.
#[derive(Debug)]
pub enum ExitCause {
    /// Its future completed.
    Returned(Result<(), TaskError>),
    /// Its future panicked.
    Panicked,
    /// Its runtime shut down.
    Dropped,
}

/// The receiver of the exits of vital tasks, which the program describes as `E`.
#[derive(Debug)]
pub struct TaskExits<E> {
    sender: mpsc::UnboundedSender<E>,
    receiver: mpsc::UnboundedReceiver<E>,
}

impl<E> Default for TaskExits<E> {
    fn default() -> Self {
        // The channel is bounded in practice, because each vital task sends at most once.
        let (sender, receiver) = mpsc::unbounded_channel();
        Self { sender, receiver }
    }
}

impl<E> TaskExits<E> {
    /// Creates a group whose vital tasks report to this receiver.
    pub fn group(&self) -> TaskGroup<E> {
        TaskGroup {
            tasks: TaskTracker::new(),
            stopping: CancellationToken::new(),
            exits: self.sender.clone(),
        }
    }

    /// Waits until a vital task exits unexpectedly.
    pub async fn next(&mut self) -> E {
        self.receiver.recv().await.expect("`self` holds a sender")
    }
}

/// Tasks that are stopped together. Cheap to clone.
#[derive(Debug)]
pub struct TaskGroup<E> {
    tasks: TaskTracker,
    stopping: CancellationToken,
    exits: mpsc::UnboundedSender<E>,
}

impl<E> Clone for TaskGroup<E> {
    fn clone(&self) -> Self {
        Self {
            tasks: self.tasks.clone(),
            stopping: self.stopping.clone(),
            exits: self.exits.clone(),
        }
    }
}

impl<E: Send + 'static> TaskGroup<E> {
    /// Returns the token that is cancelled when the group stops. Tasks should then return.
    pub fn stopping(&self) -> CancellationToken {
        self.stopping.clone()
    }

    /// Returns the number of tasks that have not exited.
    pub fn running(&self) -> usize {
        self.tasks.len()
    }

    /// Spawns a task that may finish at any time.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task);
    }

    /// Spawns a task, inside `span`, that must run until the group stops. If it exits earlier,
    /// `report` describes the exit for [`TaskExits::next`], or returns `None` to ignore it.
    pub fn spawn_vital(
        &self,
        runtime: &Handle,
        span: Span,
        task: VitalFuture,
        report: impl FnOnce(ExitCause) -> Option<E> + Send + 'static,
    ) {
        let mut guard = ExitGuard {
            group: self.clone(),
            report: Some(Box::new(report)),
        };
        let guarded = async move {
            let outcome = AssertUnwindSafe(task).catch_unwind().await;
            guard.report(outcome.map_or(ExitCause::Panicked, ExitCause::Returned));
        };
        self.tasks.spawn_on(guarded.instrument(span), runtime);
    }

    /// Cancels the token, and waits up to `timeout`. Returns the number of tasks that still run.
    pub async fn stop(&self, timeout: Duration) -> usize {
        self.stopping.cancel();
        self.tasks.close();
        tokio::time::timeout(timeout, self.tasks.wait()).await.ok();
        self.running()
    }
}

/// Runs `task` until it returns or `stopping` is cancelled. The task is boxed, because an
/// `async fn` would reserve space for it twice.
pub async fn until_stopped(stopping: CancellationToken, task: BoxFuture<'static, ()>) {
    tokio::select! {
        () = stopping.cancelled() => {}
        () = task => {}
    }
}

/// Reports the exit of a vital task once, even if its future is dropped.
struct ExitGuard<E> {
    group: TaskGroup<E>,
    report: Option<Box<dyn FnOnce(ExitCause) -> Option<E> + Send>>,
}

impl<E> ExitGuard<E> {
    fn report(&mut self, cause: ExitCause) {
        if let Some(report) = self.report.take()
            && !self.group.stopping.is_cancelled()
            && let Some(exit) = report(cause)
        {
            // The receiver is gone if the process is already exiting.
            self.group.exits.send(exit).ok();
        }
    }
}

impl<E> Drop for ExitGuard<E> {
    fn drop(&mut self) {
        self.report(ExitCause::Dropped);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::future::pending;

    #[test]
    fn a_task_that_its_runtime_drops_is_reported() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let mut exits = TaskExits::default();
        exits
            .group()
            .spawn_vital(runtime.handle(), Span::none(), pending().boxed(), Some);
        drop(runtime);
        assert!(matches!(
            exits.next().now_or_never(),
            Some(ExitCause::Dropped)
        ));
    }

    #[tokio::test]
    async fn stopping_counts_the_tasks_that_outlast_the_timeout() {
        let group = TaskExits::<()>::default().group();
        group.spawn(pending());
        assert_eq!(group.stop(Duration::from_millis(1)).await, 1);
    }
}
