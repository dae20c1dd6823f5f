//! Translation of the EndpointSlices that Kubernetes did not generate from a selector.
//!
//! Each endpoint becomes an instance without a sidecar. `model::slices` assigns it to its Service.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};

use super::translate;
use crate::model::limits::{INSTANCE_ADDRESSES, INSTANCE_PORTS};
use crate::model::slices::SERVICE_NAME_LABEL as SERVICE;
use crate::model::{Health, Instance, InstancePort, MeshMode, Name, Protocol};

/// Slices that Kubernetes makes of pods are of no interest: the pods themselves are watched.
pub(super) const WRITTEN: &str =
    "endpointslice.kubernetes.io/managed-by!=endpointslice-controller.k8s.io";

/// Whether an instance was made here.
pub(super) fn is_written(instance: &Instance) -> bool {
    instance.source.is_some() && instance.labels.contains_key(SERVICE)
}

/// What was made of each slice: one that loses an endpoint does not say which.
#[derive(Debug, Default)]
pub(super) struct Slices(BTreeMap<Name, BTreeSet<Name>>);

impl Slices {
    /// The endpoints of a slice as it is now, and the names of those that it has lost.
    pub(super) fn put(&mut self, slice: &EndpointSlice) -> (Vec<Instance>, BTreeSet<Name>) {
        let Some(name) = translate::name(&slice.metadata) else {
            return Default::default();
        };
        let all = instances(slice);
        let names: BTreeSet<Name> = all.iter().map(|one| one.name.clone()).collect();
        let before = self.0.insert(name, names.clone()).unwrap_or_default();
        (all, before.difference(&names).cloned().collect())
    }

    /// What a slice that is gone had.
    pub(super) fn remove(&mut self, slice: &EndpointSlice) -> BTreeSet<Name> {
        let name = translate::name(&slice.metadata);
        let known = name.and_then(|name| self.0.remove(&name));
        known.unwrap_or_default()
    }
}

fn instances(slice: &EndpointSlice) -> Vec<Instance> {
    let labels = slice.metadata.labels.iter().flatten();
    let mut service = labels.filter(|(key, _)| *key == SERVICE);
    let Some((_, service)) = service.next() else {
        return Vec::new();
    };
    let endpoints = slice.endpoints.iter();
    endpoints
        .filter_map(|endpoint| instance(slice, service, endpoint))
        .collect()
}

fn instance(slice: &EndpointSlice, service: &str, endpoint: &Endpoint) -> Option<Instance> {
    let Name { namespace, name } = translate::name(&slice.metadata)?;
    let addresses = endpoint.addresses.iter();
    let addresses: Vec<String> = addresses
        .filter(|one| one.parse::<std::net::IpAddr>().is_ok())
        .take(INSTANCE_ADDRESSES)
        .cloned()
        .collect();
    let place = addresses.first()?.replace(':', "-");
    // The API's defaults: ready, serving and not terminating.
    let conditions = endpoint.conditions.clone().unwrap_or_default();
    let is_ready = conditions.ready.unwrap_or(true);
    let is_serving = conditions.serving.unwrap_or(true);
    let is_terminating = conditions.terminating.unwrap_or(false);
    let health = if is_ready {
        Health::Healthy
    } else {
        Health::Unhealthy
    };
    // Each endpoint of the slice has them all: thousands of both would take a controller's memory.
    let ports = slice.ports.iter().flatten();
    let ports = ports.filter_map(|one| port(one, health));
    Some(Instance {
        name: Name::new(namespace, format!("{name}.{place}")),
        addresses,
        labels: BTreeMap::from([(SERVICE.to_owned(), service.to_owned())]),
        ports: ports.take(INSTANCE_PORTS).collect(),
        mesh: MeshMode::None as i32,
        source: Some(translate::source(&slice.metadata)?),
        node: endpoint.node_name.clone().unwrap_or_default(),
        draining: !is_ready && is_serving && is_terminating,
        ..Instance::default()
    })
}

fn port(port: &EndpointPort, health: Health) -> Option<InstancePort> {
    let tcp = port.protocol.as_deref().is_none_or(|one| one == "TCP");
    let number = u16::try_from(port.port?).ok().filter(|_| tcp)?;
    Some(InstancePort {
        name: port.name.clone().unwrap_or_default(),
        port: number.into(),
        protocol: Protocol::Detect as i32,
        health: health as i32,
        application: String::new(),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    fn slice(addresses: &[&str]) -> EndpointSlice {
        let endpoints = addresses.iter().map(|one| json!({"addresses": [one]}));
        let endpoints: Vec<_> = endpoints.collect();
        let slice = json!({
            "metadata": {"name": "db-1", "namespace": "shop", "uid": "u1", "resourceVersion": "7", "labels": {SERVICE: "db"}},
            "addressType": "IPv4",
            "ports": [{"name": "sql", "port": 5432}, {"name": "dns", "port": 53, "protocol": "UDP"}],
            "endpoints": endpoints,
        });
        serde_json::from_value(slice).unwrap()
    }

    #[test]
    fn a_slice_is_told_as_its_endpoints_and_what_it_has_lost() {
        let mut slices = Slices::default();
        let (all, lost) = slices.put(&slice(&["192.0.2.1", "192.0.2.2"]));
        assert_eq!((all.len(), lost.len()), (2, 0));
        assert_eq!(all[0].name, Name::new("shop", "db-1.192.0.2.1"));
        assert_eq!(all[0].health_of(5432), Some(Health::Healthy));
        assert_eq!((all[0].ports.len(), all[0].health_of(53)), (1, None));
        assert!(is_written(&all[0]));
        let (all, lost) = slices.put(&slice(&["192.0.2.2"]));
        assert_eq!(all.len(), 1);
        assert_eq!(lost, BTreeSet::from([Name::new("shop", "db-1.192.0.2.1")]));
        assert_eq!(slices.remove(&slice(&[])).len(), 1);
    }

    #[test]
    fn an_endpoint_is_draining_if_it_is_terminating_and_serving() {
        let check = |conditions: serde_json::Value, expected: (Health, bool)| {
            let mut slice = slice(&["192.0.2.1"]);
            slice.endpoints[0].conditions = serde_json::from_value(conditions.clone()).unwrap();
            let endpoint = &instances(&slice)[0];
            let found = (endpoint.ports[0].health(), endpoint.draining);
            assert_eq!(found, expected, "{conditions}");
        };
        check(json!({"terminating": true}), (Health::Healthy, false));
        check(json!({"ready": false}), (Health::Unhealthy, false));
        let mut terminating = json!({"ready": false, "terminating": true});
        check(terminating.clone(), (Health::Unhealthy, true));
        terminating["serving"] = json!(false);
        check(terminating, (Health::Unhealthy, false));
    }

    #[test]
    fn an_endpoint_has_no_more_than_an_instance_may() {
        let mut odd = slice(&["192.0.2.1"]);
        let port = EndpointPort {
            port: Some(80),
            ..EndpointPort::default()
        };
        odd.ports = Some(vec![port; 20_000]);
        odd.endpoints[0].addresses = vec!["192.0.2.1".to_owned(); 100];
        let (all, _) = Slices::default().put(&odd);
        let counts = (all[0].ports.len(), all[0].addresses.len());
        assert_eq!(counts, (INSTANCE_PORTS, INSTANCE_ADDRESSES));
    }
}
