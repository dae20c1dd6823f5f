//! Envoy and proxyless gRPC applications as members of the mesh.

pub(crate) mod agent;
pub(crate) mod envoy;
pub(crate) mod grpc;
