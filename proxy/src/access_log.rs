//! The access log: one line on standard output for each request and each opaque connection that came in. `docs/reference/access-log.md` has the
//! fields; an Envoy's lines are made of the same ones by the control plane.
//!
//! Whoever serves a request puts its finished line into a queue and goes on. One thread, which there is from the first line on, writes what has
//! gathered. So a slow reader of standard output costs lines, which are counted, and never a request's time.

mod entry;
mod line;
mod writer;

pub use entry::{AccessLogEntry, ConnectionInfo};
pub use writer::AccessLog;
