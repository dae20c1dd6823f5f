//! The xDS dialects, one for each kind of client.

use xds_api::node::{ENVOY_AGENT, GRPC_AGENTS, NATIVE_AGENT};

use controller_model::MeshMode;

/// A translation of the mesh for one kind of client. Every service is visible to every client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Dialect {
    /// For `maille-proxy`.
    Native,
    /// For Envoy.
    Envoy,
    /// For proxyless gRPC apps.
    Grpc,
}

impl Dialect {
    pub const ALL: [Self; 3] = [Self::Native, Self::Envoy, Self::Grpc];

    /// Returns the display name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Envoy => "envoy",
            Self::Grpc => "grpc",
        }
    }

    /// Returns the dialect of a client's user agent.
    pub fn from_agent(agent: &str) -> Option<Self> {
        match agent {
            NATIVE_AGENT => Some(Self::Native),
            ENVOY_AGENT => Some(Self::Envoy),
            other if other.starts_with(GRPC_AGENTS) => Some(Self::Grpc),
            _ => None,
        }
    }

    /// Returns the mode with which its clients register.
    pub const fn mode(self) -> MeshMode {
        match self {
            Self::Native => MeshMode::Native,
            Self::Envoy => MeshMode::Envoy,
            Self::Grpc => MeshMode::Grpc,
        }
    }

    /// Returns the display name of its clients.
    pub(super) const fn clients(self) -> &'static str {
        match self {
            Self::Native => "sidecars",
            Self::Envoy => "Envoy proxies",
            Self::Grpc => "proxyless gRPC applications",
        }
    }
}
