//! The controller's shared services: its configuration, TLS, the workload CA, registration, JWT
//! keys and traffic statistics. They reach Raft only through the traits of `consensus`.
//!
//! Modules are listed leaves first, and each uses only those above it.

pub mod util;
pub mod config;
pub mod consensus;
pub mod security;
pub mod http_client;
pub mod jwks;
pub mod identity;
pub mod registration;
pub mod traffic;
