//! Logs, metrics, traces and traffic statistics, which all derive from one record of each request.

pub mod metrics;
pub mod trace;
pub mod record;
mod redact;
pub mod access_log;
pub mod traffic;
pub mod recorder;
