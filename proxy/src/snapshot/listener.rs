//! Where a destination's bytes go first: its listener, its DNS answer, the roots it is checked against.

use super::route::Backends;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// How the bytes of a port are understood.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Protocol {
    /// From the first bytes; a server that speaks first is opaque.
    #[default]
    Detect,
    /// HTTP/1.0 and HTTP/1.1.
    Http1,
    /// HTTP/2 without TLS of its own.
    Http2,
    /// HTTP/2 whose errors are told as gRPC statuses.
    Grpc,
    /// Opaque bytes, server-first protocols included.
    Tcp,
    /// The application's own TLS, passed through.
    Tls,
    /// HTTP/1 or HTTP/2, as the first bytes say.
    Http,
}

impl Protocol {
    /// Whether it is HTTP, whatever the first bytes look like.
    pub fn is_http(self) -> bool {
        matches!(self, Self::Http | Self::Http1 | Self::Http2 | Self::Grpc)
    }
}

/// One port of a service, as a client calls it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listener {
    /// `out/<ip>:<port>` or `out/<service>.<namespace>:<port>`.
    pub name: Arc<str>,
    /// The service's namespace.
    pub namespace: Arc<str>,
    /// The service's name.
    pub service: Arc<str>,
    /// The service's port.
    pub port: u16,
    /// How its bytes are understood.
    pub protocol: Protocol,
    /// The name of the routes that HTTP takes. None: the port is never HTTP.
    pub routes: Option<Arc<str>>,
    /// Where everything that is not HTTP goes. None: the port is always HTTP, or `named` says it.
    pub opaque: Option<Arc<Backends>>,
    /// Where the application's own TLS goes, by the name that it asks for. Empty: nothing looks for that.
    pub sni_routes: Vec<SniRoute>,
}

impl Listener {
    /// Everywhere where opaque bytes may go.
    pub fn opaque_backends(&self) -> impl Iterator<Item = &Backends> {
        let by_sni = self.sni_routes.iter().map(|route| &route.backends);
        self.opaque.as_deref().into_iter().chain(by_sni)
    }
}

/// Servers by the names that clients ask for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SniRoute {
    /// In lower case; `*.` before a name: all that end so.
    pub names: Vec<Arc<str>>,
    /// Where their connections go.
    pub backends: Backends,
}

impl SniRoute {
    /// How exactly a name is meant: an exact one more than any end, a longer end more than a shorter one. None: not at all.
    pub fn specificity(&self, server_name: &str) -> Option<usize> {
        let specificity = |name: &Arc<str>| match name.strip_prefix('*') {
            Some(suffix) => (server_name.len() > suffix.len() && server_name.ends_with(suffix))
                .then_some(suffix.len()),
            None => (**name == *server_name).then_some(usize::MAX),
        };
        self.names.iter().filter_map(specificity).max()
    }
}

/// What DNS answers for one service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// The service's namespace.
    pub namespace: Arc<str>,
    /// The service's name.
    pub service: Arc<str>,
    /// Virtual addresses, v4 before v6. Empty: the name exists and has none.
    pub addresses: Vec<IpAddr>,
    /// Seconds that a resolver may keep the answer.
    pub ttl_seconds: u32,
}

/// The roots of one trust domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Roots {
    /// The trust domain.
    pub trust_domain: Arc<str>,
    /// DER.
    pub certificates: Vec<Vec<u8>>,
    /// Whom to refuse though the chain leads to them.
    pub revoked: Arc<Revocations>,
}

/// The control plane's deny list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Revocations {
    /// SHA-256 of leaves.
    pub certificates: BTreeSet<[u8; 32]>,
    /// SPIFFE ids, with all of their certificates.
    pub identities: BTreeSet<Arc<str>>,
}

impl Revocations {
    /// Whether a certificate, by its SHA-256, or whose it is, is in it.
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
