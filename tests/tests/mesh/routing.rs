//! Routes, load balancing, retries and timeouts.

mod applications;
pub(crate) mod balancing;
pub(crate) mod grpc_routes;
pub(crate) mod filters;
pub(crate) mod faults;
pub(crate) mod l4_routes;
pub(crate) mod cors;
pub(crate) mod outlier_ejection;
pub(crate) mod matches;
pub(crate) mod mirrors;
pub(crate) mod h2c_upgrade;
pub(crate) mod opaque_ports;
pub(crate) mod parent_refs;
pub(crate) mod retry_conditions;
pub(crate) mod retries;
pub(crate) mod services;
pub(crate) mod sessions;
mod failing_replicas;
mod from_linkerd;
mod locality;
mod open_connections;
mod scale_up;
pub(crate) mod timeouts;
pub(crate) mod weights;
