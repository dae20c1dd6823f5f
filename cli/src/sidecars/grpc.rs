//! The xDS bootstrap config of proxyless gRPC apps.

pub(crate) mod bootstrap;
