//! Shutdown signals.

use futures_util::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{FailureContext, Outcome};

/// Handlers for signals that are treated alike.
#[derive(Debug)]
pub struct ShutdownSignals(Vec<Signal>);

impl ShutdownSignals {
    /// Installs the handlers. `kinds` must not be empty.
    pub fn new(kinds: &[SignalKind]) -> Outcome<ShutdownSignals> {
        let signals: Result<_, _> = kinds.iter().copied().map(signal).collect();
        signals
            .map(ShutdownSignals)
            .context("cannot install signal handlers")
    }

    /// Waits for any of the signals. Cancel safe.
    pub async fn recv(&mut self) {
        select_all(self.0.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    }
}
