//! The commands that show traffic.

pub(super) mod authz;
pub(super) mod edges;
pub(super) mod routes;
pub(super) mod stat;
pub(super) mod tap;
pub(super) mod top;
