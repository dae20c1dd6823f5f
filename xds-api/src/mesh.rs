//! The formats, names and limits of Maille's own protocols.

pub mod peering;
pub mod ports;
pub mod port_set;
pub mod application_ports;
pub mod network_policy;
pub mod auth;
pub mod expired_renewal;
pub mod gateway;
pub mod htpasswd;
pub mod issuance;
pub mod join_token;
pub mod jwt;
pub mod load_metrics;
pub mod match_scope;
pub mod other_meshes;
pub mod otlp;
pub mod rate_limit;
pub mod snapshot_file;
pub mod spiffe;
pub mod traffic;
pub(crate) mod convergence;
pub mod enrolment;
