//! The ways from a client to the replicas. Each has its own ports on every host.

use std::net::{Ipv4Addr, SocketAddr};

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Contender {
    Direct,
    Maille,
    Envoy,
    EnvoyOutliers,
    Haproxy,
    HaproxyOutliers,
}

impl Contender {
    /// The table's columns, in the order of the variants.
    pub(crate) const ALL: [Self; 6] = [
        Self::Direct,
        Self::Maille,
        Self::Envoy,
        Self::EnvoyOutliers,
        Self::Haproxy,
        Self::HaproxyOutliers,
    ];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Direct => "Direct",
            Self::Maille => "Maille",
            Self::Envoy => "Envoy",
            Self::EnvoyOutliers => "Envoy, outliers",
            Self::Haproxy => "HAProxy",
            Self::HaproxyOutliers => "HAProxy, outliers",
        }
    }

    /// Returns the port of its sidecars, on clients and on servers.
    pub(crate) fn proxy_port(self) -> u16 {
        8000 + self as u16
    }

    /// Returns the address of a client's sidecar.
    pub(crate) fn entry(self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.proxy_port()).into()
    }

    /// Returns the address on which a replica listens. Only a direct one is open to the network.
    pub(crate) fn application(self) -> SocketAddr {
        let ip = if self == Self::Direct {
            Ipv4Addr::UNSPECIFIED
        } else {
            Ipv4Addr::LOCALHOST
        };
        (ip, 9000 + self as u16).into()
    }
}
