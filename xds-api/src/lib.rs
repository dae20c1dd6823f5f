//! The protocols and types shared by Maille's control plane and data plane.
//!
//! The xDS client and server are pure state machines; the controller and the proxy add TLS and I/O.
//! Only `runtime` and `yaml::read` perform I/O here. A module uses only those listed above it.

pub mod generated;
pub mod runtime;

pub mod duration;
pub mod expired_renewal;
pub mod gateway;
pub mod histogram;
pub mod issuance;
pub mod join_token;
pub mod jwt;
pub mod load_metrics;
pub mod log_filter;
pub mod mesh_version;
pub mod otlp;
pub mod pod_templates;
pub mod rate_limit;
pub mod re2;
pub mod spiffe;
pub mod traffic;
pub mod yaml;

mod convergence;
pub mod node;
pub mod type_url;
pub mod resource;
pub mod server;
pub mod delta;
pub mod services;
pub mod sotw;

#[cfg(feature = "testing")]
pub mod testing;

mod deprecated;

#[doc(hidden)]
#[allow(deprecated, reason = "keeps the released paths")]
pub use deprecated::{conversation, host_names, lapsed, no_proxy, pem, stderr};
pub use generated::{envoy, google, maille, opentelemetry};
