//! The connections to the controllers, and the workload's identity, health and registration.

pub mod unverified;
pub mod controllers;
pub mod identity;
pub mod health;
pub mod host_rules;
pub mod registration;

#[cfg(any(test, feature = "testing"))]
pub mod testing;
