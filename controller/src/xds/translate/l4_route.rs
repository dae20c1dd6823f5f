//! What becomes of the connections to a port that nothing looks into: they go to the service itself, or a `TCPRoute` shares them out, or
//! `TLSRoute`s do, by the name that they ask for.

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::tcp_proxy::weighted_cluster::ClusterWeight;
use xds_api::envoy::extensions::filters::network::tcp_proxy::v3::tcp_proxy::{
    ClusterSpecifier, WeightedCluster,
};
use xds_api::maille::v1::Protocol;

use super::protocol::protocol_of;
use crate::model::attachment::carries;
use crate::model::kinds::http_route::BackendRef;
use crate::model::kinds::tcp_route::TcpRule;
use crate::model::{Kind, Mesh, Name};
use crate::xds::names::ServicePort;

/// The cluster without endpoints, for what must not be passed on.
pub(in crate::xds) const NOWHERE: &str = "nowhere";

/// Where connections go.
pub(in crate::xds) struct Split {
    pub(in crate::xds) specifier: ClusterSpecifier,
    /// The clusters that this needs.
    pub(in crate::xds) clusters: BTreeSet<Arc<str>>,
}

impl Split {
    /// All to one cluster.
    pub(in crate::xds) fn whole(cluster: String) -> Self {
        Self {
            clusters: BTreeSet::from([cluster.as_str().into()]),
            specifier: ClusterSpecifier::Cluster(cluster),
        }
    }

    /// Those of a client to a port. `cluster`: what the cluster of a port is called.
    pub(in crate::xds) fn of(
        mesh: &Mesh,
        port: &ServicePort,
        client: Option<&str>,
        cluster: impl Fn(&ServicePort) -> String,
    ) -> Self {
        let route = holding(mesh, port, client, Kind::TcpRoute)
            .into_iter()
            .next();
        match route.and_then(|route| mesh.tcp_routes().get_key_value(route)) {
            Some((route, entry)) => Self::by(mesh, route, &entry.object.spec.rules, cluster),
            None => Self::whole(cluster(port)),
        }
    }

    /// Those that a `TLSRoute` is about; where it is gone, nowhere.
    pub(in crate::xds) fn named(
        mesh: &Mesh,
        route: &Name,
        cluster: impl Fn(&ServicePort) -> String,
    ) -> Self {
        let entry = mesh.tls_routes().get(route);
        let rules = entry.map(|entry| &entry.object.spec.rules[..]);
        Self::by(mesh, route, rules.unwrap_or_default(), cluster)
    }

    /// By the one rule of a route.
    fn by(
        mesh: &Mesh,
        route: &Name,
        rules: &[TcpRule],
        cluster: impl Fn(&ServicePort) -> String,
    ) -> Self {
        let rule = rules.first().filter(|rule| rule.refused.is_none());
        let backends = rule.into_iter().flat_map(|rule| &rule.backend_refs);
        let share = |backend: &BackendRef| ClusterWeight {
            name: match target(mesh, route, backend) {
                Some(target) => cluster(&target),
                None => NOWHERE.to_owned(),
            },
            weight: backend.weight,
        };
        let drawn = backends.filter(|backend| backend.weight > 0);
        let shares: Vec<ClusterWeight> = drawn.map(share).collect();
        let named = shares.iter().filter(|share| share.name != NOWHERE);
        Self {
            clusters: named.map(|share| share.name.as_str().into()).collect(),
            specifier: match shares.as_slice() {
                [] => ClusterSpecifier::Cluster(NOWHERE.to_owned()),
                [only] => ClusterSpecifier::Cluster(only.name.clone()),
                _ => ClusterSpecifier::WeightedClusters(WeightedCluster { clusters: shares }),
            },
        }
    }
}

/// What is spoken at a port, for a client. Where a route is about all connections, nothing but what it is about is looked for in them.
pub(in crate::xds) fn spoken(
    mesh: &Mesh,
    port: &ServicePort,
    client: Option<&str>,
) -> Option<Protocol> {
    let declared = protocol_of(mesh, port)?;
    if declared != Protocol::Detect {
        return Some(declared);
    }
    let holding = mesh.holding(&port.service, port.port, client);
    Some(match holding.first().map(|route| route.kind()) {
        Some(Kind::TlsRoute) => Protocol::Tls,
        Some(Kind::TcpRoute) => Protocol::Tcp,
        _ => declared,
    })
}

/// Whether a `TCPRoute` holds for a client's connections to a port.
pub(in crate::xds) fn is_routed(mesh: &Mesh, port: &ServicePort, client: Option<&str>) -> bool {
    !holding(mesh, port, client, Kind::TcpRoute).is_empty()
}

/// The `TLSRoute`s that hold for a client's connections to a port, each with the names that no earlier one has.
pub(in crate::xds) fn by_name<'a>(
    mesh: &'a Mesh,
    port: &ServicePort,
    client: Option<&str>,
) -> Vec<(&'a Name, Vec<String>)> {
    let mut taken = BTreeSet::new();
    let routes = holding(mesh, port, client, Kind::TlsRoute).into_iter();
    let found = routes.filter_map(|route| {
        let names = mesh.tls_routes().get(route)?.object.spec.hostnames.iter();
        let own: Vec<String> = names.filter(|name| taken.insert(*name)).cloned().collect();
        (!own.is_empty()).then_some((route, own))
    });
    found.collect()
}

/// The routes that hold for a client's connections to a port, where they are of this kind.
fn holding<'a>(
    mesh: &'a Mesh,
    port: &ServicePort,
    client: Option<&str>,
    kind: Kind,
) -> Vec<&'a Name> {
    let holding = mesh.holding(&port.service, port.port, client).into_iter();
    let of_kind = holding.filter(|route| route.kind() == kind);
    of_kind.map(|route| &route.name).collect()
}

/// Where a backend's share goes; none: nowhere.
fn target(mesh: &Mesh, route: &Name, backend: &BackendRef) -> Option<ServicePort> {
    let service = backend.service(route);
    let spec = &mesh.services().get(&service)?.object.spec;
    let port = spec.port(backend.port)?;
    let takes = backend.refused.is_none() && carries(port, Kind::TcpRoute);
    takes.then_some(ServicePort {
        service,
        port: port.port,
    })
}
