//! Helpers that know nothing of the mesh.

pub(crate) mod json;
pub(crate) mod proto_yaml;
pub(crate) mod retry;
pub(crate) mod signals;
pub(crate) mod suggest;
pub(crate) mod terminal;
pub(crate) mod binaries;
pub(crate) mod http_client;
