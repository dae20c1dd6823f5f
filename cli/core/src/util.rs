//! Helpers that know nothing of the mesh.

pub mod json;
pub mod yaml;
pub mod candidate_index;
pub mod retry;
pub mod signals;
pub mod stream;
pub mod terminal;
pub mod binaries;
pub mod http_client;
