//! The phases of the local node's life, which explain why a controller does not serve.

use std::fmt;

/// What the local node is doing. It is displayed as the rest of "this controller is …".
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Phase {
    /// It compares its store with its peers, and replays its log.
    Starting,
    /// Its data directory belongs to no cluster. Holds what it is waiting for.
    Joining(String),
    Running,
    /// Holds the error, which ends the process.
    Failed(String),
    Stopping,
}

impl fmt::Display for Phase {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Starting => out.write_str("starting and loading its stored state"),
            Self::Joining(awaited) => {
                write!(out, "not a cluster member yet; it is waiting for {awaited}")
            }
            Self::Running => out.write_str("running"),
            Self::Failed(error) => write!(out, "unable to participate in the cluster: {error}"),
            Self::Stopping => out.write_str("stopping"),
        }
    }
}
