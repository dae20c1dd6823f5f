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

use super::Translated;
use super::any::locality;
use super::policy::policy;
use super::readiness::retain_eligible;
use super::workload;
use crate::model::kinds::{InternalTrafficPolicy, TrafficDistribution};
use crate::model::{Endpoint, Mesh, Name};
use crate::xds::names::ServicePort;
use crate::xds::scope::Dialect;

/// What stands before a node.
const AT: char = '@';

fn text<'a>(locality: &'a str, node: &str) -> Cow<'a, str> {
    match node {
        "" => locality.into(),
        node => format!("{locality}{AT}{node}").into(),
    }
}

/// Where a workload is; empty where that is unknown.
pub(crate) fn place<'a>(mesh: &'a Mesh, name: &Name) -> Cow<'a, str> {
    let node = workload::instance(mesh, name).map_or("", |instance| &instance.node);
    text(workload::locality(mesh, name), node)
}

/// Where an endpoint is.
fn of(endpoint: &Endpoint) -> String {
    text(&endpoint.locality, &endpoint.node).into_owned()
}

/// As much of a client's place as a service looks at. The native proxy knows by itself what is near, but where a service says what shall be.
pub(crate) fn looked_at<'a>(
    dialect: Dialect,
    mesh: &Mesh,
    port: &ServicePort,
    here: &'a str,
) -> &'a str {
    // Of a pod that is called by its own address there is only one.
    let Some(service) = mesh.services().get(&port.service) else {
        return "";
    };
    match (service.object.spec.traffic_distribution, dialect) {
        _ if is_local(mesh, port) => here,
        (None, Dialect::Native) => "",
        (Some(TrafficDistribution::PreferSameNode), _) => here,
        _ => here.split(AT).next().unwrap_or_default(),
    }
}

/// Whether clients of a port call their own node only.
fn is_local(mesh: &Mesh, port: &ServicePort) -> bool {
    let service = mesh.services().get(&port.service);
    let policy = service.map(|entry| entry.object.spec.internal_traffic_policy);
    policy == Some(InternalTrafficPolicy::Local)
}

/// All endpoints of a service's port, as a resource; `None` where there is no such port.
pub(super) fn endpoints(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePort,
    here: &str,
    told: impl Fn(&Endpoint) -> Option<LbEndpoint>,
) -> Option<Translated> {
    let service = mesh.services().get(&port.service)?;
    service.object.spec.port(port.port)?;
    let endpoints = mesh.endpoints(&port.service, port.port);
    let assignment = ClusterLoadAssignment {
        cluster_name: name.to_string(),
        endpoints: seen(mesh, port, here, endpoints, told),
    };
    Some(Translated::new(
        Resource::new(name, &assignment),
        Vec::new(),
    ))
}

/// The endpoints of a port as clients at `here` see them, each as `told` has it.
pub(super) fn seen(
    mesh: &Mesh,
    port: &ServicePort,
    here: &str,
    mut endpoints: Vec<Endpoint>,
    told: impl Fn(&Endpoint) -> Option<LbEndpoint>,
) -> Vec<LocalityLbEndpoints> {
    if is_local(mesh, port) {
        // Who is on no node has nobody beside it.
        let own_node = here.split_once(AT).map(|(_, node)| node);
        endpoints.retain(|endpoint| own_node == Some(endpoint.node.as_str()));
    }
    retain_eligible(mesh, &port.service, &mut endpoints);
    let endpoints = endpoints.iter();
    let placed = endpoints.filter_map(|endpoint| Some((of(endpoint), told(endpoint)?)));
    groups(matters(mesh, port, here), placed)
}

/// Where the clients of a port are, as far as that matters: a balancer that hashes takes the same endpoint for everybody.
fn matters<'a>(mesh: &Mesh, port: &ServicePort, here: &'a str) -> &'a str {
    match policy(mesh, port).balancer.algorithm.hashes() {
        true => "",
        false => here,
    }
}

/// Endpoints, each with its place, by locality. Priorities are counted from 0 without gaps, as they must be: of what is near to `here` nothing may be
/// there.
fn groups(
    here: &str,
    endpoints: impl IntoIterator<Item = (String, LbEndpoint)>,
) -> Vec<LocalityLbEndpoints> {
    let (here, own_node) = here.split_once(AT).unwrap_or((here, ""));
    // `eu/` is `eu`, and gRPC refuses all endpoints where one locality stands twice.
    let here = here.trim_end_matches('/');
    let mut localities: BTreeMap<(String, bool), Vec<LbEndpoint>> = BTreeMap::new();
    for (there, endpoint) in endpoints {
        let (there, node) = there.split_once(AT).unwrap_or((&there, ""));
        let there = there.trim_end_matches('/');
        let beside = !own_node.is_empty() && node == own_node;
        let group = localities.entry((there.to_owned(), beside));
        group.or_default().push(endpoint);
    }
    let distance = |(there, beside): &(String, bool)| match beside {
        true => Distance::Node,
        false => distance(here, there),
    };
    let distances = localities.keys().map(distance);
    let nearest_first: BTreeSet<Distance> = distances.collect();
    let group = |(there, lb_endpoints): ((String, bool), Vec<LbEndpoint>)| {
        let nearer = nearest_first.range(..distance(&there));
        LocalityLbEndpoints {
            locality: locality(&there.0),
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
    Elsewhere,
}

/// Who does not know where it stands is near to all.
fn distance(here: &str, there: &str) -> Distance {
    fn region(locality: &str) -> &str {
        locality.split('/').next().unwrap_or_default()
    }
    if here.is_empty() || here == there {
        Distance::Zone
    } else if region(here) == region(there) {
        Distance::Region
    } else {
        Distance::Elsewhere
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_come_first_and_no_priority_is_left_out() {
        let check = |here: &str, there: &[(&str, u32)]| {
            let endpoints = there
                .iter()
                .map(|(there, _)| ((*there).to_owned(), LbEndpoint::default()));
            let found: Vec<_> = groups(here, endpoints)
                .into_iter()
                .map(|group| (group.locality, group.priority))
                .collect();
            let expected: Vec<_> = there
                .iter()
                .map(|(there, priority)| (locality(there), *priority))
                .collect();
            assert_eq!(found, expected, "{here:?}");
        };
        let all = ["", "eu", "eu/a", "eu/b", "eux/a", "us/a"];
        let at = |priorities: [u32; 6]| all.into_iter().zip(priorities).collect::<Vec<_>>();
        check("", &at([0; 6]));
        check("eu/a", &at([2, 1, 0, 1, 2, 2]));
        check("eu/c", &at([1, 0, 0, 0, 1, 1]));
        check("eu", &at([2, 0, 1, 1, 2, 2]));
        check("asia/a", &at([0; 6]));
        check("eu/a", &[("eu/a", 0), ("us/a", 1)]);
        check("eu/a", &[("us/a", 0)]);
        check("eu/a", &[]);
        check("eu/a@one", &[("eu/a", 0), ("eu/b", 1)]);
    }

    #[test]
    fn a_region_without_a_zone_is_one_place_however_it_is_written() {
        let there = ["eu", "eu/", "us"].map(|one| (one.to_owned(), LbEndpoint::default()));
        let found = groups("eu/", there).into_iter();
        let found: Vec<_> = found
            .map(|group| (group.lb_endpoints.len(), group.priority))
            .collect();
        assert_eq!(found, [(2, 0), (1, 1)]);
    }

    #[test]
    fn those_on_the_same_node_come_first() {
        let there = ["eu/a@one", "eu/a@two", "eu/b@one", "eu/b@three", "@four"];
        let check = |here: &str, expected: &[(&str, u32, usize)]| {
            let endpoints = there.map(|there| (there.to_owned(), LbEndpoint::default()));
            let found = groups(here, endpoints).into_iter();
            let found: Vec<_> = found
                .map(|group| (group.locality, group.priority, group.lb_endpoints.len()))
                .collect();
            let expected = expected.iter();
            let expected: Vec<_> = expected
                .map(|(there, priority, count)| (locality(there), *priority, *count))
                .collect();
            assert_eq!(found, expected, "{here:?}");
        };
        check(
            "eu/a@two",
            &[("", 3, 1), ("eu/a", 1, 1), ("eu/a", 0, 1), ("eu/b", 2, 2)],
        );
        check("eu/a", &[("", 2, 1), ("eu/a", 0, 2), ("eu/b", 1, 2)]);
        check("@four", &[("", 0, 1), ("eu/a", 1, 2), ("eu/b", 1, 2)]);
    }
}
