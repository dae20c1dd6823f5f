//! Tells the control plane where the workload is and how it does, keeps that alive, and takes it back before a drain.

mod instance;
mod lease;
mod advertise;
#[cfg(test)]
mod tests;

pub use instance::build_instance;
pub use lease::{Registration, RegistrationSettings, RegistrationState, start};
