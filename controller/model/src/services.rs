//! The endpoints and addresses of Services.

pub(crate) mod absence;
pub mod endpoint;
pub(crate) mod exposure;
mod host_local;
mod application_ports;
mod hosts;
pub mod instance;
pub(crate) mod labels;
pub mod pod;
pub mod scope;
pub mod selectors;
pub mod slices;
mod stopped_hosts;
pub mod vip;
