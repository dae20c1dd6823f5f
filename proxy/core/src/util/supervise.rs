//! Task supervision. Spawns all tasks, and stops the process when a vital task exits.

mod readiness;

pub use readiness::{Readiness, ReadinessGuard};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use std::error::Error;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span, debug, error, error_span, warn};

/// The grace period for tasks at shutdown. Their state is on disk or not worth waiting for.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The unexpected exit of a vital task.
#[derive(Debug, thiserror::Error)]
#[error("the vital task `{task}` exited; the proxy cannot continue without it")]
pub struct VitalTaskExited {
    /// The task's name.
    pub task: &'static str,
    /// The task's error, if it returned one.
    pub source: Option<Box<dyn Error + Send + Sync>>,
}

/// The type-erased future of a vital task.
type VitalFuture = Pin<Box<dyn Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send>>;

/// A task spawner. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Tasks {
    vital: TaskTracker,
    stopping: CancellationToken,
    exits: mpsc::UnboundedSender<VitalTaskExited>,
    /// The tracing span of the spawned tasks.
    span: Span,
}

/// A receiver for the unexpected exits of vital tasks.
#[derive(Debug)]
pub struct TaskExits {
    exits: mpsc::UnboundedReceiver<VitalTaskExited>,
}

/// Creates the process's task spawner and the receiver for unexpected exits.
pub fn tasks() -> (Tasks, TaskExits) {
    // Bounded in practice: each vital task sends once, when it exits.
    let (sender, exits) = mpsc::unbounded_channel();
    let tasks = Tasks {
        vital: TaskTracker::new(),
        stopping: CancellationToken::new(),
        exits: sender,
        span: Span::none(),
    };
    (tasks, TaskExits { exits })
}

impl TaskExits {
    /// Waits until a vital task exits unexpectedly.
    pub async fn next(&mut self) -> VitalTaskExited {
        match self.exits.recv().await {
            Some(exit) => exit,
            // Every `Tasks` was dropped, so no task is left that could exit.
            None => std::future::pending().await,
        }
    }
}

impl Tasks {
    /// Returns a spawner whose tasks log the workload's name, for multi-workload processes.
    pub fn for_workload(&self, workload: &str) -> Self {
        Self {
            // An error-level span is enabled at every log level.
            span: error_span!(parent: None, "workload", name = workload),
            ..self.clone()
        }
    }

    /// Spawns a task that must run for the lifetime of the process.
    pub fn spawn_vital(
        &self,
        task: &'static str,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_boxed(task, Box::pin(future.map(Ok)));
    }

    /// Spawns a vital task that is cancelled at shutdown.
    pub fn spawn_vital_until_stopped(
        &self,
        task: &'static str,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_vital(task, until_stopped(self.stopping(), Box::pin(future)));
    }

    /// Spawns a vital task that can return an error.
    pub fn spawn_vital_fallible<E: Error + Send + Sync + 'static>(
        &self,
        task: &'static str,
        future: impl Future<Output = Result<(), E>> + Send + 'static,
    ) {
        self.spawn_boxed(task, Box::pin(future.err_into()));
    }

    /// Takes a boxed future, so that the task code is monomorphized only once.
    fn spawn_boxed(&self, task: &'static str, future: VitalFuture) {
        let guard = ExitGuard {
            task,
            source: None,
            stopping: self.stopping.clone(),
            exits: self.exits.clone(),
        };
        let guarded = async move {
            // Capture the entire guard, so that it is dropped however the task exits.
            let mut guard = guard;
            guard.source = future.await.err();
        };
        self.vital.spawn(guarded.instrument(self.span.clone()));
        debug!(task, "started");
    }

    /// Spawns a short-lived task, such as one connection or query. Shutdown does not wait for it:
    /// work that must finish has to hold the drain open.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(future.instrument(self.span.clone()));
    }

    /// Spawns a short-lived task that is cancelled at shutdown.
    pub fn spawn_until_stopped(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.spawn(until_stopped(self.stopping(), Box::pin(future)));
    }

    /// Returns the token that is cancelled at shutdown. Tasks watch it and return.
    pub fn stopping(&self) -> CancellationToken {
        self.stopping.clone()
    }

    /// Signals shutdown and waits for the vital tasks, with a timeout.
    pub async fn stop(&self) {
        self.stopping.cancel();
        self.vital.close();
        let result = tokio::time::timeout(SHUTDOWN_TIMEOUT, self.vital.wait()).await;
        if result.is_err() {
            let tasks = self.vital.len();
            warn!(
                tasks,
                "tasks did not stop in time; continuing shutdown without them"
            );
        }
    }
}

/// Takes a boxed future, because an `async fn` would reserve space for it twice.
async fn until_stopped(stopping: CancellationToken, future: BoxFuture<'static, ()>) {
    tokio::select! {
        () = stopping.cancelled() => {}
        () = future => {}
    }
}

/// Reports the exit of a vital task, whether it returns or panics.
struct ExitGuard {
    task: &'static str,
    source: Option<Box<dyn Error + Send + Sync>>,
    stopping: CancellationToken,
    exits: mpsc::UnboundedSender<VitalTaskExited>,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        if self.stopping.is_cancelled() {
            return;
        }
        error!(task = self.task, "a vital task exited");
        // The receiver is gone if the process is already exiting.
        let (task, source) = (self.task, self.source.take());
        self.exits.send(VitalTaskExited { task, source }).ok();
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn only_the_exit_of_a_vital_task_is_reported() {
        let (tasks, mut exits) = tasks();
        tasks.spawn(async {});
        tasks.spawn_vital("dns", async {});
        assert_eq!(exits.next().await.task, "dns");
    }

    #[tokio::test]
    async fn a_failed_vital_task_reports_its_error() {
        let (tasks, mut exits) = tasks();
        tasks.spawn_vital_fallible("identity", async { Err(std::io::Error::other("no token")) });
        let ended = exits.next().await;
        assert_eq!(ended.source.unwrap().to_string(), "no token");
    }

    #[tokio::test]
    async fn a_panic_in_a_vital_task_is_reported() {
        let (tasks, mut exits) = tasks();
        tasks.spawn_vital("xds", async { panic!("on purpose") });
        assert_eq!(exits.next().await.task, "xds");
    }

    #[tokio::test]
    async fn an_exit_during_shutdown_is_not_reported() {
        let (tasks, mut exits) = tasks();
        let stopping = tasks.stopping();
        tasks.spawn_vital("admin", async move { stopping.cancelled().await });
        tasks.stop().await;
        assert_eq!(tasks.vital.len(), 0);
        drop(tasks);
        let silence = tokio::time::timeout(Duration::from_millis(1), exits.next());
        assert!(silence.await.is_err());
    }
}
