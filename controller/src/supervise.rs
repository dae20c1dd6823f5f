//! Where tasks are started: each has a name, a vital one that ends takes the process with it, stages stop in reverse.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, error, info, warn};

/// How long one stage's tasks may take to end once told to. Longer than any single request that a stage serves; past it
/// the process goes on stopping, since whoever stops it will lose patience before long and kill.
const STAGE_STOP_TIMEOUT: Duration = Duration::from_secs(8);

/// A vital task that ended although nobody had asked it to.
#[derive(Debug, thiserror::Error)]
#[error(
    "the critical task `{stage}/{task}` exited unexpectedly ({reason}); the controller cannot continue without it"
)]
pub struct CriticalTaskExit {
    /// The stage it belonged to.
    pub stage: String,
    /// Its name.
    pub task: String,
    /// `returned` or `panicked`.
    pub reason: &'static str,
}

/// Owns the stages of the process in the order in which they were started.
#[derive(Debug)]
pub struct Supervisor {
    stages: Vec<Stage>,
    exit_tx: mpsc::UnboundedSender<CriticalTaskExit>,
    exit_rx: mpsc::UnboundedReceiver<CriticalTaskExit>,
}

impl Default for Supervisor {
    fn default() -> Self {
        Self::new()
    }
}

impl Supervisor {
    /// A supervisor without stages.
    pub fn new() -> Self {
        // Unbounded is bounded here: a task sends at most once, when it ends.
        let (exit_tx, exit_rx) = mpsc::unbounded_channel();
        Self {
            stages: Vec::new(),
            exit_tx,
            exit_rx,
        }
    }

    /// Opens the next stage. Stages are stopped in the reverse of the order in which they were opened.
    pub fn stage(&mut self, name: &str) -> Stage {
        let stage = Stage {
            name: name.into(),
            stopping: CancellationToken::new(),
            tasks: TaskTracker::new(),
            exit_tx: self.exit_tx.clone(),
        };
        self.stages.push(stage.clone());
        stage
    }

    /// Waits until a vital task ends on its own.
    pub async fn critical_task_exited(&mut self) -> CriticalTaskExit {
        self.exit_rx
            .recv()
            .await
            .expect("the supervisor itself holds a sender")
    }

    /// Stops every stage, the latest first, and waits for each within `STAGE_STOP_LIMIT`.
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
    stopping: CancellationToken,
    tasks: TaskTracker,
    exit_tx: mpsc::UnboundedSender<CriticalTaskExit>,
}

impl Stage {
    /// Is cancelled once the stage is to stop. A task watches it and returns.
    pub fn stopping(&self) -> CancellationToken {
        self.stopping.clone()
    }

    /// Starts a task that must live as long as the stage.
    pub fn spawn_critical(&self, name: &str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_critical_on(&Handle::current(), name, task);
    }

    /// Like `vital`, on another runtime.
    pub fn spawn_critical_on(
        &self,
        runtime: &Handle,
        name: &str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let handle = runtime.spawn(task);
        let (stage, task) = (self.name.to_string(), name.to_owned());
        let (stopping, exit_tx) = (self.stopping.clone(), self.exit_tx.clone());
        self.tasks.spawn(async move {
            let reason = match handle.await {
                Ok(()) => "returned",
                Err(error) if error.is_panic() => "panicked",
                Err(_) => return,
            };
            if !stopping.is_cancelled() {
                error!(stage, task, reason, "a critical task exited unexpectedly");
                // Nobody listens once the process is already stopping.
                exit_tx
                    .send(CriticalTaskExit {
                        stage,
                        task,
                        reason,
                    })
                    .ok();
            }
        });
    }

    /// Starts a task that may end when its work is done: one connection, one stream.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_on(&Handle::current(), name, task);
    }

    /// Like `task`, on another runtime.
    fn spawn_on(
        &self,
        runtime: &Handle,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let stage = self.name.clone();
        // There are tens of thousands of these: each is one task, without another that watches it, and without an async block around it, which
        // would have room for it twice.
        let task = AssertUnwindSafe(task).catch_unwind().map(move |outcome| {
            if outcome.is_err() {
                error!(stage = &*stage, task = name, "panicked");
            }
        });
        self.tasks.spawn_on(task, runtime);
    }

    /// How many tasks the stage has now.
    pub fn len(&self) -> usize {
        self.tasks.len()
    }

    /// Whether the stage has no task.
    pub fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Tells the stage's tasks to end and waits for them within `STAGE_STOP_LIMIT`.
    pub async fn stop(&self) {
        debug!(stage = &*self.name, tasks = self.tasks.len(), "stopping");
        self.stopping.cancel();
        self.tasks.close();
        if tokio::time::timeout(STAGE_STOP_TIMEOUT, self.tasks.wait())
            .await
            .is_err()
        {
            warn!(
                stage = &*self.name,
                tasks = self.tasks.len(),
                "tasks did not stop in time; continuing shutdown without them"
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
    use std::sync::Mutex;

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
            .spawn_critical("serve", async { panic!("on purpose") });
        assert_eq!("panicked", supervisor.critical_task_exited().await.reason);
    }

    #[tokio::test]
    async fn stages_stop_in_reverse_without_reporting_critical_exits() {
        let order = Arc::new(Mutex::new(Vec::new()));
        let mut supervisor = Supervisor::new();
        let mut exit_rx = supervisor.exit_rx;
        supervisor.exit_rx = mpsc::unbounded_channel().1;
        for name in ["first", "second", "third"] {
            let stage = supervisor.stage(name);
            let (stopping, order) = (stage.stopping(), Arc::clone(&order));
            stage.spawn_critical("only", async move {
                stopping.cancelled().await;
                order.lock().unwrap().push(name);
            });
        }
        supervisor.stop().await;
        assert_eq!(vec!["third", "second", "first"], *order.lock().unwrap());
        assert!(exit_rx.recv().await.is_none());
    }
}
