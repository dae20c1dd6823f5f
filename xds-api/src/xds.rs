//! The xDS protocol, as pure state machines.

pub mod envoy_admin;
pub mod mesh_version;
pub mod node;
pub mod redirection;
pub mod workload_digest;
pub mod type_url;
pub mod resource;
pub mod server;
pub mod delta;
pub mod services;
pub mod sotw;
