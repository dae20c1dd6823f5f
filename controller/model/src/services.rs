//! The endpoints and addresses of Services.

pub mod endpoint;
pub(crate) mod exposure;
mod host_local;
pub mod instance;
pub mod pod;
pub mod slices;
pub mod vip;
