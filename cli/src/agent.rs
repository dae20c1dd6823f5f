//! The config and status of a `maille-proxy agent`, which serves an Envoy or a proxyless gRPC app.

pub mod account;
pub mod settings;
