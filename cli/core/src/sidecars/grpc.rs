//! The xDS bootstrap config of proxyless gRPC apps.

pub mod bootstrap;
