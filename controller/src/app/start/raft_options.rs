//! Raft options that are not exposed in the configuration.

use controller_raft::{OpenLog, Timing};

/// Raft's timing and log implementation. Production uses the default; consensus tests substitute
/// faulty ones to show that the tests can fail.
#[derive(Debug, Clone)]
pub struct RaftOptions {
    /// Raft's timeouts.
    pub timing: Timing,
    /// Opens the log.
    pub open_log: OpenLog,
}

impl Default for RaftOptions {
    fn default() -> Self {
        Self {
            timing: Timing::default(),
            open_log: OpenLog::segments(),
        }
    }
}
