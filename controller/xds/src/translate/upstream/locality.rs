//! Locality-aware load balancing by xDS priorities. A Service can ask its clients to prefer their
//! node or zone, and then their region, or allow only their node. Otherwise, only hosts prefer
//! their region. Endpoints are therefore shared only between clients in the same location.
//!
//! A location is the string `<region>/<zone>`, followed by `@<node>` for a pod.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xds_api::envoy::config::endpoint::v3::{LbEndpoint, LocalityLbEndpoints};

use super::policy::policy;
use super::readiness::retain_eligible;
use super::{assignment, same_host};
use crate::names::ServicePortRef;
use crate::scope::Dialect;
use crate::translate::messages::locality;
use crate::translate::{TranslatedResource, workload};
use controller_model::kinds::{InternalTrafficPolicy, TrafficDistribution};
use controller_model::peering::imported_name;
use controller_model::upgrade::BALANCING_LEVEL;
use controller_model::{Mesh, Name, ServiceEndpoint};

/// Separates the locality from the node in a location.
const NODE_SEPARATOR: char = '@';

fn location<'a>(locality: &'a str, node: &str) -> Cow<'a, str> {
    match node {
        "" => locality.into(),
        node => format!("{locality}{NODE_SEPARATOR}{node}").into(),
    }
}

/// Returns a workload's location, or an empty string if it is unknown.
pub(crate) fn workload_location<'a>(dialect: Dialect, mesh: &'a Mesh, name: &Name) -> Cow<'a, str> {
    let node = mesh.instance(name).map_or("", |instance| &instance.node);
    let location = location(workload::locality(mesh, name), node);
    match same_host::prefix(dialect, mesh, name) {
        Some(prefix) => (prefix + &location).into(),
        None => location,
    }
}

/// Returns an endpoint's location.
fn endpoint_location(endpoint: &ServiceEndpoint) -> String {
    location(&endpoint.locality, &endpoint.node).into_owned()
}

/// Returns the region of a locality, or of a host's location.
fn region(locality: &str) -> &str {
    locality.split('/').next().unwrap_or_default()
}

/// Returns the locality preference that a Service or an import asks for.
fn traffic_distribution(mesh: &Mesh, service: &Name) -> Option<TrafficDistribution> {
    if mesh.level() < BALANCING_LEVEL && imported_name(service).is_some() {
        return None;
    }
    mesh.service(service)?.traffic_distribution
}

/// Returns whether any client's location may affect a service's endpoints. Without a traffic
/// distribution, the native proxy gets no priorities: on a host, it prefers its region itself.
pub(crate) fn depends_on_location(dialect: Dialect, mesh: &Mesh, port: &ServicePortRef) -> bool {
    // A pod that is dialled by address is the only endpoint.
    mesh.service(&port.service).is_some()
        && (dialect != Dialect::Native
            || is_node_local(mesh, port)
            || traffic_distribution(mesh, &port.service).is_some())
}

/// Returns the part of a client's location that affects a service's endpoints.
pub(crate) fn relevant_location<'a>(
    dialect: Dialect,
    mesh: &Mesh,
    port: &ServicePortRef,
    client: &'a str,
) -> &'a str {
    if !depends_on_location(dialect, mesh, port) {
        return "";
    }
    let (prefix, location) = same_host::split(client);
    let zone = location.split(NODE_SEPARATOR).next().unwrap_or_default();
    let is_pod = location.contains(NODE_SEPARATOR);
    let relevant = match traffic_distribution(mesh, &port.service) {
        _ if is_node_local(mesh, port) => location,
        Some(TrafficDistribution::PreferSameNode) => location,
        Some(TrafficDistribution::PreferSameZone | TrafficDistribution::PreferClose) => zone,
        None if mesh.level() < BALANCING_LEVEL => zone,
        None if is_pod => "",
        None => region(location),
    };
    if same_host::may_serve(mesh, &port.service, prefix) {
        &client[..prefix.len() + relevant.len()]
    } else {
        relevant
    }
}

/// Returns whether clients of a port may use only endpoints on their own node.
pub(crate) fn is_node_local(mesh: &Mesh, port: &ServicePortRef) -> bool {
    let service = mesh.service(&port.service);
    let policy = service.map(|spec| spec.internal_traffic_policy);
    policy == Some(InternalTrafficPolicy::Local)
}

/// Builds the EDS resource of a service port. Returns `None` if the port does not exist.
pub(crate) fn endpoints(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client: &str,
    convert: impl Fn(&ServiceEndpoint) -> Option<LbEndpoint>,
) -> Option<TranslatedResource> {
    mesh.service_port(&port.service, port.port)?;
    let mut endpoints = mesh.endpoints(&port.service, port.port);
    let client = same_host::use_mesh_port(client, &mut endpoints);
    let groups = prioritized(mesh, port, client, endpoints, convert);
    Some(assignment(name, groups))
}

/// Filters and prioritizes a port's endpoints for a client's location, converting each with
/// `convert`.
pub(crate) fn prioritized(
    mesh: &Mesh,
    port: &ServicePortRef,
    client: &str,
    endpoints: Vec<ServiceEndpoint>,
    convert: impl Fn(&ServiceEndpoint) -> Option<LbEndpoint>,
) -> Vec<LocalityLbEndpoints> {
    let located = eligible(mesh, port, client, endpoints, convert);
    assign_priorities(mesh, port, client, located)
}

/// Returns the endpoints that a client may use, each with its location.
pub(crate) fn eligible(
    mesh: &Mesh,
    port: &ServicePortRef,
    client: &str,
    mut endpoints: Vec<ServiceEndpoint>,
    convert: impl Fn(&ServiceEndpoint) -> Option<LbEndpoint>,
) -> Vec<(String, LbEndpoint)> {
    if is_node_local(mesh, port) {
        // A client without a node has no node-local endpoints.
        let client_node = client.split_once(NODE_SEPARATOR).map(|(_, node)| node);
        endpoints.retain(|endpoint| client_node == Some(endpoint.node.as_str()));
    }
    retain_eligible(mesh, &port.service, &mut endpoints);
    let located = endpoints
        .iter()
        .filter_map(|endpoint| Some((endpoint_location(endpoint), convert(endpoint)?)));
    located.collect()
}

/// Groups `(location, endpoint)` pairs, with the priorities that a port gives a client.
pub(crate) fn assign_priorities(
    mesh: &Mesh,
    port: &ServicePortRef,
    client: &str,
    endpoints: Vec<(String, LbEndpoint)>,
) -> Vec<LocalityLbEndpoints> {
    // A hashing balancer must pick the same endpoint for all clients.
    if policy(mesh, port).balancer.algorithm.uses_hash() {
        return group_by_locality("", Distance::Remote, endpoints);
    }
    let has_distribution = traffic_distribution(mesh, &port.service).is_some();
    let equal_within = if has_distribution || mesh.level() < BALANCING_LEVEL {
        Distance::Node
    } else {
        Distance::Region
    };
    group_by_locality(client, equal_within, endpoints)
}

/// Groups `(location, endpoint)` pairs by locality and assigns priorities. xDS requires these to
/// count from 0 without gaps, even if some distance has no endpoints. All endpoints up to the
/// distance `equal_within` share a priority.
fn group_by_locality(
    client: &str,
    equal_within: Distance,
    endpoints: impl IntoIterator<Item = (String, LbEndpoint)>,
) -> Vec<LocalityLbEndpoints> {
    let (client, client_node) = client.split_once(NODE_SEPARATOR).unwrap_or((client, ""));
    // Normalize `eu/` to `eu`, because gRPC NACKs an assignment with a duplicate locality.
    let client = client.trim_end_matches('/');
    let mut localities: BTreeMap<(String, bool), Vec<LbEndpoint>> = BTreeMap::new();
    for (server, endpoint) in endpoints {
        let (server, node) = server.split_once(NODE_SEPARATOR).unwrap_or((&server, ""));
        let server = server.trim_end_matches('/');
        let same_node = !client_node.is_empty() && node == client_node;
        let group = localities.entry((server.to_owned(), same_node));
        group.or_default().push(endpoint);
    }
    let distance = |(server, same_node): &(String, bool)| {
        let actual = if *same_node {
            Distance::Node
        } else {
            distance(client, server)
        };
        actual.max(equal_within)
    };
    let distances = localities.keys().map(distance);
    let nearest_first: BTreeSet<Distance> = distances.collect();
    let group = |(server, lb_endpoints): ((String, bool), Vec<LbEndpoint>)| {
        let nearer = nearest_first.range(..distance(&server));
        LocalityLbEndpoints {
            locality: locality(&server.0),
            lb_endpoints,
            priority: nearer.map(|_| 1).sum(),
            ..Default::default()
        }
    };
    localities.into_iter().map(group).collect()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Distance {
    Node,
    Zone,
    Region,
    Remote,
}

/// Returns the distance between localities. A client without a locality is near every endpoint.
fn distance(client: &str, server: &str) -> Distance {
    if client.is_empty() || client == server {
        Distance::Zone
    } else if region(client) == region(server) {
        Distance::Region
    } else {
        Distance::Remote
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priorities_are_nearest_first_without_gaps() {
        let check = |client: &str, server: &[(&str, u32)]| {
            let endpoints = server
                .iter()
                .map(|(server, _)| ((*server).to_owned(), LbEndpoint::default()));
            let actual: Vec<_> = group_by_locality(client, Distance::Node, endpoints)
                .into_iter()
                .map(|group| (group.locality, group.priority))
                .collect();
            let expected: Vec<_> = server
                .iter()
                .map(|(server, priority)| (locality(server), *priority))
                .collect();
            assert_eq!(actual, expected, "{client:?}");
        };
        let all = ["", "eu", "eu/a", "eu/b", "eux/a", "us/a"];
        let with_priorities =
            |priorities: [u32; 6]| all.into_iter().zip(priorities).collect::<Vec<_>>();
        check("", &with_priorities([0; 6]));
        check("eu/a", &with_priorities([2, 1, 0, 1, 2, 2]));
        check("eu/c", &with_priorities([1, 0, 0, 0, 1, 1]));
        check("eu", &with_priorities([2, 0, 1, 1, 2, 2]));
        check("asia/a", &with_priorities([0; 6]));
        check("eu/a", &[("eu/a", 0), ("us/a", 1)]);
        check("eu/a", &[("us/a", 0)]);
        check("eu/a", &[]);
        check("eu/a@one", &[("eu/a", 0), ("eu/b", 1)]);
    }

    #[test]
    fn trailing_slash_does_not_create_a_second_locality() {
        let server = ["eu", "eu/", "us"].map(|name| (name.to_owned(), LbEndpoint::default()));
        let actual = group_by_locality("eu/", Distance::Node, server).into_iter();
        let actual: Vec<_> = actual
            .map(|group| (group.lb_endpoints.len(), group.priority))
            .collect();
        assert_eq!(actual, [(2, 0), (1, 1)]);
    }

    #[test]
    fn same_node_endpoints_come_first() {
        let server = ["eu/a@one", "eu/a@two", "eu/b@one", "eu/b@three", "@four"];
        let check = |client: &str, expected: &[(&str, u32, usize)]| {
            let endpoints = server.map(|server| (server.to_owned(), LbEndpoint::default()));
            let actual = group_by_locality(client, Distance::Node, endpoints).into_iter();
            let actual: Vec<_> = actual
                .map(|group| (group.locality, group.priority, group.lb_endpoints.len()))
                .collect();
            let expected = expected.iter();
            let expected: Vec<_> = expected
                .map(|(server, priority, count)| (locality(server), *priority, *count))
                .collect();
            assert_eq!(actual, expected, "{client:?}");
        };
        check(
            "eu/a@two",
            &[("", 3, 1), ("eu/a", 1, 1), ("eu/a", 0, 1), ("eu/b", 2, 2)],
        );
        check("eu/a", &[("", 2, 1), ("eu/a", 0, 2), ("eu/b", 1, 2)]);
        check("@four", &[("", 0, 1), ("eu/a", 1, 2), ("eu/b", 1, 2)]);
    }
}
