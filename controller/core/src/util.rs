//! Helpers for tasks, limits, logs and health, which know nothing of the mesh.

pub mod clock;
pub mod supervise;
pub mod connection_limit;
pub mod telemetry;
pub mod prune;
pub mod rate_limit;
pub mod quota;
pub mod health;
pub mod backlog;
pub mod analysis;
pub mod status_size;
