//! The config of an ingress gateway: its ports and listeners, and the shards of its HTTP routes.

mod certificate;
mod http_policy;
mod policy;
mod egress;
mod listener;
mod shard;

pub use certificate::{AcmeChallenge, ClientValidation, GatewayCertificate};
pub use egress::EgressService;
pub use http_policy::{
    CertificateHeaders, ClientLimit, Compression, ContentCoding, CorsHeaders, ErrorPages,
    FixedResponse, GroupRewrite, HttpPolicy,
};
pub use listener::{ConnectionRoute, GatewayListener, GatewayPort, ListenerProtocol, specificity};
pub use policy::{GatewayPolicy, RuleScope};
pub use shard::{Shard, VirtualHost};

use super::{AuthCheck, RateLimitPolicy};
use crate::serialize::readable;
use ipnet::IpNet;
use serde::Serialize;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use xds_api::gateway::{ANY_HOST, shard_of};

/// The longest DNS name (RFC 1035 §2.3.4). A longer host matches only routes without hostnames.
const MAX_HOST_BYTES: usize = 253;

/// A Gateway with all its routes. It is published once its clusters and keys are present, or
/// without its keys at a start from the disk cache.
#[derive(Debug, Clone, Serialize)]
pub struct GatewaySnapshot {
    /// The LDS resource. The pointer does not change when only HTTP routes do.
    #[serde(flatten)]
    pub gateway: Arc<Gateway>,
    /// The HTTP routes, indexed by `shard_of`. Unchanged shards retain their pointers.
    pub shards: Vec<Arc<Shard>>,
}

impl GatewaySnapshot {
    /// Returns the first result of `select` for a listener's virtual hosts that match `host`: the
    /// exact one, each wildcard from longest to shortest, and that of routes without hostnames.
    /// `host` has no port, and may be in any letter case. Does not allocate.
    pub fn find_virtual_host<'a, T>(
        &'a self,
        listener: &GatewayListener,
        host: &str,
        mut select: impl FnMut(&'a Arc<VirtualHost>) -> Option<T>,
    ) -> Option<T> {
        let mut visit = |hostname: &[u8]| {
            let hostname = str::from_utf8(hostname).ok()?;
            let shard = self.shards.get(usize::from(shard_of(hostname)))?;
            select(shard.virtual_host(&listener.id, hostname)?)
        };
        let host = host.strip_suffix('.').unwrap_or(host);
        let mut buffer = [0; MAX_HOST_BYTES];
        if let Some(name) = buffer.get_mut(..host.len()) {
            name.copy_from_slice(host.as_bytes());
            name.make_ascii_lowercase();
            if let Some(found) = visit(name) {
                return Some(found);
            }
            for (dot, _) in host.match_indices('.').filter(|(dot, _)| *dot > 0) {
                name[dot - 1] = b'*';
                if let Some(found) = visit(&name[dot - 1..]) {
                    return Some(found);
                }
            }
        }
        visit(ANY_HOST.as_bytes())
    }

    /// Returns the checks of all listeners and routes. A check may be repeated.
    pub(crate) fn auth_checks(&self) -> impl Iterator<Item = &Arc<AuthCheck>> {
        let own = self
            .gateway
            .policies()
            .flat_map(|it| &it.access.auth_checks);
        own.chain(self.shards.iter().flat_map(|shard| &shard.auth_checks))
    }

    /// Returns the rate limit policies of all listeners and routes. A policy may be repeated.
    pub fn rate_limits(&self) -> impl Iterator<Item = &Arc<RateLimitPolicy>> {
        let own = self.gateway.policies().flat_map(|it| &it.rate_limits);
        own.chain(self.shards.iter().flat_map(|shard| &shard.rate_limits))
    }
}

/// The ports and listeners of a Gateway.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Gateway {
    /// The Gateway's namespace.
    pub namespace: Arc<str>,
    /// The Gateway's name.
    pub name: Arc<str>,
    /// The ports, whose numbers differ.
    pub ports: Vec<Arc<GatewayPort>>,
    /// The treatment of clients outside the mesh.
    pub edge: GatewayEdge,
    /// The networks of the proxies whose `X-Forwarded-*` headers are trusted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub trusted_networks: Vec<IpNet>,
    /// The certificate for backends that have a `BackendTLSPolicy`.
    pub backend_certificate: Option<Arc<GatewayCertificate>>,
    /// Whether the Gateway names a backend certificate that cannot be used.
    pub is_backend_certificate_invalid: bool,
    /// The addresses to listen on. Empty means those of the proxy's configuration.
    pub addresses: Vec<IpAddr>,
    /// The open HTTP-01 challenges.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub acme_challenges: Vec<Arc<AcmeChallenge>>,
    /// The external services that workloads reach through the mesh port.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub egress_services: Vec<Arc<EgressService>>,
    /// Whether this is the result of [`Gateway::without_keys`].
    #[serde(skip)]
    pub is_partial: bool,
}

impl Gateway {
    /// Returns the part that needs no private key. A port is left out as a whole, because its
    /// other listeners would otherwise get the hosts of the missing ones.
    pub fn without_keys(&self) -> Gateway {
        let mut ports = self.ports.clone();
        ports.retain(|port| port.listeners.iter().all(|it| it.certificates.is_empty()));
        Gateway {
            namespace: Arc::clone(&self.namespace),
            name: Arc::clone(&self.name),
            ports,
            edge: self.edge,
            trusted_networks: self.trusted_networks.clone(),
            backend_certificate: None,
            is_backend_certificate_invalid: self.is_backend_certificate_invalid
                || self.backend_certificate.is_some(),
            addresses: self.addresses.clone(),
            acme_challenges: self.acme_challenges.clone(),
            egress_services: self.egress_services.clone(),
            is_partial: true,
        }
    }

    /// Returns the port with this number, which excludes `portOffset`.
    pub fn port(&self, number: u16) -> Option<&Arc<GatewayPort>> {
        self.ports.iter().find(|port| port.port == number)
    }

    /// Returns the external service with this cluster name.
    pub fn egress_service(&self, name: &str) -> Option<&Arc<EgressService>> {
        self.egress_services.iter().find(|it| *it.name == *name)
    }

    /// Returns the open challenge for a host in lower case.
    pub fn acme_challenge(&self, host: &str) -> Option<Arc<AcmeChallenge>> {
        let mut challenges = self.acme_challenges.iter();
        challenges.find(|it| it.hostname == host).cloned()
    }

    /// Returns the listeners of all ports.
    pub fn listeners(&self) -> impl Iterator<Item = &Arc<GatewayListener>> {
        self.ports.iter().flat_map(|port| &port.listeners)
    }

    /// Returns the certificates of all listeners, and the backend certificate.
    pub fn certificates(&self) -> impl Iterator<Item = &Arc<GatewayCertificate>> {
        let served = self.listeners().flat_map(|it| &it.certificates);
        served.chain(&self.backend_certificate)
    }

    fn policies(&self) -> impl Iterator<Item = &Arc<GatewayPolicy>> {
        let of_listeners = self.listeners().flat_map(|listener| {
            let of_routes = listener.routes.iter().flat_map(|route| &route.policy);
            listener.policy.iter().chain(of_routes)
        });
        of_listeners.chain(self.egress_services.iter().map(|service| &service.policy))
    }
}

/// The treatment of clients outside the mesh. All limits and timeouts are positive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct GatewayEdge {
    /// The number of proxies in front of the gateway whose `X-Forwarded-*` headers are trusted.
    pub trusted_hops: u32,
    /// Whether every connection starts with a PROXY protocol header.
    pub proxy_protocol: bool,
    /// Whether backends get the client's spelling of a path.
    pub preserve_paths: bool,
    /// The limit for the process.
    pub max_connections: u32,
    /// The limit for the process and one client address.
    pub max_connections_per_client: u32,
    /// The timeout for the PROXY header, the TLS handshake and the head of a request.
    #[serde(serialize_with = "readable")]
    pub header_timeout: Duration,
    /// The timeout for a client that neither sends its request body nor reads the response.
    #[serde(serialize_with = "readable")]
    pub body_timeout: Duration,
    /// The timeout for an HTTP connection without requests.
    #[serde(serialize_with = "readable")]
    pub idle_timeout: Duration,
}
