//! Topology-aware routing (`service.kubernetes.io/topology-mode: Auto`). Pure.
//!
//! Like Kubernetes' `endpointslice/topologycache`, this assumes that a zone's traffic is
//! proportional to its CPU, and keeps traffic in its zone only if no endpoint is overloaded by more
//! than 20%. Kubernetes lends endpoints to a zone that has too few; the mesh falls back to using
//! all endpoints.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::runtime::watcher::Event;

use crate::translate::{self, ZONE};
use controller_model::{Health, Mesh, ObservedObject, ServiceEndpoint};

/// The older annotation takes precedence, as in Kubernetes.
const ANNOTATIONS: [&str; 2] = [
    "service.kubernetes.io/topology-aware-hints",
    "service.kubernetes.io/topology-mode",
];
/// Ports whose endpoints are counted. A pod is ready on all ports or none, and the leader recounts
/// on every change of the mesh.
const COUNTED_PORTS: usize = 4;
/// How far an endpoint's load may exceed its fair share.
const MAX_OVERLOAD_PERCENT: u64 = 20;
/// Nodes with one of these labels are not counted.
const EXCLUDED_NODE_LABELS: [&str; 2] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
];

/// Allocatable CPU of each zone, in millicores. Empty if any node lacks its CPU or zone.
pub(crate) type ZoneCapacity = BTreeMap<String, u64>;

/// Whether a Service has the `Auto` topology mode, which overrides its `trafficDistribution`.
pub(crate) fn is_auto(metadata: &ObjectMeta) -> bool {
    let annotations = metadata.annotations.as_ref();
    let mode = ANNOTATIONS.iter().find_map(|name| annotations?.get(*name));
    mode.is_some_and(|mode| mode == "Auto" || mode == "auto")
}

/// Translates such a Service twice: with cluster-wide routing, and with same-zone routing.
pub(crate) fn variants(service: &core::Service) -> Option<Box<[ObservedObject; 2]>> {
    let with = |distribution: Option<&str>| {
        let mut service = service.clone();
        service.spec.as_mut()?.traffic_distribution = distribution.map(str::to_owned);
        translate::service(&service)
    };
    Some(Box::new([with(None)?, with(Some("PreferSameZone"))?]))
}

/// Selects the variant that applies. Keeps the current one until the nodes are known.
pub(crate) fn select_variant<'a>(
    [any_zone, same_zone]: &'a [ObservedObject; 2],
    zones: Option<&ZoneCapacity>,
    mesh: &Mesh,
) -> &'a ObservedObject {
    let name = &any_zone.key.name;
    let prefer_zone = mesh.services().get(name).is_some_and(|entry| {
        let spec = &entry.object.spec;
        let mut ports = spec.ports.iter().take(COUNTED_PORTS);
        match zones {
            Some(zones) => ports.all(|port| is_balanced(zones, &mesh.endpoints(name, port.port))),
            None => spec.traffic_distribution.is_some(),
        }
    });
    if prefer_zone { same_zone } else { any_zone }
}

/// Whether each zone's share of endpoints matches its share of CPU, within the allowed overload.
fn is_balanced(zones: &ZoneCapacity, endpoints: &[ServiceEndpoint]) -> bool {
    let mut counts = BTreeMap::<&str, u64>::new();
    for endpoint in endpoints {
        if endpoint.health == Health::Healthy {
            *counts.entry(&endpoint.locality).or_default() += 1;
        }
    }
    let (endpoints, millicores) = (counts.values().sum::<u64>(), zones.values().sum::<u64>());
    let has_enough = |(zone, zone_millicores): (&String, &u64)| {
        let counts = counts.get(zone.as_str()).copied().unwrap_or_default();
        counts * millicores * (100 + MAX_OVERLOAD_PERCENT) >= endpoints * zone_millicores * 100
    };
    // The traffic from a zone without nodes is unknown.
    zones.len() > 1
        && endpoints > 0
        && counts.keys().all(|zone| zones.contains_key(*zone))
        && zones.iter().all(has_enough)
}

/// The zone and CPU of each counted node.
#[derive(Debug, Default)]
pub(crate) struct NodeCapacities {
    by_name: BTreeMap<String, (String, u64)>,
    reported: Option<ZoneCapacity>,
}

impl NodeCapacities {
    /// Applies a watch event. Returns the zone capacities if they are complete and have changed.
    pub(crate) fn handle_event(&mut self, event: &Event<core::Node>) -> Option<ZoneCapacity> {
        match event {
            Event::Init => self.by_name.clear(),
            Event::Apply(node) | Event::InitApply(node) => self.put(node),
            Event::Delete(node) => drop(self.by_name.remove(node.metadata.name.as_deref()?)),
            Event::InitDone => {}
        }
        if matches!(event, Event::Init | Event::InitApply(_)) {
            return None;
        }
        let zones = self.zones();
        let is_new = self.reported.as_ref() != Some(&zones);
        is_new.then(|| self.reported.insert(zones).clone())
    }

    fn put(&mut self, node: &core::Node) {
        let Some(name) = node.metadata.name.clone() else {
            return;
        };
        let labels = node.metadata.labels.as_ref();
        let has = |label: &str| labels.is_some_and(|labels| labels.contains_key(label));
        let status = node.status.as_ref();
        let conditions = status.and_then(|item| item.conditions.as_ref());
        let mut conditions = conditions.into_iter().flatten();
        let is_ready = conditions.any(|item| item.type_ == "Ready" && item.status == "True");
        if !is_ready || EXCLUDED_NODE_LABELS.into_iter().any(has) {
            self.by_name.remove(&name);
            return;
        }
        let capacity = status.and_then(|item| item.allocatable.as_ref()?.get("cpu"));
        let millicores = capacity.map_or(0, |item| parse_millicores(&item.0));
        let zone = has(ZONE).then(|| translate::locality(node));
        self.by_name
            .insert(name, (zone.unwrap_or_default(), millicores));
    }

    fn zones(&self) -> ZoneCapacity {
        let mut zones = ZoneCapacity::new();
        for (zone, millicores) in self.by_name.values() {
            if zone.is_empty() || *millicores == 0 {
                return ZoneCapacity::new();
            }
            *zones.entry(zone.clone()).or_default() += millicores;
        }
        zones
    }
}

/// Parses a CPU quantity such as `4` or `3920m`. Returns 0 if it is invalid.
fn parse_millicores(quantity: &str) -> u64 {
    xds_api::quantity::parse(quantity).map_or(0, |cores| (cores * 1_000.0).round() as u64)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;
    use controller_model::{MeshMode, Name};

    fn node(name: &str, zone: &str, cpu: &str, ready: &str) -> core::Node {
        let mut labels = json!({"topology.kubernetes.io/region": "eu"});
        match zone {
            "" => {}
            "control" => labels[EXCLUDED_NODE_LABELS[0]] = json!(""),
            zone => labels[ZONE] = json!(zone),
        }
        let node = json!({
            "metadata": {"name": name, "labels": labels},
            "status": {"allocatable": {"cpu": cpu}, "conditions": [{"type": "Ready", "status": ready}]},
        });
        serde_json::from_value(node).unwrap()
    }

    fn zones(all: &[(&str, u64)]) -> ZoneCapacity {
        let all = all.iter();
        all.map(|(zone, millicores)| ((*zone).to_owned(), *millicores))
            .collect()
    }

    #[test]
    fn zone_capacity_is_the_cpu_of_its_ready_nodes() {
        let mut nodes = NodeCapacities::default();
        let list = [
            node("one", "a", "3920m", "True"),
            node("two", "a", "4", "True"),
            node("three", "b", "2", "True"),
            node("four", "b", "64", "False"),
            node("five", "control", "8", "True"),
        ];
        assert_eq!(nodes.handle_event(&Event::Init), None);
        for node in list {
            assert_eq!(nodes.handle_event(&Event::InitApply(node)), None);
        }
        let all = zones(&[("eu/a", 7920), ("eu/b", 2000)]);
        assert_eq!(nodes.handle_event(&Event::InitDone), Some(all));
        let same = node("two", "a", "4", "True");
        assert_eq!(nodes.handle_event(&Event::Apply(same.clone())), None);
        let rest = zones(&[("eu/a", 3920), ("eu/b", 2000)]);
        assert_eq!(nodes.handle_event(&Event::Delete(same)), Some(rest));
        for unclear in [node("six", "", "4", "True"), node("six", "b", "", "True")] {
            nodes.handle_event(&Event::Apply(unclear));
            assert_eq!(nodes.reported, Some(ZoneCapacity::new()));
        }
    }

    #[test]
    fn traffic_stays_in_zone_up_to_20_percent_overload() {
        let check = |capacity: &[(&str, u64)], endpoints: &[(&str, usize)], expected: bool| {
            let at = |zone: &str, health| ServiceEndpoint {
                name: Name::new("shop", "web"),
                addresses: Vec::new(),
                port: 80,
                health,
                draining: false,
                mesh: MeshMode::Native,
                mesh_port: 4743,
                dials_application_port: false,
                identity: String::new(),
                locality: zone.to_owned(),
                node: String::new(),
                changed_at: 1,
                protocol: None,
            };
            let all = endpoints.iter();
            let all = all.flat_map(|(zone, count)| vec![at(zone, Health::Healthy); *count]);
            // An unhealthy endpoint does not count.
            let all: Vec<_> = all.chain([at("a", Health::Unhealthy)]).collect();
            let found = is_balanced(&zones(capacity), &all);
            assert_eq!(found, expected, "{capacity:?}: {endpoints:?}");
        };
        let even = [("a", 4000), ("b", 4000), ("c", 4000)];
        check(&even, &[("a", 1), ("b", 1), ("c", 1)], true);
        check(&even, &[("a", 2), ("b", 1), ("c", 1)], false);
        check(&even, &[("a", 7), ("b", 6), ("c", 5)], true);
        check(&even, &[("a", 8), ("b", 6), ("c", 4)], false);
        check(&even, &[("a", 4), ("b", 4)], false);
        check(&even, &[], false);
        check(&even, &[("a", 3), ("b", 3), ("c", 3), ("d", 1)], false);
        check(&[("a", 4000)], &[("a", 3)], false);
        check(&[], &[("a", 3), ("b", 3)], false);
        let uneven = [("a", 8000), ("b", 2000)];
        check(&uneven, &[("a", 3), ("b", 3)], false);
        check(&uneven, &[("a", 8), ("b", 2)], true);
    }

    #[test]
    fn older_annotation_takes_precedence() {
        let check = |annotations: serde_json::Value, expected: bool| {
            let metadata = serde_json::from_value(json!({"annotations": annotations}));
            assert_eq!(is_auto(&metadata.unwrap()), expected, "{annotations}");
        };
        let [older, newer] = ANNOTATIONS;
        check(json!({}), false);
        check(json!({newer: "Auto"}), true);
        check(json!({older: "auto"}), true);
        check(json!({newer: "Disabled"}), false);
        check(json!({older: "disabled", newer: "Auto"}), false);
    }
}
