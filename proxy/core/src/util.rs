//! Helpers for tasks, files and sockets, which know nothing of the mesh.

pub mod log_throttle;
pub mod supervise;
pub mod drain;
pub mod files;
pub mod validity;
pub mod memory;
pub mod net;
pub mod dns_client;
pub mod handover;
