//! Workload registration: reports the workload's addresses and health to the control plane, renews
//! the lease, and withdraws before a drain.

mod instance;
mod lease;
mod advertise;
#[cfg(test)]
mod tests;

pub use advertise::detect_address;
pub(crate) use instance::build_instance;
pub use lease::{Registration, RegistrationSettings, RegistrationState, start};
