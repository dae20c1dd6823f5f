//! Service endpoints: the registered instances and sidecar-less workloads that a selector matches.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
};

use xds_api::runtime::address_guard::classify;

use crate::peering::imported_name;
use crate::upgrade::HOSTS_LEVEL;
use crate::{
    Health, Instance, Labels, Mesh, MeshMode, Name,
    kinds::{AppProtocol, PortRef, ServicePort, WorkloadSpec},
};

/// One endpoint of a Service port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceEndpoint {
    /// The workload.
    pub name: Name,
    /// Never empty.
    pub addresses: Vec<IpAddr>,
    /// The port on which the application listens.
    pub port: u16,
    /// Always healthy for a workload without a sidecar.
    pub health: Health,
    /// Whether it is terminating but still serving.
    pub draining: bool,
    /// How the endpoint is reached.
    pub mesh: MeshMode,
    /// 0 without a sidecar.
    pub mesh_port: u16,
    /// Whether clients on other hosts dial `port` instead of `mesh_port`.
    pub dials_application_port: bool,
    /// The declared protocol of a `Workload` without a sidecar, which clients must convert to.
    pub protocol: Option<AppProtocol>,
    /// Empty without a sidecar.
    pub identity: String,
    /// `<region>/<zone>`, or empty.
    pub locality: String,
    /// A pod's node, or empty.
    pub node: String,
    /// The mesh index of the last change to the endpoint's instance or workload.
    pub changed_at: u64,
}

impl Mesh {
    /// Returns the endpoints of a Service port, ready or not: first those that the selector
    /// matches, then those that EndpointSlices list. An import has those of this mesh's export.
    pub fn endpoints(&self, service: &Name, port: u16) -> Vec<ServiceEndpoint> {
        if let Some(exported) = imported_name(service) {
            let spec = self.exported_spec(&exported);
            return spec.map_or_else(Vec::new, |_| self.endpoints(&exported, port));
        }
        let Some(spec) = self.service(service) else {
            return Vec::new();
        };
        let Some(service_port) = spec.port(port) else {
            return Vec::new();
        };
        let selected = self.select(&service.namespace, &spec.selector);
        let selected = selected.iter();
        let selected = selected.filter(|name| self.slice_instance(name).is_none());
        let selected = selected.filter(|name| !self.is_absent(name, service));
        let mut endpoints: Vec<ServiceEndpoint> = selected
            .filter_map(|name| self.endpoint(name, service_port))
            .collect();
        // kube-proxy uses the conditions in an EndpointSlice unchanged.
        if spec.publish_not_ready_addresses {
            for endpoint in &mut endpoints {
                endpoint.health = Health::Healthy;
                endpoint.draining = false;
            }
        }
        endpoints.extend(self.slice_endpoints(service, service_port));
        // No client would accept a revoked certificate.
        endpoints.retain(|endpoint| !self.revocations.contains_key(&endpoint.identity));
        self.remove_withheld(&mut endpoints);
        let prefer_family = |endpoint| self.prefer_ip_family(endpoint, &spec.cluster_ips);
        endpoints.into_iter().filter_map(prefer_family).collect()
    }

    /// For a single-stack Service, moves an endpoint's addresses of that IP family first, because
    /// the application may listen on no other. Returns `None` for an EndpointSlice endpoint of the
    /// other family, which kube-proxy also omits.
    fn prefer_ip_family(
        &self,
        mut endpoint: ServiceEndpoint,
        cluster_ips: &[IpAddr],
    ) -> Option<ServiceEndpoint> {
        let has_v4 = cluster_ips.iter().any(IpAddr::is_ipv4);
        let has_v6 = cluster_ips.iter().any(IpAddr::is_ipv6);
        if has_v4 == has_v6 {
            return Some(endpoint);
        }
        let is_other_family = |address: &IpAddr| address.is_ipv4() != has_v4;
        endpoint.addresses.sort_by_key(is_other_family);
        let entry = self.instances.get(&endpoint.name);
        let is_from_slice =
            entry.is_some_and(|entry| entry.instance.source.is_some() && !entry.instance.is_pod());
        let is_excluded = is_from_slice && endpoint.addresses.first().is_some_and(is_other_family);
        (!is_excluded).then_some(endpoint)
    }

    /// Returns the sorted names of the workloads and instances in a namespace that a selector
    /// matches.
    pub fn select(&self, namespace: &str, selector: &BTreeMap<String, String>) -> Vec<Name> {
        self.labels.select(namespace, selector)
    }

    /// Returns the sorted Services of a namespace whose selector matches these labels.
    pub fn services_selecting(
        &self,
        namespace: &str,
        labels: &BTreeMap<String, String>,
    ) -> Vec<&Name> {
        let mut services = self.selectors.matching(namespace, labels);
        services.sort_unstable();
        services
    }

    /// Returns the Services that select a workload, and those of any namespace whose EndpointSlices
    /// list its address.
    pub fn services_of(&self, workload: &Name) -> BTreeSet<Name> {
        let selecting =
            self.services_selecting(&workload.namespace, &self.indexed_labels(workload));
        let mut services: BTreeSet<Name> = selecting.into_iter().cloned().collect();
        for address in self
            .instance(workload)
            .into_iter()
            .flat_map(Instance::ip_addresses)
        {
            let listed = self
                .pods_at(&address)
                .filter_map(|name| self.slice_instance(name));
            services.extend(listed.filter_map(Instance::slice_service));
        }
        services
    }

    /// Returns the workloads that a Service selects, or lists in its EndpointSlices.
    pub fn workloads_of(&self, service: &Name) -> Vec<Name> {
        let mut workloads = self.pods_in_slices(service);
        if let Some(spec) = self.service(service) {
            workloads.extend(self.select(&service.namespace, &spec.selector));
        }
        workloads
    }

    /// Returns the Services whose selector has at least these labels. Every Service of the
    /// namespace has an empty set.
    pub fn services_within(&self, namespace: &str, labels: &BTreeMap<String, String>) -> Vec<Name> {
        if labels.is_empty() {
            let all = crate::in_namespace(self.services(), namespace);
            return all.map(|(name, _)| name.clone()).collect();
        }
        self.selector_labels.select(namespace, labels)
    }

    /// Returns a Service, and those that select only some of its workloads.
    pub fn with_subsets(&self, service: &Name) -> Vec<Name> {
        let mut found = vec![service.clone()];
        if let Some(spec) = self.service(service) {
            found.extend(
                self.selector_labels
                    .select(&service.namespace, &spec.selector),
            );
        }
        found
    }

    /// Merges the labels of the instance and the workload with this name. The workload's win,
    /// because an operator set them, while an instance reports its own.
    pub fn merged_labels(&self, name: &Name) -> BTreeMap<String, String> {
        self.indexed_labels(name).into_map()
    }

    /// Like [`Self::merged_labels`], without a copy.
    pub(crate) fn indexed_labels(&self, name: &Name) -> Labels {
        let reported = self.instance(name).map(|instance| instance.labels.clone());
        self.with_workload_labels(name, reported.unwrap_or_default())
    }

    /// Adds the labels of the `Workload` with this name.
    pub(crate) fn with_workload_labels(&self, name: &Name, mut labels: Labels) -> Labels {
        if let Some(workload) = self.workloads().get(name) {
            labels.extend(workload.object.metadata.labels.clone());
        }
        labels
    }

    /// Updates the label index after the labels of `name` may have changed.
    pub(crate) fn reindex_labels(&mut self, name: &Name, before: Labels) {
        let after = self.indexed_labels(name);
        if after != before {
            let name = Arc::new(name.clone());
            self.labels.remove(&name, before);
            self.labels.insert(&name, after);
        }
    }

    /// Resolves a Service port to its target port on a workload.
    pub fn target_port(&self, workload: &Name, port: &ServicePort) -> Option<u16> {
        match port.target() {
            PortRef::Number(number) => Some(number),
            PortRef::Name(name) => {
                named_port(self.instance(workload), self.workload(workload), &name)
            }
        }
    }

    /// Returns a selected workload's endpoint for a Service port.
    pub fn endpoint(&self, name: &Name, service_port: &ServicePort) -> Option<ServiceEndpoint> {
        let workload = self.workloads().get(name);
        let workload_changed = workload.map_or(0, |entry| entry.changed_at);
        let spec = workload.map(|entry| &entry.object.spec);
        let endpoint = match self.instances.get(name) {
            Some(entry) => {
                let changed_at = entry.changed_at.max(workload_changed);
                let endpoint = instance_endpoint(&entry.instance, spec, service_port, changed_at)?;
                match self.pod_behind(&entry.instance) {
                    Some(pod) => ServiceEndpoint {
                        mesh: pod.instance.mesh(),
                        mesh_port: u16::try_from(pod.instance.mesh_port).unwrap_or(0),
                        dials_application_port: self
                            .dials_application_port(&pod.instance, endpoint.port),
                        identity: pod.instance.identity.clone(),
                        changed_at: changed_at.max(pod.changed_at),
                        ..endpoint
                    },
                    None => ServiceEndpoint {
                        dials_application_port: self
                            .dials_application_port(&entry.instance, endpoint.port),
                        ..endpoint
                    },
                }
            }
            None if self.plaintext_addresses(name).is_empty() || self.is_revoked_host(name) => {
                return None;
            }
            None => {
                let mut endpoint = workload_endpoint(name, spec?, service_port, workload_changed)?;
                if self.level < HOSTS_LEVEL {
                    endpoint.protocol = None;
                }
                endpoint
            }
        };
        // Users of a Kubernetes namespace must not be able to route clients to the clients' own
        // host-local listeners. The API server does not prevent it: `127.0.0.1` is a valid name in
        // an FQDN EndpointSlice, and nodes report their pods' addresses themselves.
        let is_authenticated = endpoint.mesh != MeshMode::None;
        let is_forbidden =
            |address: &IpAddr| is_host_local(address) || classify(*address).is_some();
        let targets_localhost = !is_authenticated
            && self.is_k8s_namespace(&name.namespace)
            && endpoint.addresses.iter().any(is_forbidden);
        (!targets_localhost).then_some(endpoint)
    }
}

/// Returns whether an address means something else on each host: loopback, link-local or
/// unspecified.
pub fn is_host_local(address: &IpAddr) -> bool {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    is_link_local || address.is_loopback() || address.is_unspecified()
}

/// Returns `None` if the instance does not serve the port or has no address yet.
fn instance_endpoint(
    instance: &Instance,
    workload: Option<&WorkloadSpec>,
    service_port: &ServicePort,
    changed_at: u64,
) -> Option<ServiceEndpoint> {
    let number = match service_port.target() {
        PortRef::Number(number) => number,
        PortRef::Name(port_name) => named_port(Some(instance), workload, &port_name)?,
    };
    let health = instance.health_of(number)?;
    let locality = match workload {
        Some(spec) if !spec.locality.is_empty() => spec.locality.clone(),
        _ => instance.locality.clone(),
    };
    let addresses: Vec<IpAddr> = instance.ip_addresses().collect();
    (!addresses.is_empty()).then(|| ServiceEndpoint {
        name: instance.name.clone(),
        addresses,
        port: number,
        health,
        draining: instance.draining,
        mesh: instance.mesh(),
        mesh_port: u16::try_from(instance.mesh_port).unwrap_or(0),
        dials_application_port: false,
        protocol: None,
        identity: instance.identity.clone(),
        locality,
        node: instance.node.clone(),
        changed_at,
    })
}

/// A workload that lists no ports serves any port number.
fn workload_endpoint(
    name: &Name,
    spec: &WorkloadSpec,
    service_port: &ServicePort,
    changed_at: u64,
) -> Option<ServiceEndpoint> {
    let port = match service_port.target() {
        PortRef::Number(number) => {
            let listed = spec.ports.is_empty() || spec.ports.iter().any(|port| port.port == number);
            listed.then_some(number)?
        }
        PortRef::Name(port_name) => named_port(None, Some(spec), &port_name)?,
    };
    let listed = spec.ports.iter().find(|listed| listed.port == port);
    let protocol = listed.and_then(|listed| listed.app_protocol);
    Some(ServiceEndpoint {
        name: name.clone(),
        addresses: spec.addresses.clone(),
        port,
        health: Health::Healthy,
        draining: false,
        mesh: MeshMode::None,
        mesh_port: 0,
        dials_application_port: false,
        protocol: protocol.or(service_port.app_protocol),
        identity: String::new(),
        locality: spec.locality.clone(),
        node: String::new(),
        changed_at,
    })
}

/// Resolves a port name. The instance's ports take precedence over the workload's.
fn named_port(
    instance: Option<&Instance>,
    workload: Option<&WorkloadSpec>,
    name: &str,
) -> Option<u16> {
    let registered = instance.and_then(|it| it.ports.iter().find(|port| port.name == name));
    let declared = || workload?.ports.iter().find(|port| port.name == name);
    let number = registered.and_then(|port| u16::try_from(port.port).ok());
    number.or_else(|| Some(declared()?.port))
}
