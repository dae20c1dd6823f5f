//! Task supervision. Spawns all tasks, and stops the process when a vital task exits.

mod readiness;

pub use readiness::{Readiness, ReadinessGuard};

use futures_util::{FutureExt, TryFutureExt};
use maille_process::tasks::{ExitCause, TaskError, TaskGroup, VitalFuture, until_stopped};
use std::error::Error;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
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
    pub source: Option<TaskError>,
}

/// A task spawner. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Tasks {
    vital: TaskGroup<VitalTaskExited>,
    /// The tracing span of the spawned tasks.
    span: Span,
}

/// A receiver for the unexpected exits of vital tasks.
pub type TaskExits = maille_process::tasks::TaskExits<VitalTaskExited>;

/// Creates the process's task spawner and the receiver for unexpected exits.
pub fn tasks() -> (Tasks, TaskExits) {
    let exits = TaskExits::default();
    let tasks = Tasks {
        vital: exits.group(),
        span: Span::none(),
    };
    (tasks, exits)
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

    fn spawn_boxed(&self, task: &'static str, future: VitalFuture) {
        let report = move |cause| {
            error!(task, "a vital task exited");
            let source = match cause {
                ExitCause::Returned(result) => result.err(),
                ExitCause::Panicked | ExitCause::Dropped => None,
            };
            Some(VitalTaskExited { task, source })
        };
        self.vital
            .spawn_vital(&Handle::current(), self.span.clone(), future, report);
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
        self.vital.stopping()
    }

    /// Signals shutdown and waits for the vital tasks, with a timeout.
    pub async fn stop(&self) {
        let tasks = self.vital.stop(SHUTDOWN_TIMEOUT).await;
        if tasks > 0 {
            warn!(
                tasks,
                "tasks did not stop in time; continuing shutdown without them"
            );
        }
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
        assert_eq!(tasks.vital.running(), 0);
        drop(tasks);
        let silence = tokio::time::timeout(Duration::from_millis(1), exits.next());
        assert!(silence.await.is_err());
    }
}
