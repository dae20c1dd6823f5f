//! The parts that every role of the proxy shares: tasks and sockets, the configuration file, and
//! telemetry.
//!
//! Modules are listed leaves first, here and in each folder that only groups modules. A module uses
//! only those above it.

pub mod util;
pub mod config;
pub mod telemetry;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
