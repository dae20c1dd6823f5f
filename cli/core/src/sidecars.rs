//! Envoy and proxyless gRPC applications as members of the mesh.

pub mod agent;
pub mod envoy;
pub mod grpc;
