//! Logs, metrics, load reports and traces.

pub(crate) mod access_log;
pub(crate) mod load_reports;
pub(crate) mod logs;
pub(crate) mod metrics;
pub(crate) mod settings;
pub(crate) mod shared_connection;
pub(crate) mod tracing;
