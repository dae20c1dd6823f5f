//! Logs, metrics, traces and traffic statistics, which all derive from one record of each request.

pub(crate) mod logging;
pub(crate) mod metrics;
pub(crate) mod trace;
pub(crate) mod record;
pub(crate) mod access_log;
pub(crate) mod traffic;
pub(crate) mod recorder;
