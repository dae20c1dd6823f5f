//! The egress policy: the external hosts and networks that a workload may reach, and how.

use ipnet::IpNet;
use serde::Serialize;
use std::net::SocketAddr;
use std::sync::Arc;

/// The suffix of an `ExternalService`'s name where it takes the place of a Service's.
pub const EXTERNAL_SUFFIX: &str = ".external";
/// The length limits of a DNS name and of one label (RFC 1035 §2.3.4).
const MAX_HOST_LEN: usize = 253;
const MAX_LABEL_LEN: usize = 63;

/// The action for a destination that is neither in the mesh nor listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum EgressMode {
    /// The traffic is passed through.
    Allow,
    /// The traffic is passed through, and its records are marked.
    Audit,
    /// The traffic is rejected.
    Deny,
}

/// How the proxy learns which host the application wants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum HostSource {
    /// From the authority of each HTTP request.
    Authority,
    /// From the SNI of the application's own TLS.
    Sni,
    /// From the exact host that resolves to the connection's destination.
    Address,
}

/// Lower-case host names. A leading `*.` matches all subdomains.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct HostPatterns(pub Vec<Arc<str>>);

impl HostPatterns {
    /// Ranks the best match: an exact name beats any wildcard, and a longer suffix beats a shorter
    /// one. `host` must be normalized.
    pub fn specificity(&self, host: &str) -> Option<usize> {
        let specificity = |pattern: &Arc<str>| match pattern.strip_prefix('*') {
            Some(suffix) => host.ends_with(suffix).then_some(suffix.len()),
            None => (**pattern == *host).then_some(usize::MAX),
        };
        self.0.iter().filter_map(specificity).max()
    }

    /// Returns the requested host if it matches. A route may also send the traffic for another host
    /// to these, which goes to the first exact one.
    pub fn select(&self, requested: Option<Arc<str>>) -> Option<Arc<str>> {
        let listed = requested.filter(|host| self.specificity(host).is_some());
        listed.or_else(|| self.exact().next().cloned())
    }

    /// Returns the names that are not wildcards.
    pub fn exact(&self) -> impl Iterator<Item = &Arc<str>> {
        self.0.iter().filter(|pattern| !pattern.starts_with('*'))
    }
}

/// Returns a client's claim as a lower-case DNS name without a final dot. Returns `None` for an IP
/// address and for anything else that is not such a name.
pub fn normalize_host(text: &str) -> Option<Arc<str>> {
    let host = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
        (1..=MAX_LABEL_LEN).contains(&label.len()) && label.bytes().all(is_allowed)
    };
    let is_address = host.bytes().all(|it| it.is_ascii_digit() || it == b'.');
    let is_name = host.len() <= MAX_HOST_LEN && !is_address && host.split('.').all(is_label);
    is_name.then(|| host.to_ascii_lowercase().into())
}

/// One port of an external service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ExternalPort {
    /// The listener that serves `hosts`.
    pub listener: Arc<str>,
    /// The port that applications connect to.
    pub port: u16,
    /// What `hosts` is matched against.
    pub host_source: HostSource,
    /// The hosts, which the proxy resolves itself.
    pub hosts: HostPatterns,
    /// The networks to which connections are passed through.
    pub networks: Vec<IpNet>,
}

/// The egress policy of a workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct EgressPolicy {
    /// The action for unlisted destinations.
    pub mode: EgressMode,
    /// The listed destinations.
    pub ports: Vec<ExternalPort>,
}

impl EgressPolicy {
    /// Returns the entries that list hosts.
    pub fn with_hosts(&self) -> impl Iterator<Item = &ExternalPort> {
        self.ports.iter().filter(|entry| !entry.hosts.0.is_empty())
    }

    /// Returns whether any host is listed for a port.
    pub fn has_port(&self, port: u16) -> bool {
        self.with_hosts().any(|entry| entry.port == port)
    }

    /// Returns whether any host is listed for a port, to be matched against `source`.
    pub fn has_source(&self, port: u16, source: HostSource) -> bool {
        self.with_hosts()
            .any(|entry| entry.port == port && entry.host_source == source)
    }

    /// Returns the listener of the most specific entry for a host. Ties go to the first.
    pub fn listener(&self, port: u16, source: HostSource, host: &str) -> Option<Arc<str>> {
        let entries = self.ports.iter().rev();
        let entries = entries.filter(|entry| entry.port == port && entry.host_source == source);
        let ranked = entries.filter_map(|entry| Some((entry.hosts.specificity(host)?, entry)));
        let best = ranked.max_by_key(|(specificity, _)| *specificity);
        best.map(|(_, entry)| entry.listener.clone())
    }

    /// Returns whether a listed network contains `destination`.
    pub fn lists_network(&self, destination: SocketAddr) -> bool {
        let address = destination.ip().to_canonical();
        self.ports.iter().any(|entry| {
            entry.port == destination.port()
                && entry.networks.iter().any(|it| it.contains(&address))
        })
    }
}

/// The servers of an external service's cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ExternalCluster {
    /// The only hosts that the cluster connects to.
    pub hosts: HostPatterns,
    /// The port of these hosts.
    pub target_port: u16,
    /// `None` if the proxy does not originate TLS.
    pub tls: Option<TlsOrigination>,
}

impl ExternalCluster {
    /// Returns whether a host may lead to a link-local address, such as a cloud's metadata service.
    ///
    /// Anyone may own a subdomain of a wildcard. A route may belong to another namespace, which
    /// must not get the credentials of this proxy's host.
    pub fn allows_link_local(&self, host: &str, is_dialled: bool) -> bool {
        is_dialled && self.hosts.exact().any(|it| **it == *host)
    }
}

/// The Gateway through which the traffic of an external service leaves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct EgressGateway {
    /// The Gateway's namespace.
    pub namespace: Arc<str>,
    /// The Gateway's name.
    pub name: Arc<str>,
    /// The hosts that the Gateway connects to.
    pub hosts: HostPatterns,
}

/// The TLS that the proxy originates.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TlsOrigination {
    /// The SNI and the name to verify. `None` means the host that the proxy connects to.
    pub server_name: Option<Arc<str>>,
    /// Whether the operating system's root certificates are trusted.
    pub system_roots: bool,
    /// Trusted certificates, in DER.
    #[serde(serialize_with = "super::listener::fingerprints")]
    pub roots: Vec<Vec<u8>>,
    /// If this or `uris` has entries, the certificate must have one of these subject alternative
    /// names, and `server_name` is only the SNI.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_names: Vec<Arc<str>>,
    /// The subject alternative names of type URI.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub uris: Vec<Arc<str>>,
    /// The certificate to present if the server asks for one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_certificate: Option<OriginationCertificate>,
    /// Whether any certificate is accepted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skip_verification: bool,
}

/// A client certificate from a Secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OriginationCertificate {
    /// `<namespace>/<name>`, for messages.
    pub secret: Arc<str>,
    /// In DER, leaf first.
    #[serde(serialize_with = "super::listener::fingerprints")]
    pub chain: Vec<Vec<u8>>,
    /// The SHA-256 of the leaf's public key, in hex.
    pub key_id: Arc<str>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_host_selects_the_listener() {
        let entry = |listener: &str, host: &str| ExternalPort {
            listener: listener.into(),
            port: 443,
            host_source: HostSource::Sni,
            hosts: HostPatterns(vec![host.into()]),
            networks: Vec::new(),
        };
        let policy = EgressPolicy {
            mode: EgressMode::Deny,
            ports: vec![
                entry("wide", "*.example.com"),
                entry("narrow", "*.eu.example.com"),
                entry("first", "api.example.com"),
                entry("second", "api.example.com"),
            ],
        };
        let check = |claim: &str, port: u16, expected: Option<&str>| {
            let host = normalize_host(claim);
            let found = host.and_then(|host| policy.listener(port, HostSource::Sni, &host));
            assert_eq!(found.as_deref(), expected, "{claim}:{port}");
        };
        check("API.example.com.", 443, Some("first"));
        check("a.b.example.com", 443, Some("wide"));
        check("a.eu.example.com", 443, Some("narrow"));
        check("api.example.com", 80, None);
        check("example.com", 443, None);
        check(".example.com", 443, None);
        check("notexample.com", 443, None);
        check("api.example.com.other.test", 443, None);
        check("other.test\0.example.com", 443, None);
        check("other.test/.example.com", 443, None);
    }
}
