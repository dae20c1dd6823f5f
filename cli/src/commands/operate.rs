//! The commands that operate the control plane.

pub(super) mod ca;
pub(super) mod finalize;
pub(super) mod maintenance;
pub(super) mod members;
pub(super) mod peering;
pub(super) mod snapshot;
pub(super) mod status;
pub(super) mod token;
