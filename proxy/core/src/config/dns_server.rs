//! The optional DNS listener for software outside the mesh.

use super::values::ConfigAddress;
use ipnet::IpNet;
use maille_process::config::FieldReader;
use serde::Serialize;
use std::net::{Ipv4Addr, SocketAddr};

/// Consul's port, so that resolvers need only another zone.
const DEFAULT_PORT: u16 = 8600;

/// A listener that answers other hosts with the real addresses of instances.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DnsServerConfig {
    /// The addresses for UDP and TCP.
    pub listen: Vec<SocketAddr>,
    /// The clients that get answers. Never empty.
    pub networks: Vec<IpNet>,
}

impl DnsServerConfig {
    pub(super) fn read(mut fields: FieldReader) -> Self {
        let listen: Option<Vec<ConfigAddress>> = fields.strings("listen");
        let listen = match listen {
            Some(addresses) => addresses.into_iter().map(|ConfigAddress(it)| it).collect(),
            None => vec![SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), DEFAULT_PORT)],
        };
        if listen.is_empty() || listen.iter().any(|address| address.port() == 0) {
            fields.error(
                "listen",
                "must list addresses, each with a port other than 0",
            );
        }
        let has_networks = fields.has("networks");
        let networks: Option<Vec<IpNet>> = fields.strings("networks");
        if !has_networks || networks.as_ref().is_some_and(Vec::is_empty) {
            fields.error(
                "networks",
                "must list the clients' networks, such as 10.0.0.0/8",
            );
        }
        fields.finish();
        Self {
            listen,
            networks: networks.unwrap_or_default(),
        }
    }
}
