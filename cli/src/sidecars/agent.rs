//! The config and status of a `maille-proxy agent`, which serves an Envoy or a proxyless gRPC app.

pub(crate) mod account;
pub(crate) mod settings;
