//! Helpers that know nothing of the mesh, and that only this crate uses.

pub(crate) mod proto_yaml;
pub(crate) mod suggest;
