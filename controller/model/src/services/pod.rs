//! Lookup of pods by IP address, and of the headless Services that lead to them.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::{
    Health, Instance, InstanceEntry, Mesh, MeshMode, Name,
    kinds::{ServicePort, ServiceSpec},
    multimap,
};

impl Mesh {
    /// Returns the pod that currently has an address.
    ///
    /// Kubernetes can reuse an address while its previous pod is still terminating. A serving pod
    /// wins, then one with a sidecar. If several serving pods share the address, it is a node's
    /// (`hostNetwork`, so no sidecars), or all but the newest are on a lost node that is not
    /// reported yet. EndpointSlice endpoints never own an address: one namespace could otherwise
    /// control how all clients reach any host.
    pub fn pod_at(&self, address: &IpAddr) -> Option<&Arc<InstanceEntry>> {
        let is_serving = |entry: &&Arc<InstanceEntry>| {
            entry.instance.other_ports == Some(Health::Healthy as i32)
        };
        let has_sidecar = |entry: &Arc<InstanceEntry>| entry.instance.mesh() != MeshMode::None;
        let pods = || {
            let names = self.pods_at(address);
            let entries = names.filter_map(|name| self.instances.get(name));
            entries.filter(|entry| entry.instance.is_pod())
        };
        let multiple_serving = pods().filter(is_serving).nth(1).is_some();
        if multiple_serving && !pods().filter(is_serving).any(has_sidecar) {
            return None;
        }
        pods().max_by_key(|entry| {
            let version = entry.instance.source.as_ref();
            let version = version.map_or(0, |source| source.version);
            (
                is_serving(entry),
                multiple_serving || has_sidecar(entry),
                version,
            )
        })
    }

    /// Returns all pods and EndpointSlice endpoints that were last seen with an address.
    pub fn pods_at(&self, address: &IpAddr) -> impl Iterator<Item = &Name> {
        self.pod_ips
            .get(address)
            .into_iter()
            .flatten()
            .map(|it| &**it)
    }

    /// Returns the meshed pod that has the address of an EndpointSlice endpoint.
    pub(crate) fn pod_behind(&self, endpoint: &Instance) -> Option<&Arc<InstanceEntry>> {
        if endpoint.source.is_none() || endpoint.mesh() != MeshMode::None {
            return None;
        }
        let pod = self.pod_at(&endpoint.ip_addresses().next()?)?;
        let is_reachable = pod.instance.name.namespace == endpoint.name.namespace
            || endpoint.slice_service().is_some();
        (is_reachable && pod.instance.mesh() != MeshMode::None).then_some(pod)
    }

    /// Returns the workload that serves an endpoint: the meshed pod behind it, or else itself.
    pub fn endpoint_workload<'a>(&'a self, endpoint: &'a Name) -> &'a Name {
        let pod = self.instance(endpoint).and_then(|it| self.pod_behind(it));
        pod.map_or(endpoint, |pod| &pod.instance.name)
    }

    /// Returns the pods of a headless Kubernetes Service, whose addresses clients get from DNS and
    /// call directly. Empty for other Services.
    pub fn headless_pods(&self, service: &Name) -> Vec<Name> {
        let spec = self.service(service);
        let Some(spec) = spec.filter(|spec| self.is_headless(&service.namespace, spec)) else {
            return Vec::new();
        };
        let mut found = self.selected_pods(service, spec);
        found.extend(self.pods_in_slices(service));
        found
    }

    /// Returns the pods that a Service's selector matches.
    fn selected_pods(&self, service: &Name, spec: &ServiceSpec) -> Vec<Name> {
        let mut selected = self.select(&service.namespace, &spec.selector);
        selected.retain(|name| self.instance(name).is_some_and(Instance::is_pod));
        selected
    }

    /// Returns the headless Service and its port that lead to a port of a pod. Services that select
    /// the pod come first, in the order of their names.
    pub fn headless_port(&self, pod: &Name, port: u16) -> Option<(Name, u16)> {
        let labels = self.merged_labels(pod);
        let services = self.services_selecting(&pod.namespace, &labels);
        let selecting = services.into_iter().find_map(|name| {
            let spec = self.service(name)?;
            let targets_port = |item: &&ServicePort| {
                let endpoint = self.endpoint(pod, item);
                endpoint.is_some_and(|endpoint| endpoint.port == port)
            };
            let mut ports = spec.ports.iter();
            let found = ports
                .find(targets_port)
                .map(|item| (name.clone(), item.port));
            found.filter(|_| self.is_headless(&name.namespace, spec))
        });
        selecting.or_else(|| {
            let mut listed = self.slice_ports(pod).into_iter();
            let found = listed.find(|item| {
                item.target == port && self.is_headless(&item.service.namespace, item.spec)
            })?;
            Some((found.service.clone(), found.port.port))
        })
    }

    /// Returns the addresses and target ports of the pods behind a Service, if it is headless.
    pub fn headless_addresses(&self, service: &Name) -> Vec<SocketAddr> {
        let spec = self.service(service);
        let Some(spec) = spec.filter(|spec| self.is_headless(&service.namespace, spec)) else {
            return Vec::new();
        };
        let pods = self.selected_pods(service, spec);
        let mut endpoints = Vec::new();
        for port in &spec.ports {
            endpoints.extend(pods.iter().filter_map(|pod| self.endpoint(pod, port)));
            let listed = self.slice_endpoints(service, port).into_iter();
            endpoints.extend(listed.filter(|endpoint| endpoint.mesh != MeshMode::None));
        }
        let addresses = endpoints.into_iter().flat_map(|endpoint| {
            let with_port = move |ip| SocketAddr::new(ip, endpoint.port);
            endpoint.addresses.into_iter().map(with_port)
        });
        addresses.collect()
    }

    /// Whether a Service is a headless Kubernetes Service.
    pub fn is_headless(&self, namespace: &str, spec: &ServiceSpec) -> bool {
        spec.cluster_ips.is_empty() && self.is_k8s_namespace(namespace)
    }

    /// Indexes the addresses of a pod or a host. The indexes share `name`.
    pub(crate) fn index_addresses(&mut self, name: &Arc<Name>, instance: &Instance) {
        if instance.source.is_none() {
            return multimap::insert(&mut self.host_ips, instance.ip_addresses(), name);
        }
        self.exposure.add_pod(name, instance);
        multimap::insert(&mut self.pod_ips, instance.ip_addresses(), name);
    }

    /// Removes the addresses of an instance from the indexes.
    pub(crate) fn unindex_addresses(&mut self, name: &Arc<Name>, instance: &Instance) {
        self.exposure.remove_pod(name, instance);
        multimap::remove(&mut self.pod_ips, instance.ip_addresses(), name);
        multimap::remove(&mut self.host_ips, instance.ip_addresses(), name);
    }
}
