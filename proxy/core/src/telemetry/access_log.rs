//! The access log: one line on stdout for each inbound request or opaque connection.
//! `docs/reference/access-log.md` lists the fields. The control plane configures Envoy with the
//! same ones.
//!
//! Request tasks enqueue finished lines without blocking. One thread, started at the first line,
//! writes them in batches. A slow stdout reader therefore causes dropped lines, which are counted,
//! and never delays a request.

mod line;
mod shared_output;
mod writer;

pub use writer::AccessLog;
