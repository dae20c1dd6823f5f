//! The protocols and types shared by Maille's control plane and data plane.
//!
//! The xDS client and server are pure state machines; the controller and the proxy add TLS and I/O.
//! Only `stderr` and `yaml::read` perform I/O here.

pub mod duration;
pub mod generated;
pub mod host_names;
pub mod issuance;
pub mod join_token;
pub mod lapsed;
pub mod load_metrics;
pub mod log_filter;

mod convergence;
pub mod mesh_version;
pub mod no_proxy;
pub mod pem;
pub mod pod_templates;
pub mod re2;
pub mod spiffe;
pub mod stderr;
pub mod yaml;

pub mod node;
pub mod type_url;

pub mod resource;

pub mod conversation;

pub mod delta;
pub mod services;
pub mod sotw;

#[cfg(feature = "testing")]
pub mod testing;

pub use generated::{envoy, google, maille};
