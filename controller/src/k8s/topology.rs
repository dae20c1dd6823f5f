//! Services that let the cluster say whether zones keep to themselves (`service.kubernetes.io/topology-mode: Auto`). Pure.
//!
//! Kubernetes' own controller (`endpointslice/topologycache`) takes it that each zone calls by its part of the nodes' processors, and lets zones keep to
//! themselves only while no endpoint gets a fifth more calls by that. Where a zone lacks endpoints it gives it some of another's; the mesh has no such
//! thing, and lets everybody call all of them then.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1 as core;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::runtime::watcher::Event;

use super::translate::{self, ZONE};
use crate::model::{Endpoint, Health, Mesh, ObservedObject};

/// The older name holds where both are there, as in Kubernetes.
const ANNOTATIONS: [&str; 2] = [
    "service.kubernetes.io/topology-aware-hints",
    "service.kubernetes.io/topology-mode",
];
/// The ports of a service whose endpoints are counted: a pod is ready at all of them or at none, and whoever leads counts anew with each change of the
/// mesh.
const COUNTED_PORTS: usize = 4;
/// How much more than its share an endpoint may get, in percent.
const OVERLOAD: u64 = 20;
/// Nodes with one of these labels take no part.
const APART: [&str; 2] = [
    "node-role.kubernetes.io/control-plane",
    "node-role.kubernetes.io/master",
];

/// The processors of the nodes in each zone, in thousandths. None at all: some node does not say what it has, or where it stands.
pub(super) type Zones = BTreeMap<String, u64>;

/// Whether a service lets the cluster say it; it says nothing itself then.
pub(super) fn is_auto(metadata: &ObjectMeta) -> bool {
    let annotations = metadata.annotations.as_ref();
    let mut said = ANNOTATIONS
        .iter()
        .filter_map(|name| annotations?.get(*name));
    said.next()
        .is_some_and(|said| said == "Auto" || said == "auto")
}

/// Such a service as it is where everybody calls all endpoints, and where zones keep to themselves.
pub(super) fn both(service: &core::Service) -> Option<Box<[ObservedObject; 2]>> {
    let with = |distribution: Option<&str>| {
        let mut service = service.clone();
        service.spec.as_mut()?.traffic_distribution = distribution.map(str::to_owned);
        translate::service(&service)
    };
    Some(Box::new([with(None)?, with(Some("PreferSameZone"))?]))
}

/// Which of both it is now. Before the nodes are known it stays what it was.
pub(super) fn chosen<'a>(
    [all, near]: &'a [ObservedObject; 2],
    zones: Option<&Zones>,
    mesh: &Mesh,
) -> &'a ObservedObject {
    let name = &all.key.name;
    let keep = mesh.services().get(name).is_some_and(|entry| {
        let spec = &entry.object.spec;
        let mut ports = spec.ports.iter().take(COUNTED_PORTS);
        match zones {
            Some(zones) => ports.all(|port| can_keep(zones, &mesh.endpoints(name, port.port))),
            None => spec.traffic_distribution.is_some(),
        }
    });
    if keep { near } else { all }
}

/// Whether each zone has as large a part of the endpoints as of the processors, less what the others of the zone can take.
fn can_keep(zones: &Zones, endpoints: &[Endpoint]) -> bool {
    let mut here = BTreeMap::<&str, u64>::new();
    for endpoint in endpoints.iter().filter(|one| one.health == Health::Healthy) {
        *here.entry(&endpoint.locality).or_default() += 1;
    }
    let (endpoints, processors) = (here.values().sum::<u64>(), zones.values().sum::<u64>());
    let has_enough = |(zone, own): (&String, &u64)| {
        let here = here.get(zone.as_str()).copied().unwrap_or_default();
        here * processors * (100 + OVERLOAD) >= endpoints * own * 100
    };
    // Nobody knows who calls from where there is no node.
    zones.len() > 1
        && endpoints > 0
        && here.keys().all(|zone| zones.contains_key(*zone))
        && zones.iter().all(has_enough)
}

/// The nodes that take part: where each stands, and its processors.
#[derive(Debug, Default)]
pub(super) struct Nodes {
    all: BTreeMap<String, (String, u64)>,
    told: Option<Zones>,
}

impl Nodes {
    /// Takes what a watch says; answers what there is in each zone where that is known and has changed.
    pub(super) fn take(&mut self, event: &Event<core::Node>) -> Option<Zones> {
        match event {
            Event::Init => self.all.clear(),
            Event::Apply(node) | Event::InitApply(node) => self.put(node),
            Event::Delete(node) => drop(self.all.remove(node.metadata.name.as_deref()?)),
            Event::InitDone => {}
        }
        if matches!(event, Event::Init | Event::InitApply(_)) {
            return None;
        }
        let zones = self.zones();
        let is_new = self.told.as_ref() != Some(&zones);
        is_new.then(|| self.told.insert(zones).clone())
    }

    fn put(&mut self, node: &core::Node) {
        let Some(name) = node.metadata.name.clone() else {
            return;
        };
        let labels = node.metadata.labels.as_ref();
        let has = |label: &str| labels.is_some_and(|labels| labels.contains_key(label));
        let status = node.status.as_ref();
        let mut conditions = status
            .and_then(|one| one.conditions.as_ref())
            .into_iter()
            .flatten();
        let is_ready = conditions.any(|one| one.type_ == "Ready" && one.status == "True");
        if !is_ready || APART.into_iter().any(has) {
            self.all.remove(&name);
            return;
        }
        let room = status.and_then(|one| one.allocatable.as_ref()?.get("cpu"));
        let processors = room.map_or(0, |one| thousandths(&one.0));
        let zone = has(ZONE).then(|| translate::locality(node));
        self.all
            .insert(name, (zone.unwrap_or_default(), processors));
    }

    fn zones(&self) -> Zones {
        let mut zones = Zones::new();
        for (zone, processors) in self.all.values() {
            if zone.is_empty() || *processors == 0 {
                return Zones::new();
            }
            *zones.entry(zone.clone()).or_default() += processors;
        }
        zones
    }
}

/// As the API server writes it: `4` or `3920m`. 0: nobody knows.
fn thousandths(quantity: &str) -> u64 {
    let (number, unit) = match quantity.strip_suffix('m') {
        Some(number) => (number, 1),
        None => (quantity, 1000),
    };
    number
        .parse::<u64>()
        .map_or(0, |number| number.saturating_mul(unit))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;
    use crate::model::{MeshMode, Name};

    fn node(name: &str, zone: &str, cpu: &str, ready: &str) -> core::Node {
        let mut labels = json!({"topology.kubernetes.io/region": "eu"});
        match zone {
            "" => {}
            "control" => labels[APART[0]] = json!(""),
            zone => labels[ZONE] = json!(zone),
        }
        let node = json!({
            "metadata": {"name": name, "labels": labels},
            "status": {"allocatable": {"cpu": cpu}, "conditions": [{"type": "Ready", "status": ready}]},
        });
        serde_json::from_value(node).unwrap()
    }

    fn zones(all: &[(&str, u64)]) -> Zones {
        let all = all.iter();
        all.map(|(zone, processors)| ((*zone).to_owned(), *processors))
            .collect()
    }

    #[test]
    fn a_zone_has_the_processors_of_its_ready_nodes() {
        let mut nodes = Nodes::default();
        let list = [
            node("one", "a", "3920m", "True"),
            node("two", "a", "4", "True"),
            node("three", "b", "2", "True"),
            node("four", "b", "64", "False"),
            node("five", "control", "8", "True"),
        ];
        assert_eq!(nodes.take(&Event::Init), None);
        for node in list {
            assert_eq!(nodes.take(&Event::InitApply(node)), None);
        }
        let all = zones(&[("eu/a", 7920), ("eu/b", 2000)]);
        assert_eq!(nodes.take(&Event::InitDone), Some(all));
        let same = node("two", "a", "4", "True");
        assert_eq!(nodes.take(&Event::Apply(same.clone())), None);
        let rest = zones(&[("eu/a", 3920), ("eu/b", 2000)]);
        assert_eq!(nodes.take(&Event::Delete(same)), Some(rest));
        for unclear in [node("six", "", "4", "True"), node("six", "b", "", "True")] {
            nodes.take(&Event::Apply(unclear));
            assert_eq!(nodes.told, Some(Zones::new()));
        }
    }

    #[test]
    fn zones_keep_to_themselves_while_no_endpoint_gets_a_fifth_more() {
        let check = |room: &[(&str, u64)], endpoints: &[(&str, usize)], expected: bool| {
            let at = |zone: &str, health| Endpoint {
                name: Name::new("shop", "web"),
                addresses: Vec::new(),
                port: 80,
                health,
                draining: false,
                mesh: MeshMode::Native,
                mesh_port: 4743,
                identity: String::new(),
                locality: zone.to_owned(),
                node: String::new(),
                changed_at: 1,
            };
            let all = endpoints.iter();
            let all = all.flat_map(|(zone, count)| vec![at(zone, Health::Healthy); *count]);
            // One that gets nothing helps nobody.
            let all: Vec<_> = all.chain([at("a", Health::Unhealthy)]).collect();
            let found = can_keep(&zones(room), &all);
            assert_eq!(found, expected, "{room:?}: {endpoints:?}");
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
    fn the_older_name_holds_where_both_are_there() {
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
