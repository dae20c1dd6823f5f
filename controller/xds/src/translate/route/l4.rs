//! L4 routing of opaque connections: to the service itself, split by a `TCPRoute`, or by SNI with
//! `TLSRoute`s.

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::tcp_proxy::weighted_cluster::ClusterWeight;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::tcp_proxy::{
    ClusterSpecifier, WeightedCluster,
};
use xds_api::maille::v1::Protocol;

use crate::names::ServicePortRef;
use crate::translate::upstream::protocol::protocol_of;
use controller_model::attachment::supports_route_kind;
use controller_model::kinds::route::BackendRef;
use controller_model::kinds::route::tcp::TcpRule;
use controller_model::{Kind, Mesh, Name};

/// A cluster without endpoints, for connections that must be dropped.
pub(crate) const BLACKHOLE: &str = "nowhere";

/// The cluster, or weighted clusters, that connections are forwarded to.
pub(crate) struct TcpSplit {
    pub(crate) specifier: ClusterSpecifier,
    /// The clusters that the split references.
    pub(crate) clusters: BTreeSet<Arc<str>>,
}

impl TcpSplit {
    /// Forwards all connections to one cluster.
    pub(crate) fn single(cluster: String) -> Self {
        Self {
            clusters: BTreeSet::from([cluster.as_str().into()]),
            specifier: ClusterSpecifier::Cluster(cluster),
        }
    }

    /// Builds the split for a client's connections to a port. `cluster` names a port's cluster.
    pub(crate) fn for_port(
        mesh: &Mesh,
        port: &ServicePortRef,
        client: Option<&str>,
        cluster: impl Fn(&ServicePortRef) -> String,
    ) -> Self {
        let route = effective_routes(mesh, port, client, Kind::TcpRoute)
            .into_iter()
            .next();
        match route.and_then(|route| mesh.tcp_routes().get_key_value(route)) {
            Some((route, entry)) => {
                Self::from_rules(mesh, route, &entry.object.spec.rules, cluster)
            }
            None => Self::single(cluster(port)),
        }
    }

    /// Builds the split of a `TLSRoute`. Drops all connections if the route does not exist.
    pub(crate) fn for_tls_route(
        mesh: &Mesh,
        route: &Name,
        cluster: impl Fn(&ServicePortRef) -> String,
    ) -> Self {
        let entry = mesh.tls_routes().get(route);
        let rules = entry.map(|entry| &entry.object.spec.rules[..]);
        Self::from_rules(mesh, route, rules.unwrap_or_default(), cluster)
    }

    /// Builds the split from a route's only rule.
    fn from_rules(
        mesh: &Mesh,
        route: &Name,
        rules: &[TcpRule],
        cluster: impl Fn(&ServicePortRef) -> String,
    ) -> Self {
        let rule = rules.first().filter(|rule| rule.refused.is_none());
        let backends = rule.into_iter().flat_map(|rule| &rule.backend_refs);
        let share = |backend: &BackendRef| ClusterWeight {
            name: match target(mesh, route, backend) {
                Some(target) => cluster(&target),
                None => BLACKHOLE.to_owned(),
            },
            weight: backend.weight,
        };
        let weighted = backends.filter(|backend| backend.weight > 0);
        let shares: Vec<ClusterWeight> = weighted.map(share).collect();
        let usable = shares.iter().filter(|share| share.name != BLACKHOLE);
        Self {
            clusters: usable.map(|share| share.name.as_str().into()).collect(),
            specifier: match shares.as_slice() {
                [] => ClusterSpecifier::Cluster(BLACKHOLE.to_owned()),
                [only] => ClusterSpecifier::Cluster(only.name.clone()),
                _ => ClusterSpecifier::WeightedClusters(WeightedCluster { clusters: shares }),
            },
        }
    }
}

/// Returns a port's protocol for a client. An L4 route replaces protocol detection with TCP or TLS.
pub(crate) fn effective_protocol(
    mesh: &Mesh,
    port: &ServicePortRef,
    client: Option<&str>,
) -> Option<Protocol> {
    let declared = protocol_of(mesh, port)?;
    if declared != Protocol::Detect {
        return Some(declared);
    }
    let routes = mesh.effective_routes(&port.service, port.port, client);
    Some(match routes.first().map(|route| route.kind()) {
        Some(Kind::TlsRoute) => Protocol::Tls,
        Some(Kind::TcpRoute) => Protocol::Tcp,
        _ => declared,
    })
}

/// Returns whether a `TCPRoute` applies to a client's connections to a port.
pub(crate) fn has_tcp_route(mesh: &Mesh, port: &ServicePortRef, client: Option<&str>) -> bool {
    !effective_routes(mesh, port, client, Kind::TcpRoute).is_empty()
}

/// Returns the `TLSRoute`s that apply to a client's connections to a port, each with the hostnames
/// that no earlier route claims.
pub(crate) fn tls_routes_by_sni<'a>(
    mesh: &'a Mesh,
    port: &ServicePortRef,
    client: Option<&str>,
) -> Vec<(&'a Name, Vec<String>)> {
    let mut claimed = BTreeSet::new();
    let routes = effective_routes(mesh, port, client, Kind::TlsRoute).into_iter();
    let found = routes.filter_map(|route| {
        let names = mesh.tls_routes().get(route)?.object.spec.hostnames.iter();
        let hostnames: Vec<String> = names
            .filter(|name| claimed.insert(*name))
            .cloned()
            .collect();
        (!hostnames.is_empty()).then_some((route, hostnames))
    });
    found.collect()
}

/// Returns the routes of `kind` that apply to a client's connections to a port.
fn effective_routes<'a>(
    mesh: &'a Mesh,
    port: &ServicePortRef,
    client: Option<&str>,
    kind: Kind,
) -> Vec<&'a Name> {
    let routes = mesh
        .effective_routes(&port.service, port.port, client)
        .into_iter();
    let of_kind = routes.filter(|route| route.kind() == kind);
    of_kind.map(|route| &route.name).collect()
}

/// Resolves a backend to its service port. Returns `None` if its share must be dropped.
fn target(mesh: &Mesh, route: &Name, backend: &BackendRef) -> Option<ServicePortRef> {
    let target = ServicePortRef::of_backend(route, backend);
    let port = mesh.service_port(&target.service, target.port)?;
    let is_usable = backend.refused.is_none() && supports_route_kind(port, Kind::TcpRoute);
    is_usable.then_some(target)
}
