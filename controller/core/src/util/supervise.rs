//! Task supervision. Every task has a name, the exit of a critical task stops the process, and
//! stages shut down in reverse order.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use maille_process::tasks::{ExitCause, TaskExits, TaskGroup, VitalFuture, until_stopped};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tracing::{Span, debug, error, info, warn};

/// Shutdown timeout for one stage, longer than any single request. After it shutdown continues,
/// because the process would soon be killed anyway.
const STAGE_STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// The unexpected exit of a critical task.
#[derive(Debug, thiserror::Error)]
#[error(
    "the critical task `{stage}/{task}` exited unexpectedly ({reason}); the controller cannot continue without it"
)]
pub struct CriticalTaskExit {
    /// The task's stage.
    pub stage: String,
    /// The task's name.
    pub task: String,
    /// `returned` or `panicked`.
    pub reason: &'static str,
}

/// Owns the process's stages, in start order.
#[derive(Debug, Default)]
pub struct Supervisor {
    stages: Vec<Stage>,
    exits: TaskExits<CriticalTaskExit>,
}

impl Supervisor {
    /// Creates a supervisor with no stages.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates the next stage. Stages stop in reverse order of creation.
    pub fn stage(&mut self, name: &str) -> Stage {
        let stage = Stage {
            name: name.into(),
            tasks: self.exits.group(),
        };
        self.stages.push(stage.clone());
        stage
    }

    /// Waits until a critical task exits unexpectedly.
    pub async fn critical_task_exited(&mut self) -> CriticalTaskExit {
        self.exits.next().await
    }

    /// Stops all stages in reverse order, waiting up to `STAGE_STOP_TIMEOUT` for each.
    pub async fn stop(self) {
        for stage in self.stages.into_iter().rev() {
            stage.stop().await;
        }
    }
}

/// Tasks that are stopped together. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Stage {
    name: Arc<str>,
    tasks: TaskGroup<CriticalTaskExit>,
}

impl Stage {
    /// Returns a token that is cancelled when the stage stops. Tasks should then return.
    pub fn stopping(&self) -> CancellationToken {
        self.tasks.stopping()
    }

    /// Spawns a task that must run for as long as the stage does.
    pub fn spawn_critical(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_critical_on(&Handle::current(), name, task);
    }

    /// Like `spawn_critical`, but drops the task when the stage stops. For a loop that needs no
    /// cleanup.
    pub fn spawn_until_stopped(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_critical(name, until_stopped(self.stopping(), task.boxed()));
    }

    /// Like `spawn_critical`, on another runtime.
    pub fn spawn_critical_on(
        &self,
        runtime: &Handle,
        name: &str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.spawn_vital(runtime, name, task.map(Ok).boxed());
    }

    fn spawn_vital(&self, runtime: &Handle, name: &str, future: VitalFuture) {
        let stage = self.name.to_string();
        let task = name.to_owned();
        let report = move |cause| {
            let reason = match cause {
                ExitCause::Returned(_) => "returned",
                ExitCause::Panicked => "panicked",
                ExitCause::Dropped => return None,
            };
            error!(stage, task, reason, "a critical task exited unexpectedly");
            Some(CriticalTaskExit {
                stage,
                task,
                reason,
            })
        };
        self.tasks
            .spawn_vital(runtime, Span::none(), future, report);
    }

    /// Spawns a task that may finish, such as one for a connection or a stream.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, task.boxed());
    }

    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let stage = self.name.clone();
        let task = AssertUnwindSafe(task).catch_unwind().map(move |outcome| {
            if outcome.is_err() {
                error!(stage = &*stage, task = name, "panicked");
            }
        });
        self.tasks.spawn(task);
    }

    /// Cancels the stage and waits up to `STAGE_STOP_TIMEOUT` for its tasks.
    pub async fn stop(&self) {
        debug!(
            stage = &*self.name,
            tasks = self.tasks.running(),
            "stopping"
        );
        let tasks = self.tasks.stop(STAGE_STOP_TIMEOUT).await;
        if tasks > 0 {
            warn!(
                stage = &*self.name,
                tasks, "tasks did not stop in time; continuing shutdown without them"
            );
        } else {
            info!(stage = &*self.name, "stopped");
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use parking_lot::Mutex;

    #[tokio::test]
    async fn critical_task_exit_is_reported_but_ordinary_exit_is_not() {
        let mut supervisor = Supervisor::new();
        let stage = supervisor.stage("raft");
        stage.spawn("connection", async {});
        stage.spawn_critical("tick", async {});
        let exit = supervisor.critical_task_exited().await;
        assert_eq!(
            ("raft", "tick", "returned"),
            (exit.stage.as_str(), exit.task.as_str(), exit.reason)
        );
    }

    #[tokio::test]
    async fn critical_task_panic_is_reported() {
        let mut supervisor = Supervisor::new();
        supervisor
            .stage("xds")
            .spawn_critical("serve", async { panic!("intentional panic") });
        assert_eq!("panicked", supervisor.critical_task_exited().await.reason);
    }

    #[tokio::test]
    async fn stages_stop_in_reverse_without_reporting_critical_exits() {
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut supervisor = Supervisor::new();
        for name in ["first", "second", "third"] {
            let stage = supervisor.stage(name);
            let (stopping, order) = (stage.stopping(), Arc::clone(&order));
            stage.spawn_critical("only", async move {
                stopping.cancelled().await;
                order.lock().push(name);
            });
        }
        let mut exits = std::mem::take(&mut supervisor.exits);
        supervisor.stop().await;
        assert_eq!(vec!["third", "second", "first"], *order.lock());
        assert!(exits.next().now_or_never().is_none());
    }
}
