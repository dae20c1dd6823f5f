//! Translation of the EndpointSlices that Kubernetes did not generate from a selector.
//!
//! Each endpoint becomes an instance without a sidecar. `model::slices` assigns it to its Service.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::discovery::v1::{Endpoint, EndpointPort, EndpointSlice};
use kube::ResourceExt;

use crate::translate;
use controller_model::limits::{MAX_INSTANCE_ADDRESSES, MAX_INSTANCE_PORTS};
use controller_model::services::slices::SERVICE_NAME_LABEL as SERVICE;
use controller_model::{Health, Instance, InstancePort, MeshMode, Name, Protocol};

/// Label selector that excludes the slices generated from pods, because the pods are watched
/// directly.
pub(crate) const MANUAL_SLICES: &str =
    "endpointslice.kubernetes.io/managed-by!=endpointslice-controller.k8s.io";

/// Whether an instance came from an EndpointSlice.
pub(crate) fn is_from_slice(instance: &Instance) -> bool {
    instance.source.is_some() && instance.labels.contains_key(SERVICE)
}

/// The instance names of each slice, because an update does not say which endpoints were removed.
#[derive(Debug, Default)]
pub(crate) struct SliceIndex(BTreeMap<Name, BTreeSet<Name>>);

impl SliceIndex {
    /// Stores a slice. Returns its endpoints and the names of the removed ones.
    pub(crate) fn put(&mut self, slice: &EndpointSlice) -> (Vec<Instance>, BTreeSet<Name>) {
        let Some(name) = translate::name(&slice.metadata) else {
            return Default::default();
        };
        let endpoints = instances(slice);
        let names: BTreeSet<Name> = endpoints.iter().map(|item| item.name.clone()).collect();
        let previous = self.0.insert(name, names.clone()).unwrap_or_default();
        (endpoints, previous.difference(&names).cloned().collect())
    }

    /// Removes a deleted slice and returns the names of its endpoints.
    pub(crate) fn remove(&mut self, slice: &EndpointSlice) -> BTreeSet<Name> {
        let name = translate::name(&slice.metadata);
        let names = name.and_then(|name| self.0.remove(&name));
        names.unwrap_or_default()
    }
}

fn instances(slice: &EndpointSlice) -> Vec<Instance> {
    let Some(service) = slice.labels().get(SERVICE) else {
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
        .filter(|item| item.parse::<std::net::IpAddr>().is_ok())
        .take(MAX_INSTANCE_ADDRESSES)
        .cloned()
        .collect();
    let suffix = addresses.first()?.replace(':', "-");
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
    // Every endpoint gets all ports of the slice, so thousands of both would exhaust memory.
    let ports = slice.ports.iter().flatten();
    let ports = ports.filter_map(|item| port(item, health));
    Some(Instance {
        name: Name::new(namespace, format!("{name}.{suffix}")),
        addresses,
        labels: [(SERVICE.to_owned(), service.to_owned())].into(),
        ports: ports.take(MAX_INSTANCE_PORTS).collect(),
        mesh: MeshMode::None as i32,
        source: Some(translate::source(&slice.metadata)?),
        node: endpoint.node_name.clone().unwrap_or_default(),
        draining: !is_ready && is_serving && is_terminating,
        ..Instance::default()
    })
}

fn port(port: &EndpointPort, health: Health) -> Option<InstancePort> {
    let tcp = port.protocol.as_deref().is_none_or(|item| item == "TCP");
    let number = u16::try_from(port.port?).ok().filter(|_| tcp)?;
    Some(InstancePort {
        name: port.name.clone().unwrap_or_default(),
        port: number.into(),
        protocol: Protocol::Detect as i32,
        health: health as i32,
        app_address: String::new(),
        last_failure: String::new(),
        was_never_healthy: false,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;

    fn slice(addresses: &[&str]) -> EndpointSlice {
        let endpoints = addresses.iter().map(|item| json!({"addresses": [item]}));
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
    fn update_yields_current_and_removed_endpoints() {
        let mut slices = SliceIndex::default();
        let (endpoints, removed) = slices.put(&slice(&["192.0.2.1", "192.0.2.2"]));
        assert_eq!((endpoints.len(), removed.len()), (2, 0));
        assert_eq!(endpoints[0].name, Name::new("shop", "db-1.192.0.2.1"));
        assert_eq!(endpoints[0].health_of(5432), Some(Health::Healthy));
        assert_eq!(
            (endpoints[0].ports.len(), endpoints[0].health_of(53)),
            (1, None)
        );
        assert!(is_from_slice(&endpoints[0]));
        let (endpoints, removed) = slices.put(&slice(&["192.0.2.2"]));
        assert_eq!(endpoints.len(), 1);
        assert_eq!(
            removed,
            BTreeSet::from([Name::new("shop", "db-1.192.0.2.1")])
        );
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
    fn endpoint_ports_and_addresses_are_capped() {
        let mut oversized = slice(&["192.0.2.1"]);
        let port = EndpointPort {
            port: Some(80),
            ..EndpointPort::default()
        };
        oversized.ports = Some(vec![port; 20_000]);
        oversized.endpoints[0].addresses = vec!["192.0.2.1".to_owned(); 100];
        let (endpoints, _) = SliceIndex::default().put(&oversized);
        let counts = (endpoints[0].ports.len(), endpoints[0].addresses.len());
        assert_eq!(counts, (MAX_INSTANCE_PORTS, MAX_INSTANCE_ADDRESSES));
    }
}
