//! The ports and listeners of a Gateway, and their TLS and TCP routes.

use super::{ClientValidation, GatewayCertificate, GatewayPolicy, HttpPolicy};
use crate::snapshot::Backends;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The listeners of one TCP port. They are all HTTP, a mix of the TLS protocols, or only one.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct GatewayPort {
    /// The port in the Gateway, without `portOffset`.
    pub port: u16,
    /// Never empty. Their hostnames differ.
    pub listeners: Vec<Arc<GatewayListener>>,
    /// The validation for the HTTPS listeners that have none of their own.
    pub client_validation: Option<Arc<ClientValidation>>,
}

impl GatewayPort {
    /// Returns the most specific listener for a host or SNI, which has no port and may be in any
    /// letter case. An empty `host` matches only a listener without a hostname.
    pub fn listener(&self, host: &str) -> Option<&Arc<GatewayListener>> {
        most_specific(&self.listeners, |listener| match &listener.hostname {
            Some(hostname) => specificity(hostname, host),
            None => Some(0),
        })
    }

    /// Returns the validation of a listener's clients, or `None` if they need no certificate.
    pub fn validation<'a>(
        &'a self,
        listener: &'a GatewayListener,
    ) -> Option<&'a Arc<ClientValidation>> {
        let own = listener.client_validation.as_ref();
        own.or(self.client_validation.as_ref())
    }
}

/// The protocol of a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum ListenerProtocol {
    /// HTTP/1 or HTTP/2 in plaintext.
    Http,
    /// HTTP/1 or HTTP/2 in TLS.
    Https,
    /// TLS that is routed by SNI and not decrypted.
    TlsPassthrough,
    /// TLS that is routed by SNI, decrypted, and forwarded as opaque bytes.
    TlsTerminate,
    /// Opaque bytes.
    Tcp,
    /// The mTLS of peered meshes, which is passed through to the endpoint in SNI.
    Peering,
}

impl ListenerProtocol {
    /// Returns whether connections start with a TLS handshake.
    pub(crate) fn is_tls(self) -> bool {
        matches!(
            self,
            Self::Https | Self::TlsPassthrough | Self::TlsTerminate
        )
    }

    /// Returns whether the gateway decrypts the connections.
    pub fn terminates_tls(self) -> bool {
        matches!(self, Self::Https | Self::TlsTerminate)
    }
}

/// One listener of a Gateway or of a `ListenerSet`.
#[derive(Debug, Serialize)]
pub struct GatewayListener {
    /// Unique in the Gateway.
    pub id: Arc<str>,
    /// The protocol.
    pub protocol: ListenerProtocol,
    /// In lower case, optionally starting with `*.`. `None` matches every host.
    pub hostname: Option<Arc<str>>,
    /// At least one if the listener terminates TLS.
    pub certificates: Vec<Arc<GatewayCertificate>>,
    /// The TLS routes or the TCP route.
    pub routes: Vec<ConnectionRoute>,
    /// The policies of the Gateway and of the listener, which are evaluated before a route's.
    pub policy: Option<Arc<GatewayPolicy>>,
    /// The HTTP settings of the Gateway and of the listener.
    #[serde(rename = "httpPolicy", skip_serializing_if = "Option::is_none")]
    pub http_policy: Option<Arc<HttpPolicy>>,
    /// Whether clients of TLS 1.2 are rejected.
    #[serde(rename = "requiresTls13", skip_serializing_if = "std::ops::Not::not")]
    pub requires_tls13: bool,
    /// Read with [`GatewayPort::validation`].
    #[serde(rename = "clientValidation", skip_serializing_if = "Option::is_none")]
    pub client_validation: Option<Arc<ClientValidation>>,
    /// The clusters that a peering listener leads to, by their label in SNI.
    #[serde(
        rename = "exportedClusters",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub exported_clusters: BTreeMap<String, Arc<str>>,
}

impl GatewayListener {
    /// Returns the route with the most specific hostname for an SNI, which is empty if there is
    /// none. Ties go to the first.
    pub fn connection_route(&self, server_name: &str) -> Option<&ConnectionRoute> {
        most_specific(&self.routes, |route| {
            let names = route.hostnames.iter();
            let best = names.filter_map(|it| specificity(it, server_name)).max();
            best.or(route.hostnames.is_empty().then_some(0))
        })
    }
}

/// A rule of a `TLSRoute` or `TCPRoute`.
#[derive(Debug, Serialize)]
pub struct ConnectionRoute {
    /// `<namespace>/<route>#<rule>`.
    pub name: Arc<str>,
    /// Lower-case server names, optionally starting with `*.`. Empty matches every connection.
    pub hostnames: Vec<Arc<str>>,
    /// `None` if no backend has a positive weight, so that all connections are rejected.
    pub backends: Option<Arc<Backends>>,
    /// The policies of the rule.
    pub policy: Option<Arc<GatewayPolicy>>,
}

/// Returns the first item with the highest rank.
fn most_specific<T>(items: &[T], rank: impl Fn(&T) -> Option<usize>) -> Option<&T> {
    let ranked = items.iter().rev().filter_map(|it| Some((rank(it)?, it)));
    ranked.max_by_key(|(rank, _)| *rank).map(|(_, item)| item)
}

/// Ranks a match: an exact name beats any wildcard, and a longer suffix beats a shorter one.
pub fn specificity(pattern: &str, host: &str) -> Option<usize> {
    let host = host.strip_suffix('.').unwrap_or(host).as_bytes();
    let Some(suffix) = pattern.strip_prefix('*') else {
        let is_equal = host.eq_ignore_ascii_case(pattern.as_bytes());
        return is_equal.then_some(usize::MAX);
    };
    let start = host.len().checked_sub(suffix.len())?;
    let is_match = start > 0 && host[start..].eq_ignore_ascii_case(suffix.as_bytes());
    is_match.then_some(suffix.len())
}
