//! The scaffolding of a long-running process, which the controller and the proxy share. It knows
//! nothing of the mesh.

pub mod config;
pub mod logging;
pub mod tasks;
