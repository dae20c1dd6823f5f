//! Helpers for tasks, files and sockets, which know nothing of the mesh.

pub(crate) mod log_throttle;
pub(crate) mod supervise;
pub(crate) mod drain;
pub(crate) mod files;
pub(crate) mod dns_client;
pub(crate) mod validity;
pub(crate) mod net;
pub mod handover;
