//! What the planes of Maille say to each other.
//!
//! Absent: TLS, the mesh, and IO except for `stderr`. The conversation's two halves are pure state machines; controller and proxy add the rest.

pub mod duration;
pub mod generated;
pub mod host_names;
pub mod issuance;
pub mod join_token;
pub mod lapsed;
pub mod load_metrics;

mod liveness;
pub mod mesh_version;
pub mod no_proxy;
pub mod pem;
pub mod spiffe;
pub mod stderr;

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
