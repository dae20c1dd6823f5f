//! Waiting for what ends the process: a signal, or a vital task.

use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

use super::Failure;
use crate::supervise::Supervisor;

/// The signals that tell the process to stop. They count from when this is made: what is sent to the first process of a container before is lost.
#[derive(Debug)]
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(super) fn listen() -> Result<Self, Failure> {
        Ok(Self {
            terminate: signal(SignalKind::terminate()).map_err(Failure::Signals)?,
            interrupt: signal(SignalKind::interrupt()).map_err(Failure::Signals)?,
        })
    }

    /// Returns once the process is told to stop.
    pub(super) async fn told(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => info!("received SIGTERM; shutting down"),
            _ = self.interrupt.recv() => info!("received SIGINT; shutting down"),
        }
    }

    /// `Ok` when the process was told to stop.
    pub(super) async fn wait(&mut self, supervisor: &mut Supervisor) -> Result<(), Failure> {
        tokio::select! {
            () = self.told() => Ok(()),
            ended = supervisor.vital_task_ended() => Err(Failure::Vital(ended)),
        }
    }
}

/// A second signal while stopping means now.
pub(super) async fn again() {
    match Signals::listen() {
        Ok(mut signals) => signals.told().await,
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    #[tokio::test]
    async fn a_signal_that_came_while_the_process_started_is_heard() {
        let mut signals = Signals::listen().unwrap();
        kill_process(getpid(), Signal::TERM).unwrap();
        signals.wait(&mut Supervisor::new()).await.unwrap();
    }
}
