//! Load reporting (LRS): clients' request counts, kept for a few minutes in this controller's
//! memory.
//!
//! `report` parses a message and `table` stores it, both without IO. `service` authenticates
//! clients and `stream` receives from one, and `flows` adds it to the traffic statistics. Load
//! reports never affect the config sent to clients.

mod report;
mod flows;
mod service;
mod stream;
mod table;

#[cfg(test)]
mod tests;

pub use service::LoadReportService;

use std::time::Duration;

/// How long reports are retained, which is also the largest query window.
const RETENTION: Duration = Duration::from_secs(300);
/// The smallest query window: a few reports at the usual interval.
const MIN_WINDOW: Duration = Duration::from_secs(10);
const DEFAULT_WINDOW: Duration = Duration::from_secs(60);
