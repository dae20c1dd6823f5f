//! Cluster membership: founding, joining, replacing, removing and upgrading members.

pub(super) mod bootstrap;
pub(super) mod members;
pub(super) mod static_members;
pub(super) mod replacement;
pub(super) mod decommission;
pub(super) mod feature_level;
pub(super) mod rollback_window;
mod unserved;
