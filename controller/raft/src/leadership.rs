//! Leadership: gaining it, confirming it, giving it up, and the leader's periodic duties.

pub(super) mod fast_failover;
pub(super) mod check_quorum;
pub(super) mod clock;
pub(super) mod maintenance;
pub(super) mod losses;
pub(super) mod progress;
mod disk_pressure;
pub(super) mod transfer;
