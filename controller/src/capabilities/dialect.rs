//! The ways in which the mesh is told to the kinds of clients that there are.

use xds_api::node::{ENVOY_AGENT, GRPC_AGENTS, NATIVE_AGENT};

use crate::model::MeshMode;

/// A way of saying what the mesh is. Every service is visible to every client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Dialect {
    /// For `maille-proxy`.
    Native,
    /// For Envoy.
    Envoy,
    /// For programs with gRPC's xDS in them.
    Grpc,
}

impl Dialect {
    /// All of them.
    pub(crate) const ALL: [Self; 3] = [Self::Native, Self::Envoy, Self::Grpc];

    /// For people.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Native => "native",
            Self::Envoy => "envoy",
            Self::Grpc => "grpc",
        }
    }

    /// The dialect of a client program, by what it calls itself.
    pub(crate) fn from_agent(agent: &str) -> Option<Self> {
        match agent {
            NATIVE_AGENT => Some(Self::Native),
            ENVOY_AGENT => Some(Self::Envoy),
            other if other.starts_with(GRPC_AGENTS) => Some(Self::Grpc),
            _ => None,
        }
    }

    /// As which its clients register.
    pub(crate) const fn mode(self) -> MeshMode {
        match self {
            Self::Native => MeshMode::Native,
            Self::Envoy => MeshMode::Envoy,
            Self::Grpc => MeshMode::Grpc,
        }
    }

    /// Its clients, for people.
    pub(super) const fn clients(self) -> &'static str {
        match self {
            Self::Native => "sidecars",
            Self::Envoy => "Envoy proxies",
            Self::Grpc => "proxyless gRPC applications",
        }
    }
}
