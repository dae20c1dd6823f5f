//! The config of a `maille-proxy agent`, which serves an Envoy or a proxyless gRPC app.

pub mod settings;
