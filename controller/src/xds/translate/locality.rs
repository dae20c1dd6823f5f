//! How near endpoints are to a client, for clients that know it from priorities alone: the own zone first, then the own region, then everywhere; and before
//! them the own node, where a service wants that. Where it wants that nobody calls another node than the own, there are no others. All this depends on where
//! the client is, so these endpoints are the same only for clients of one place.
//!
//! A place is a text: `<region>/<zone>`, and of a pod `@<node>` after it.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xds_api::envoy::config::endpoint::v3::{
    ClusterLoadAssignment, LbEndpoint, LocalityLbEndpoints,
};
use xds_api::resource::Resource;

use super::TranslatedResource;
use super::any::locality;
use super::policy::policy;
use super::readiness::retain_eligible;
use super::workload;
use crate::model::kinds::{InternalTrafficPolicy, TrafficDistribution};
use crate::model::{Mesh, Name, ServiceEndpoint};
use crate::xds::names::ServicePortRef;
use crate::xds::scope::Dialect;

/// What stands before a node.
const NODE_SEPARATOR: char = '@';

fn location<'a>(locality: &'a str, node: &str) -> Cow<'a, str> {
    match node {
        "" => locality.into(),
        node => format!("{locality}{NODE_SEPARATOR}{node}").into(),
    }
}

/// Where a workload is; empty where that is unknown.
pub(crate) fn workload_location<'a>(mesh: &'a Mesh, name: &Name) -> Cow<'a, str> {
    let node = workload::instance(mesh, name).map_or("", |instance| &instance.node);
    location(workload::locality(mesh, name), node)
}

/// Where an endpoint is.
fn endpoint_location(endpoint: &ServiceEndpoint) -> String {
    location(&endpoint.locality, &endpoint.node).into_owned()
}

/// As much of a client's place as a service looks at. The native proxy knows by itself what is near, but where a service says what shall be.
pub(crate) fn relevant_location<'a>(
    dialect: Dialect,
    mesh: &Mesh,
    port: &ServicePortRef,
    client: &'a str,
) -> &'a str {
    // Of a pod that is called by its own address there is only one.
    let Some(service) = mesh.services().get(&port.service) else {
        return "";
    };
    match (service.object.spec.traffic_distribution, dialect) {
        _ if is_node_local(mesh, port) => client,
        (None, Dialect::Native) => "",
        (Some(TrafficDistribution::PreferSameNode), _) => client,
        _ => client.split(NODE_SEPARATOR).next().unwrap_or_default(),
    }
}

/// Whether clients of a port call their own node only.
fn is_node_local(mesh: &Mesh, port: &ServicePortRef) -> bool {
    let service = mesh.services().get(&port.service);
    let policy = service.map(|entry| entry.object.spec.internal_traffic_policy);
    policy == Some(InternalTrafficPolicy::Local)
}

/// All endpoints of a service's port, as a resource; `None` where there is no such port.
pub(super) fn endpoints(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client: &str,
    convert: impl Fn(&ServiceEndpoint) -> Option<LbEndpoint>,
) -> Option<TranslatedResource> {
    let service = mesh.services().get(&port.service)?;
    service.object.spec.port(port.port)?;
    let endpoints = mesh.endpoints(&port.service, port.port);
    let assignment = ClusterLoadAssignment {
        cluster_name: name.to_string(),
        endpoints: prioritized(mesh, port, client, endpoints, convert),
    };
    Some(TranslatedResource::new(
        Resource::new(name, &assignment),
        Vec::new(),
    ))
}

/// The endpoints of a port as clients at `here` see them, each as `told` has it.
pub(super) fn prioritized(
    mesh: &Mesh,
    port: &ServicePortRef,
    client: &str,
    mut endpoints: Vec<ServiceEndpoint>,
    convert: impl Fn(&ServiceEndpoint) -> Option<LbEndpoint>,
) -> Vec<LocalityLbEndpoints> {
    if is_node_local(mesh, port) {
        // Who is on no node has nobody beside it.
        let client_node = client.split_once(NODE_SEPARATOR).map(|(_, node)| node);
        endpoints.retain(|endpoint| client_node == Some(endpoint.node.as_str()));
    }
    retain_eligible(mesh, &port.service, &mut endpoints);
    let endpoints = endpoints.iter();
    let located =
        endpoints.filter_map(|endpoint| Some((endpoint_location(endpoint), convert(endpoint)?)));
    group_by_locality(effective_location(mesh, port, client), located)
}

/// Where the clients of a port are, as far as that matters: a balancer that hashes takes the same endpoint for everybody.
fn effective_location<'a>(mesh: &Mesh, port: &ServicePortRef, client: &'a str) -> &'a str {
    match policy(mesh, port).balancer.algorithm.uses_hash() {
        true => "",
        false => client,
    }
}

/// Endpoints, each with its place, by locality. Priorities are counted from 0 without gaps, as they must be: of what is near to `here` nothing may be
/// there.
fn group_by_locality(
    client: &str,
    endpoints: impl IntoIterator<Item = (String, LbEndpoint)>,
) -> Vec<LocalityLbEndpoints> {
    let (client, client_node) = client.split_once(NODE_SEPARATOR).unwrap_or((client, ""));
    // `eu/` is `eu`, and gRPC refuses all endpoints where one locality stands twice.
    let client = client.trim_end_matches('/');
    let mut localities: BTreeMap<(String, bool), Vec<LbEndpoint>> = BTreeMap::new();
    for (server, endpoint) in endpoints {
        let (server, node) = server.split_once(NODE_SEPARATOR).unwrap_or((&server, ""));
        let server = server.trim_end_matches('/');
        let same_node = !client_node.is_empty() && node == client_node;
        let group = localities.entry((server.to_owned(), same_node));
        group.or_default().push(endpoint);
    }
    let distance = |(server, same_node): &(String, bool)| match same_node {
        true => Distance::Node,
        false => distance(client, server),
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

/// Who does not know where it stands is near to all.
fn distance(client: &str, server: &str) -> Distance {
    fn region(locality: &str) -> &str {
        locality.split('/').next().unwrap_or_default()
    }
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
            let actual: Vec<_> = group_by_locality(client, endpoints)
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
        let actual = group_by_locality("eu/", server).into_iter();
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
            let actual = group_by_locality(client, endpoints).into_iter();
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
