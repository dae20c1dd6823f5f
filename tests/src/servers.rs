//! The servers behind and beside the mesh.

pub mod tls;
pub mod dns;
pub mod backend;
pub mod application;
pub mod replica;
pub mod opaque;
pub mod collector;
pub mod issuer;
pub mod authorizer;
pub mod wire;
