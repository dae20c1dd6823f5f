//! Snapshot types for outbound listeners, DNS hosts, trust roots and revocations.

use super::route::Backends;
use aws_lc_rs::digest::{SHA256, digest};
use serde::{Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The protocol of a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    /// Detected from the first bytes. A server-first protocol is treated as opaque.
    #[default]
    Detect,
    /// HTTP/1.0 and HTTP/1.1.
    Http1,
    /// Cleartext HTTP/2 (h2c).
    Http2,
    /// HTTP/2, with errors reported as gRPC statuses.
    Grpc,
    /// Opaque bytes, server-first protocols included.
    Tcp,
    /// The application's own TLS, passed through.
    Tls,
    /// HTTP/1 or HTTP/2, detected from the first bytes.
    Http,
}

impl Protocol {
    /// Sets the HTTP version that a port with this protocol requires.
    pub fn convert(self, version: &mut http::Version) {
        match self {
            Self::Http1 if *version == http::Version::HTTP_2 => *version = http::Version::HTTP_11,
            Self::Http2 | Self::Grpc => *version = http::Version::HTTP_2,
            _ => {}
        }
    }

    /// Returns whether the port is always treated as HTTP, regardless of the first bytes.
    pub fn is_http(self) -> bool {
        matches!(self, Self::Http | Self::Http1 | Self::Http2 | Self::Grpc)
    }
}

/// The outbound listener for one port of a service.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Listener {
    /// `out/<ip>:<port>` or `out/<service>.<namespace>:<port>`.
    #[serde(skip)]
    pub name: Arc<str>,
    /// The service's namespace.
    pub namespace: Arc<str>,
    /// The service's name.
    pub service: Arc<str>,
    /// The service's port.
    pub port: u16,
    /// The port's protocol.
    pub protocol: Protocol,
    /// The name of the HTTP route table. `None` if the port is never HTTP.
    pub routes: Option<Arc<str>>,
    /// The backends for non-HTTP traffic. `None` if the port is always HTTP or routed by SNI.
    pub opaque: Option<Arc<Backends>>,
    /// SNI routes for TLS passthrough. If empty, SNI is not inspected.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sni_routes: Vec<SniRoute>,
}

impl Listener {
    /// Returns the index of the SNI route with the most specific name for a server name.
    pub fn sni_route(&self, server_name: &str) -> Option<usize> {
        let routes = self.sni_routes.iter().enumerate();
        let matching = routes.filter_map(|(index, it)| Some((it.specificity(server_name)?, index)));
        matching.max().map(|(_, index)| index)
    }

    /// Returns all backends for opaque traffic, including those of SNI routes.
    pub fn opaque_backends(&self) -> impl Iterator<Item = &Backends> {
        let by_sni = self.sni_routes.iter().map(|route| &route.backends);
        self.opaque.as_deref().into_iter().chain(by_sni)
    }
}

/// A TLS passthrough route, selected by server name (SNI).
#[derive(Debug, Clone, Serialize)]
pub struct SniRoute {
    /// Lowercase server names. A leading `*.` makes a name a suffix wildcard.
    pub names: Vec<Arc<str>>,
    /// The backends for matching connections.
    pub backends: Backends,
}

impl SniRoute {
    /// Ranks the best match: an exact name beats any wildcard, and a longer suffix beats a shorter
    /// one. Returns `None` if no name matches.
    pub fn specificity(&self, server_name: &str) -> Option<usize> {
        let specificity = |name: &Arc<str>| match name.strip_prefix('*') {
            Some(suffix) => (server_name.len() > suffix.len() && server_name.ends_with(suffix))
                .then_some(suffix.len()),
            None => (**name == *server_name).then_some(usize::MAX),
        };
        self.names.iter().filter_map(specificity).max()
    }
}

/// The DNS records of one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Host {
    /// The service's namespace.
    pub namespace: Arc<str>,
    /// The service's name.
    pub service: Arc<str>,
    /// Virtual IPs, IPv4 before IPv6. Empty if the name exists but has no address.
    pub addresses: Vec<IpAddr>,
    /// The TTL of the records.
    pub ttl_seconds: u32,
}

/// The real addresses behind a service, for DNS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceInstances {
    /// In the order of the Service.
    pub ports: Vec<ServicePort>,
    /// Includes those that get no traffic.
    pub instances: Vec<ServiceInstance>,
    /// The TTL of the records.
    pub ttl_seconds: u32,
}

/// A port of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ServicePort {
    /// May be empty.
    pub name: String,
    pub port: u16,
}

/// A host or a pod behind a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceInstance {
    /// A DNS label.
    pub name: String,
    pub addresses: Vec<IpAddr>,
    /// The port that it listens on, for each of the service's on which it is healthy.
    pub healthy_ports: std::collections::BTreeMap<u16, u16>,
}

/// The root certificates of one trust domain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Roots {
    /// The trust domain.
    #[serde(skip)]
    pub trust_domain: Arc<str>,
    /// DER-encoded certificates.
    #[serde(serialize_with = "fingerprints")]
    pub certificates: Vec<Vec<u8>>,
    /// Peers to reject even though their chain is valid.
    #[serde(skip)]
    pub revoked: Arc<Revocations>,
    /// The peered meshes, by trust domain.
    #[serde(skip)]
    pub peered: BTreeMap<Arc<str>, PeeredDomain>,
    /// The other names of the trust domain.
    #[serde(skip)]
    pub names: DomainNames,
}

/// The names that a trust domain has gained by being changed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DomainNames {
    /// An identity is the same under each.
    pub added: Vec<Arc<str>>,
    /// The name in new certificates. `None` means the original one.
    pub current: Option<Arc<str>>,
}

impl Roots {
    /// Returns all names of the trust domain.
    pub fn local_names(&self) -> impl Iterator<Item = &Arc<str>> {
        std::iter::once(&self.trust_domain).chain(&self.names.added)
    }
}

/// The trust in a peered mesh, which applies only to the identities of its trust domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeeredDomain {
    /// DER-encoded root certificates.
    pub certificates: Vec<Vec<u8>>,
    /// The mesh's revocations.
    pub revoked: Arc<Revocations>,
}

pub(super) fn fingerprints<S: Serializer>(
    certificates: &[Vec<u8>],
    out: S,
) -> Result<S::Ok, S::Error> {
    let fingerprint = |der: &Vec<u8>| hex::encode(digest(&SHA256, der));
    out.collect_seq(certificates.iter().map(fingerprint))
}

/// The control plane's deny list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revocations {
    /// SHA-256 fingerprints of leaf certificates.
    pub certificates: BTreeSet<[u8; 32]>,
    /// SPIFFE IDs whose certificates are all revoked.
    pub identities: BTreeSet<Arc<str>>,
}

impl Revocations {
    /// Returns whether the certificate fingerprint or the identity is revoked.
    pub fn contains(&self, certificate: &[u8; 32], identity: &str) -> bool {
        self.identities.contains(identity) || self.certificates.contains(certificate)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_server_name_wins() {
        let servers = |names: &[&str]| SniRoute {
            names: names.iter().map(|name| Arc::from(*name)).collect(),
            backends: Backends::single("a"),
        };
        let exact = servers(&["a.test", "b.test"]);
        let (narrow, wide) = (servers(&["x", "*.a.test"]), servers(&["*.test"]));
        assert!(exact.specificity("a.test") > wide.specificity("a.test"));
        assert!(narrow.specificity("x.y.a.test") > wide.specificity("x.y.a.test"));
        for (route, server_name) in [(&exact, "c.test"), (&narrow, "a.test"), (&wide, "test")] {
            assert_eq!(route.specificity(server_name), None, "{server_name}");
        }
    }
}
