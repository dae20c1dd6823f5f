//! Service registration for hosts. A sidecar registers its workload and renews a lease on it.
//! `expiry` decides what becomes of the instance when the lease expires.
//!
//! Only registrations, updates and removals are written to the Raft log. Leases are kept in the
//! leader's memory.

mod addresses;
mod expiry;
mod leases;
mod renewals;
mod service;
mod table;
mod wire;

pub use leases::Leases;
pub use service::RegistrationService;

use std::time::Duration;

/// How long a registration lasts without renewal. Clients renew after a third of this.
pub(crate) const LEASE_TTL: Duration = Duration::from_secs(15);

#[cfg(test)]
mod tests;
