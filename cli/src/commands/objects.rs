//! The commands that read and write mesh objects.

pub(super) mod apply;
pub(super) mod delete;
pub(super) mod describe;
pub(super) mod diff;
pub(super) mod explain;
pub(super) mod get;
pub(super) mod rollout;
