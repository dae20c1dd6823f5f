//! Helpers for tasks, limits, logs and health, which know nothing of the mesh.

pub(crate) mod clock;
pub(crate) mod supervise;
pub(crate) mod connection_limit;
pub(crate) mod telemetry;
pub(crate) mod rate_limit;
pub(crate) mod quota;
pub(crate) mod health;
