//! The connections to the controllers, and the workload's identity, health and registration.

pub(crate) mod controllers;
pub(crate) mod identity;
pub(crate) mod health;
pub(crate) mod host_rules;
pub(crate) mod registration;

#[cfg(test)]
pub(crate) mod testing;
