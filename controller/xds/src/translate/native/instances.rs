//! DNS records, `instances/<service>.<namespace>`: the real addresses behind a service.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use xds_api::envoy::config::listener::v3::Listener;
use xds_api::maille::v1::{InstancesPort, ServiceInstance, ServiceInstances};

use super::host::ttl_seconds;
use crate::translate::TranslatedResource;
use crate::translate::messages::metadata;
use controller_model::kinds::StringFormat;
use controller_model::upgrade::HOSTS_LEVEL;
use controller_model::{Health, Mesh, Name, ServiceEndpoint};

pub(super) fn translate(mesh: &Mesh, name: Arc<str>, service: &Name) -> Option<TranslatedResource> {
    if mesh.level() < HOSTS_LEVEL {
        return None;
    }
    let spec = mesh.service(service)?;
    let mut instances = BTreeMap::<Name, ServiceInstance>::new();
    let selected = mesh.select(&service.namespace, &spec.selector);
    for port in &spec.ports {
        for endpoint in mesh.endpoints(service, port.port) {
            let instance = instances.entry(endpoint.name.clone());
            let instance = instance.or_insert_with(|| without_ports(&endpoint));
            if endpoint.health == Health::Healthy {
                let ports = &mut instance.healthy_ports;
                ports.insert(port.port.into(), endpoint.port.into());
            }
        }
        // A host keeps its name in maintenance, because replicas address each other by it.
        for workload in &selected {
            if !instances.contains_key(workload)
                && let Some(endpoint) = mesh.endpoint(workload, port)
            {
                instances.insert(workload.clone(), without_ports(&endpoint));
            }
        }
    }

    let ports = spec.ports.iter().map(|port| InstancesPort {
        name: port.name.clone(),
        port: port.port.into(),
    });
    let records = ServiceInstances {
        ports: ports.collect(),
        instances: instances.into_values().collect(),
        ttl_seconds: ttl_seconds(mesh),
    };
    let listener = Listener {
        name: name.to_string(),
        metadata: metadata(&records),
        ..Default::default()
    };
    Some(TranslatedResource::leaf(name, &listener))
}

fn without_ports(endpoint: &ServiceEndpoint) -> ServiceInstance {
    let addresses: Vec<String> = endpoint.addresses.iter().map(IpAddr::to_string).collect();
    let is_label = StringFormat::Label.check(&endpoint.name.name).is_ok();
    let name = match addresses.first() {
        Some(address) if !is_label => format!("ip-{}", address.replace(['.', ':'], "-")),
        Some(_) | None => endpoint.name.name.clone(),
    };
    ServiceInstance {
        name,
        addresses,
        healthy_ports: BTreeMap::new(),
    }
}
