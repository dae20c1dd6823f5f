//! Where tasks are started: each has a name, and a vital one that ends takes the process with it.

mod readiness;

pub use readiness::{Readiness, ReadinessGuard};

use futures_util::{FutureExt, TryFutureExt};
use std::error::Error;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{Instrument, Span, debug, error, error_span, warn};

/// How long tasks may take to end once told to. What they still hold is on disk or not worth waiting for.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// A vital task that ended although nobody had asked it to.
#[derive(Debug, thiserror::Error)]
#[error("the vital task `{task}` exited; the proxy cannot continue without it")]
pub struct VitalTaskExited {
    /// Its name.
    pub task: &'static str,
    /// Why, where it could say.
    pub source: Option<Box<dyn Error + Send + Sync>>,
}

/// The work of a vital task, whichever it is.
type VitalFuture = Pin<Box<dyn Future<Output = Result<(), Box<dyn Error + Send + Sync>>> + Send>>;

/// Starts tasks. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Tasks {
    vital: TaskTracker,
    ordinary: TaskTracker,
    stopping: CancellationToken,
    exits: mpsc::UnboundedSender<VitalTaskExited>,
    /// In which they are started.
    span: Span,
}

/// Tells of vital tasks that ended.
#[derive(Debug)]
pub struct TaskExits {
    exits: mpsc::UnboundedReceiver<VitalTaskExited>,
}

/// A process's tasks, and where their untimely ends are told.
pub fn tasks() -> (Tasks, TaskExits) {
    // Unbounded is bounded here: a vital task sends once, when it ends.
    let (sender, exits) = mpsc::unbounded_channel();
    let tasks = Tasks {
        vital: TaskTracker::new(),
        ordinary: TaskTracker::new(),
        stopping: CancellationToken::new(),
        exits: sender,
        span: Span::none(),
    };
    (tasks, TaskExits { exits })
}

impl TaskExits {
    /// Waits until a vital task ends on its own.
    pub async fn next(&mut self) -> VitalTaskExited {
        match self.exits.recv().await {
            Some(exit) => exit,
            // Every `Tasks` is gone, so no task is left that could end.
            None => std::future::pending().await,
        }
    }
}

impl Tasks {
    /// The same process's, for one of several workloads: what its tasks log carries its name.
    pub fn for_workload(&self, workload: &str) -> Self {
        Self {
            // Whatever the log's level, a line must not lose whose it is.
            span: error_span!("workload", name = workload),
            ..self.clone()
        }
    }

    /// Starts a task that must live as long as the process.
    pub fn spawn_vital(
        &self,
        task: &'static str,
        future: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_boxed(task, Box::pin(future.map(Ok)));
    }

    /// Starts a task that must live as long as the process and can say why it does not.
    pub fn spawn_vital_fallible<E>(
        &self,
        task: &'static str,
        future: impl Future<Output = Result<(), E>> + Send + 'static,
    ) where
        E: Error + Send + Sync + 'static,
    {
        self.spawn_boxed(task, Box::pin(future.err_into()));
    }

    /// Boxed, so that a task's machinery is in the program once and not for each of them.
    fn spawn_boxed(&self, task: &'static str, future: VitalFuture) {
        let guard = ExitGuard {
            task,
            source: None,
            stopping: self.stopping.clone(),
            exits: self.exits.clone(),
        };
        let guarded = async move {
            // All of it moves in, so that it is dropped with the task, whatever way that ends.
            let mut guard = guard;
            guard.source = future.await.err();
        };
        self.vital.spawn(guarded.instrument(self.span.clone()));
        debug!(task, "started");
    }

    /// Starts a task that may end when its work is done: one connection, one question. Nobody waits for it at the end: what
    /// must be finished is held by the drain.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        self.ordinary.spawn(future.instrument(self.span.clone()));
    }

    /// Is cancelled once the tasks are to end. A task watches it and returns.
    pub fn stopping(&self) -> CancellationToken {
        self.stopping.clone()
    }

    /// How many tasks there are now.
    pub fn count(&self) -> usize {
        self.vital.len() + self.ordinary.len()
    }

    /// Tells the tasks to end and waits for the vital ones, within a limit.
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

/// Tells of the end of a vital task, by return or by panic.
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
        // Nobody listens once the process is already ending.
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
        assert_eq!(tasks.count(), 0);
        drop(tasks);
        let silence = tokio::time::timeout(Duration::from_millis(1), exits.next());
        assert!(silence.await.is_err());
    }
}
