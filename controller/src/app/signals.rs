//! Waits for a stop signal or for the exit of a vital task.

use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::info;

use super::AppError;
use controller_core::util::supervise::Supervisor;

/// The handlers of SIGTERM and SIGINT. A signal sent to a container's PID 1 before they are
/// installed is lost.
#[derive(Debug)]
pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    pub(super) fn listen() -> Result<Self, AppError> {
        Ok(Self {
            terminate: signal(SignalKind::terminate()).map_err(AppError::Signals)?,
            interrupt: signal(SignalKind::interrupt()).map_err(AppError::Signals)?,
        })
    }

    /// Waits for a stop signal.
    pub(super) async fn recv(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => info!("received SIGTERM; shutting down"),
            _ = self.interrupt.recv() => info!("received SIGINT; shutting down"),
        }
    }

    /// Returns `Ok` on a stop signal, and an error if a vital task exits.
    pub(super) async fn wait(&mut self, supervisor: &mut Supervisor) -> Result<(), AppError> {
        tokio::select! {
            () = self.recv() => Ok(()),
            task = supervisor.critical_task_exited() => Err(AppError::Vital(task)),
        }
    }
}

/// Waits for a second signal, which forces an immediate exit.
pub(super) async fn second_signal() {
    match Signals::listen() {
        Ok(mut signals) => signals.recv().await,
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use rustix::process::{Signal, getpid, kill_process};

    use super::*;

    #[tokio::test]
    async fn signal_during_startup_is_not_lost() {
        let mut signals = Signals::listen().unwrap();
        kill_process(getpid(), Signal::TERM).unwrap();
        signals.wait(&mut Supervisor::new()).await.unwrap();
    }
}
