//! xDS resource names: parsing and formatting.

mod gateway;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use xds_api::peering::IMPORT_SUFFIX;
use xds_api::type_url::TypeUrl;

use controller_model::Name;
use controller_model::kinds::external_service::EXTERNAL_SUFFIX;
use controller_model::kinds::route::BackendRef;

pub(crate) use gateway::GatewayResource;

/// A service port, which names routes, clusters and endpoints.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ServicePortRef {
    pub(crate) service: Name,
    pub(crate) port: u16,
}

impl ServicePortRef {
    pub(crate) fn new(namespace: &str, service: &str, port: u16) -> Self {
        Self {
            service: Name::new(namespace, service),
            port,
        }
    }

    /// Returns the port that a backend of `route` refers to.
    pub(crate) fn of_backend(route: &Name, backend: &BackendRef) -> Self {
        Self {
            service: backend.service(route),
            port: backend.port,
        }
    }

    /// Parses `<namespace>/<service>:<port>`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (namespace, rest) = text.split_once('/')?;
        let (service, port) = rest.rsplit_once(':')?;
        let port = parse_port(port)?;
        (!namespace.is_empty() && !service.is_empty() && !service.contains('/'))
            .then(|| Self::new(namespace, service, port))
    }

    /// Returns the resource name, `<namespace>/<service>:<port>`.
    pub(crate) fn resource(&self) -> Arc<str> {
        self.to_string().into()
    }
}

impl fmt::Display for ServicePortRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.service, self.port)
    }
}

/// A pod port addressed by IP: `<namespace>/<ip>:<port>`. Names the pod's routes, cluster and
/// endpoints. It cannot clash with a service, whose name is never an IP address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PodPort {
    pub(crate) namespace: String,
    pub(crate) address: SocketAddr,
}

impl PodPort {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (namespace, address) = text.split_once('/')?;
        let parsed = Self {
            namespace: namespace.to_owned(),
            address: address.parse().ok()?,
        };
        (!namespace.is_empty() && parsed.to_string() == text).then_some(parsed)
    }
}

impl fmt::Display for PodPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.address)
    }
}

/// The suffix of service hostnames.
const MESH_DOMAIN: &str = ".mesh";

/// A parsed listener name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ListenerName {
    /// `in/<namespace>/<workload>`.
    Inbound(Name),
    /// `out/<ip>:<port>`.
    Address(SocketAddr),
    /// `out/<service>.<namespace>:<port>`.
    Port(ServicePortRef),
    /// `host/<service>.<namespace>`.
    Host(Name),
    /// `instances/<service>.<namespace>`.
    Instances(Name),
    /// `preload/<namespace>`.
    PreloadedNamespace(String),
    /// `preload/<namespace>/<service>`.
    PreloadedService(Name),
    /// `outbound/<namespace>/<workload>`: receives an Envoy's redirected connections.
    Outbound(Name),
    /// `up/<namespace>/<workload>/<ip>:<port>`: an explicit listener of an Envoy.
    Upstream(Name, SocketAddr),
    /// `<service>.<namespace>.mesh:<port>`: the target of a proxyless gRPC client.
    Target(ServicePortRef),
    /// `serve/<namespace>/<workload>/<ip>:<port>`: the listener of a proxyless gRPC server.
    Serving(Name, SocketAddr),
}

impl ListenerName {
    /// Parses a listener name. Only the canonical spelling is accepted.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (kind, rest) = text.split_once('/').unwrap_or(("", text));
        let parsed = match kind {
            "" => {
                let (host, port) = rest.rsplit_once(':')?;
                Self::Target(ServicePortRef {
                    service: parse_host(host.strip_suffix(MESH_DOMAIN)?)?,
                    port: parse_port(port)?,
                })
            }
            "in" => {
                let (namespace, workload) = rest.split_once('/')?;
                Self::Inbound(Name::new(namespace, workload))
            }
            "host" => Self::Host(parse_host(rest).or_else(|| parse_derived(rest, IMPORT_SUFFIX))?),
            "instances" => Self::Instances(parse_host(rest)?),
            "preload" => match rest.split_once('/') {
                Some((namespace, service)) => Self::PreloadedService(Name::new(namespace, service)),
                None => Self::PreloadedNamespace(rest.to_owned()),
            },
            "outbound" => {
                let (namespace, workload) = rest.split_once('/')?;
                Self::Outbound(Name::new(namespace, workload))
            }
            "up" | "serve" => {
                let (workload, listen) = rest.rsplit_once('/')?;
                let (namespace, workload) = workload.split_once('/')?;
                let (workload, listen) = (Name::new(namespace, workload), listen.parse().ok()?);
                match kind {
                    "up" => Self::Upstream(workload, listen),
                    _ => Self::Serving(workload, listen),
                }
            }
            "out" => match rest.parse::<SocketAddr>() {
                Ok(address) => Self::Address(address),
                Err(_) => {
                    let (host, port) = rest.rsplit_once(':')?;
                    Self::Port(ServicePortRef {
                        service: parse_host(host)
                            .or_else(|| parse_derived(host, EXTERNAL_SUFFIX))
                            .or_else(|| parse_derived(host, IMPORT_SUFFIX))?,
                        port: parse_port(port)?,
                    })
                }
            },
            _ => return None,
        };
        (*parsed.resource() == *text).then_some(parsed)
    }

    /// Returns the resource name.
    pub(crate) fn resource(&self) -> Arc<str> {
        match self {
            Self::Inbound(workload) => format!("in/{workload}"),
            Self::Address(address) => format!("out/{address}"),
            Self::Port(ServicePortRef { service, port }) => {
                format!("out/{}.{}:{port}", service.name, service.namespace)
            }
            Self::Host(service) => format!("host/{}.{}", service.name, service.namespace),
            Self::Instances(service) => format!("instances/{}.{}", service.name, service.namespace),
            Self::PreloadedNamespace(namespace) => format!("preload/{namespace}"),
            Self::PreloadedService(service) => format!("preload/{service}"),
            Self::Outbound(workload) => format!("outbound/{workload}"),
            Self::Upstream(workload, listen) => format!("up/{workload}/{listen}"),
            Self::Target(ServicePortRef { service, port }) => {
                format!("{}.{}{MESH_DOMAIN}:{port}", service.name, service.namespace)
            }
            Self::Serving(workload, listen) => format!("serve/{workload}/{listen}"),
        }
        .into()
    }
}

/// Returns the workload that a resource belongs to, or `None` if it is shared.
pub(crate) fn owner(kind: TypeUrl, name: &str) -> Option<Name> {
    match kind {
        TypeUrl::Listener => match ListenerName::parse(name)? {
            ListenerName::Inbound(workload)
            | ListenerName::Outbound(workload)
            | ListenerName::Upstream(workload, _)
            | ListenerName::Serving(workload, _) => Some(workload),
            _ => None,
        },
        TypeUrl::Cluster => AppClusterName::parse(name).map(|application| application.workload),
        TypeUrl::Extension => JwtFilterName::parse(name)
            .map(|filter| filter.workload)
            .or_else(|| Some(RateLimitName::parse(name)?.workload))
            .or_else(|| Some(AuthFilterName::parse(name)?.workload))
            .or_else(|| Some(HeaderFilterName::parse(name)?.workload))
            .or_else(|| Some(PathFilterName::parse(name)?.workload))
            .or_else(|| Some(AuthzName::parse(name)?.workload)),
        TypeUrl::Secret => AllowedPeersName::parse(name).map(|callers| callers.workload),
        TypeUrl::Endpoints | TypeUrl::Route => None,
    }
}

/// `app/<namespace>/<workload>:<port>[/clear]`: the cluster of an Envoy's local application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AppClusterName {
    pub(crate) workload: Name,
    pub(crate) port: u16,
    /// Whether this is a host's cluster for plaintext clients, which does not lead to loopback.
    pub(crate) is_plaintext: bool,
}

impl AppClusterName {
    const PLAINTEXT_SUFFIX: &str = "/clear";

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let plaintext = text.strip_suffix(Self::PLAINTEXT_SUFFIX);
        let port = ServicePortRef::parse(plaintext.unwrap_or(text).strip_prefix("app/")?)?;
        Some(Self {
            workload: port.service,
            port: port.port,
            is_plaintext: plaintext.is_some(),
        })
    }
}

impl fmt::Display for AppClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "app/{}:{}", self.workload, self.port)?;
        if self.is_plaintext {
            f.write_str(Self::PLAINTEXT_SUFFIX)?;
        }
        Ok(())
    }
}

/// `authz/<namespace>/<workload>:<port>/<http or tcp>/<deny or allow>`: the deny or allow rules of
/// an Envoy's port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AuthzName {
    pub(crate) workload: Name,
    pub(crate) port: u16,
    pub(crate) is_http: bool,
    pub(crate) is_deny: bool,
}

impl AuthzName {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (port, kind) = text.strip_prefix("authz/")?.split_once(':')?;
        let (number, kind) = kind.split_once('/')?;
        let port = ServicePortRef::parse(&format!("{port}:{number}"))?;
        let (is_http, is_deny) = match kind {
            "http/deny" => (true, true),
            "http/allow" => (true, false),
            "tcp/deny" => (false, true),
            "tcp/allow" => (false, false),
            _ => return None,
        };
        Some(Self {
            workload: port.service,
            port: port.port,
            is_http,
            is_deny,
        })
    }
}

impl fmt::Display for AuthzName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let layer = if self.is_http { "http" } else { "tcp" };
        let action = if self.is_deny { "deny" } else { "allow" };
        write!(f, "authz/{}:{}/{layer}/{action}", self.workload, self.port)
    }
}

/// Declares the name of an HTTP filter of an Envoy's port.
macro_rules! http_filter_name {
    ($(#[$doc:meta])* $name:ident, $suffix:literal) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(crate) struct $name {
            pub(crate) workload: Name,
            pub(crate) port: u16,
        }

        impl $name {
            pub(crate) fn parse(text: &str) -> Option<Self> {
                let port = text.strip_prefix("authz/")?.strip_suffix($suffix)?;
                let port = ServicePortRef::parse(port)?;
                Some(Self {
                    workload: port.service,
                    port: port.port,
                })
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "authz/{}:{}{}", self.workload, self.port, $suffix)
            }
        }
    };
}

http_filter_name! {
    /// `authz/<namespace>/<workload>:<port>/http/paths`: the filter that normalizes paths.
    PathFilterName, "/http/paths"
}

http_filter_name! {
    /// `authz/<namespace>/<workload>:<port>/http/headers`: the filter that checks header names and
    /// selects the token.
    HeaderFilterName, "/http/headers"
}

http_filter_name! {
    /// `authz/<namespace>/<workload>:<port>/http/jwt`: the JWT filter.
    JwtFilterName, "/http/jwt"
}

http_filter_name! {
    /// `authz/<namespace>/<workload>:<port>/http/external`: the external authorization filter.
    AuthFilterName, "/http/external"
}

/// The limits that one of an Envoy's filters has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LimitStage {
    /// The enforced limits for each key.
    Enforce,
    /// The enforced totals.
    Total,
    Audit,
}

impl LimitStage {
    /// In the order of the filters.
    pub(crate) const ALL: [Self; 3] = [Self::Enforce, Self::Total, Self::Audit];

    fn name(self) -> &'static str {
        match self {
            Self::Enforce => "enforce",
            Self::Total => "total",
            Self::Audit => "audit",
        }
    }
}

/// `limit/<namespace>/<workload>:<port>/<stage>`: the rate limits of an Envoy's port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RateLimitName {
    pub(crate) workload: Name,
    pub(crate) port: u16,
    pub(crate) stage: LimitStage,
}

impl RateLimitName {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (port, mode) = text.strip_prefix("limit/")?.rsplit_once('/')?;
        let port = ServicePortRef::parse(port)?;
        Some(Self {
            workload: port.service,
            port: port.port,
            stage: LimitStage::ALL.into_iter().find(|it| it.name() == mode)?,
        })
    }
}

impl fmt::Display for RateLimitName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mode = self.stage.name();
        write!(f, "limit/{}:{}/{mode}", self.workload, self.port)
    }
}

/// `split/<namespace>/<service>:<port>`: an Envoy's traffic split for connections to a port. With
/// the suffix `/<namespace>/<route>`, the split for one `TLSRoute`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SplitName {
    pub(crate) port: ServicePortRef,
    pub(crate) route: Option<Name>,
}

impl SplitName {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (namespace, rest) = text.strip_prefix("split/")?.split_once('/')?;
        let (service, route) = match rest.split_once('/') {
            Some((service, route)) => (service, Some(route.split_once('/')?)),
            None => (rest, None),
        };
        Some(Self {
            port: ServicePortRef::parse(&format!("{namespace}/{service}"))?,
            route: route.map(|(namespace, route)| Name::new(namespace, route)),
        })
    }
}

impl fmt::Display for SplitName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "split/{}", self.port)?;
        match &self.route {
            Some(route) => write!(f, "/{route}"),
            None => Ok(()),
        }
    }
}

/// `callers/<namespace>/<workload>:<port>`: the peers that may open opaque connections to an
/// Envoy's port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AllowedPeersName {
    pub(crate) workload: Name,
    pub(crate) port: u16,
}

impl AllowedPeersName {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let port = ServicePortRef::parse(text.strip_prefix("callers/")?)?;
        Some(Self {
            workload: port.service,
            port: port.port,
        })
    }
}

impl fmt::Display for AllowedPeersName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "callers/{}:{}", self.workload, self.port)
    }
}

/// Returns the name of the secret with a service's trust roots and identities, for Envoy clients.
pub(crate) fn peers_secret(service: &Name) -> Arc<str> {
    format!("peers/{service}").into()
}

fn parse_host(text: &str) -> Option<Name> {
    let (service, namespace) = text.split_once('.')?;
    let is_label = |part: &str| !part.is_empty() && !part.contains(['.', '/', ':']);
    (is_label(service) && is_label(namespace)).then(|| Name::new(namespace, service))
}

/// Parses `<name><suffix>.<namespace>`, the host of an external service or of an import.
fn parse_derived(text: &str, suffix: &str) -> Option<Name> {
    let (name, namespace) = text.rsplit_once('.')?;
    parse_host(&format!("{}.{namespace}", name.strip_suffix(suffix)?))?;
    Some(Name::new(namespace, name))
}

fn parse_port(text: &str) -> Option<u16> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit()) && !text.starts_with('0');
    if digits { text.parse().ok() } else { None }
}

/// Returns the name of the secret with a trust domain's roots.
pub(crate) fn roots_secret(trust_domain: &str) -> Arc<str> {
    format!("roots/{trust_domain}").into()
}

/// Returns the name prefix of a service's routes, clusters and endpoints.
pub(crate) fn service_prefix(service: &Name) -> String {
    format!("{service}:")
}

/// Returns the name prefix of a service's traffic splits.
pub(crate) fn split_prefix(service: &Name) -> String {
    format!("split/{service}:")
}

/// Returns the name prefix of a service's explicit listeners.
pub(crate) fn port_prefix(service: &Name) -> String {
    format!("out/{}.{}:", service.name, service.namespace)
}

/// Returns the name prefix of a service's gRPC targets.
pub(crate) fn target_prefix(service: &Name) -> String {
    format!("{}.{}{MESH_DOMAIN}:", service.name, service.namespace)
}

/// Returns the name prefix of the listeners at an address.
pub(crate) fn address_prefix(address: IpAddr) -> String {
    format!("out/{}", host_prefix(address))
}

/// Returns the name prefix of a pod's routes, clusters and endpoints.
pub(crate) fn pod_prefix(namespace: &str, address: IpAddr) -> String {
    format!("{namespace}/{}", host_prefix(address))
}

fn host_prefix(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{address}:"),
        IpAddr::V6(address) => format!("[{address}]:"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn resource_names_round_trip() {
        let check =
            |text: &str, expected| assert_eq!(ListenerName::parse(text), expected, "{text}");
        check(
            "in/shop/web-1",
            Some(ListenerName::Inbound(Name::new("shop", "web-1"))),
        );
        check(
            "host/web.shop",
            Some(ListenerName::Host(Name::new("shop", "web"))),
        );
        let port = ServicePortRef::new("shop", "web", 80);
        check("out/web.shop:80", Some(ListenerName::Port(port.clone())));
        check(
            "out/240.0.0.1:80",
            Some(ListenerName::Address("240.0.0.1:80".parse().unwrap())),
        );
        check(
            "out/[fd00::1]:80",
            Some(ListenerName::Address("[fd00::1]:80".parse().unwrap())),
        );
        check("web.shop.mesh:80", Some(ListenerName::Target(port.clone())));
        for address in ["0.0.0.0:8080", "[::]:8080"] {
            let serving =
                ListenerName::Serving(Name::new("shop", "web-1"), address.parse().unwrap());
            check(&format!("serve/shop/web-1/{address}"), Some(serving));
        }
        for invalid in [
            "",
            "web.shop.mesh",
            "web.shop:80",
            "/web.shop.mesh:80",
            "serve/shop/0.0.0.0:8080",
            "serve/shop/web-1/localhost:8080",
            "in",
            "in/",
            "in/shop",
            "host/web",
            "host/web.shop.mesh",
            "out/web.shop",
            "out/web:80",
            "out/web.shop:080",
            "out/web.shop:70000",
            "out/[FD00::1]:80",
            "out/[fd00:0::1]:80",
            "*",
            "x/y",
        ] {
            check(invalid, None);
        }
        for name in ["shop/10.0.0.7:80", "shop/[fd00::7]:80"] {
            let pod = PodPort::parse(name).unwrap();
            assert_eq!(pod.to_string(), name);
            assert!(name.starts_with(&pod_prefix("shop", pod.address.ip())));
        }
        for invalid in [
            "shop/web:80",
            "/10.0.0.7:80",
            "shop/10.0.0.7",
            "shop/10.0.0.7:080",
        ] {
            assert_eq!(PodPort::parse(invalid), None, "{invalid}");
        }
        for name in ["split/shop/web:80", "split/shop/web:80/desk/own.tls"] {
            let split = SplitName::parse(name).unwrap();
            assert_eq!((split.to_string().as_str(), &split.port), (name, &port));
            assert!(name.starts_with(&split_prefix(&split.port.service)));
        }
        assert_eq!(ServicePortRef::parse("shop/web:80"), Some(port));
        for invalid in [
            "",
            "web:80",
            "shop/web",
            "shop/web:",
            "/web:80",
            "shop/:80",
            "a/b/c:80",
        ] {
            assert_eq!(ServicePortRef::parse(invalid), None, "{invalid}");
        }
    }
}
