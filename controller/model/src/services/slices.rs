//! The endpoints of EndpointSlices that Kubernetes did not generate from a selector.
//!
//! Each is stored as an instance that carries [`SERVICE_NAME_LABEL`]. As in kube-proxy, it belongs
//! to the Service of that name, whether or not the Service has a selector.

use std::collections::BTreeMap;

use crate::kinds::{PortRef, ServicePort, ServiceSpec};
use crate::{Instance, Mesh, Name, ServiceEndpoint};

/// The label with which an EndpointSlice names its Service.
pub const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// A Service port that an EndpointSlice leads to a pod.
#[derive(Debug)]
pub struct SlicePort<'a> {
    /// The Service's name.
    pub service: &'a Name,
    /// The Service.
    pub spec: &'a ServiceSpec,
    /// The Service's port.
    pub port: &'a ServicePort,
    /// The pod's port.
    pub target: u16,
}

impl Instance {
    /// Returns the Service of an EndpointSlice endpoint, or `None` for any other instance.
    pub fn slice_service(&self) -> Option<Name> {
        self.source.as_ref()?;
        let service = self.labels.get(SERVICE_NAME_LABEL)?;
        Some(Name::new(self.name.namespace.as_str(), service.as_str()))
    }
}

impl Mesh {
    /// Returns an instance if it is an EndpointSlice endpoint.
    pub(crate) fn slice_instance(&self, name: &Name) -> Option<&Instance> {
        let instance = &self.instances.get(name)?.instance;
        instance.slice_service().is_some().then_some(instance)
    }

    fn slice_instances(&self, service: &Name) -> Vec<&Instance> {
        let selector = BTreeMap::from([(SERVICE_NAME_LABEL.to_owned(), service.name.clone())]);
        let names = self.select(&service.namespace, &selector);
        names
            .iter()
            .filter_map(|name| self.slice_instance(name))
            .collect()
    }

    /// Returns the endpoints that EndpointSlices list for a Service port.
    pub(crate) fn slice_endpoints(
        &self,
        service: &Name,
        port: &ServicePort,
    ) -> Vec<ServiceEndpoint> {
        let listed = self.slice_instances(service).into_iter();
        listed
            .filter_map(|item| self.slice_endpoint(item, port))
            .collect()
    }

    /// Matches a slice's port by the name of the Service port. `targetPort` plays no part.
    fn slice_endpoint(&self, listed: &Instance, port: &ServicePort) -> Option<ServiceEndpoint> {
        let by_name = ServicePort {
            target_port: Some(PortRef::Name(port.name.clone())),
            ..port.clone()
        };
        self.endpoint(&listed.name, &by_name)
    }

    /// Returns the meshed pods whose addresses the EndpointSlices of a Service list.
    pub fn pods_in_slices(&self, service: &Name) -> Vec<Name> {
        let listed = self.slice_instances(service).into_iter();
        let pods = listed.filter_map(|item| self.pod_behind(item));
        pods.map(|pod| pod.instance.name.clone()).collect()
    }

    /// Returns the Service ports that EndpointSlices lead to a meshed pod.
    ///
    /// Only Services in the pod's namespace count: another namespace must not decide how the pod's
    /// ports are handled.
    pub fn slice_ports(&self, pod: &Name) -> Vec<SlicePort<'_>> {
        let addresses = self.instance(pod).into_iter();
        let addresses: Vec<_> = addresses.flat_map(Instance::ip_addresses).collect();
        let names = addresses.iter().flat_map(|address| self.pods_at(address));
        let names = names.filter(|name| name.namespace == pod.namespace);
        let mut ports = Vec::new();
        for listed in names.filter_map(|name| self.slice_instance(name)) {
            let owner = self.pod_behind(listed);
            let owner = owner.filter(|owner| owner.instance.name == *pod);
            let service = owner.and_then(|_| listed.slice_service());
            let service = service.and_then(|name| self.services().get_key_value(&name));
            let Some((service, entry)) = service else {
                continue;
            };
            let spec = &entry.object.spec;
            ports.extend(spec.ports.iter().filter_map(|port| {
                let target = self.slice_endpoint(listed, port)?.port;
                Some(SlicePort {
                    service,
                    spec,
                    port,
                    target,
                })
            }));
        }
        ports
    }
}
