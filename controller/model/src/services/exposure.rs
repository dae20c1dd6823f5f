//! Lookup of Kubernetes Services by external IP, load balancer IP and node port, and of pods by
//! host port.
//!
//! kube-proxy sends a pod's connections to these addresses straight to the Service's endpoints. A
//! sidecar does the same, so that it can use mTLS.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::kinds::ServiceSpec;
use crate::multimap::{self, MultiMap};
use crate::{HostPort, Instance, Mesh, MeshMode, Name};

/// An index derived from Services and pods. It is never stored.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ExposureIndex {
    /// Services can share an address if their ports differ.
    addresses: MultiMap<IpAddr, Name>,
    /// Kubernetes can reassign a node port before the mesh has seen its last owner deleted.
    node_ports: MultiMap<u16, Name>,
    /// The pods that run on the node with each address.
    nodes: MultiMap<IpAddr, Arc<Name>>,
    /// A new pod can have a host port before the mesh has seen its last owner deleted.
    host_ports: MultiMap<SocketAddr, Name>,
}

impl ExposureIndex {
    pub(crate) fn add_service(&mut self, name: &Name, spec: &ServiceSpec) {
        let addresses = spec.exposure.addresses.iter().copied();
        multimap::insert(&mut self.addresses, addresses, name);
        let node_ports = spec.exposure.node_ports.keys().copied();
        multimap::insert(&mut self.node_ports, node_ports, name);
    }

    pub(crate) fn remove_service(&mut self, name: &Name, spec: &ServiceSpec) {
        let addresses = spec.exposure.addresses.iter().copied();
        multimap::remove(&mut self.addresses, addresses, name);
        let node_ports = spec.exposure.node_ports.keys().copied();
        multimap::remove(&mut self.node_ports, node_ports, name);
    }

    pub(crate) fn add_pod(&mut self, name: &Arc<Name>, pod: &Instance) {
        multimap::insert(&mut self.nodes, pod.node_ips(), name);
        multimap::insert(&mut self.host_ports, pod.host_port_addresses(), &pod.name);
    }

    pub(crate) fn remove_pod(&mut self, name: &Arc<Name>, pod: &Instance) {
        multimap::remove(&mut self.nodes, pod.node_ips(), name);
        multimap::remove(&mut self.host_ports, pod.host_port_addresses(), &pod.name);
    }
}

impl Instance {
    /// Returns the addresses of the node that a pod runs on.
    pub fn node_ips(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.node_addresses.iter().filter_map(|ip| ip.parse().ok())
    }

    /// Returns the addresses of its node that lead to a pod.
    pub fn host_port_addresses(&self) -> impl Iterator<Item = SocketAddr> + '_ {
        self.host_ports.iter().filter_map(HostPort::socket_address)
    }
}

impl Mesh {
    /// Returns the Service and its port that a connection to `address` is meant for.
    ///
    /// Any namespace can claim any external IP, so virtual IPs, cluster IPs, node ports and the
    /// addresses of meshed pods take precedence.
    pub fn service_at(&self, address: SocketAddr) -> Option<(&Name, u16)> {
        if let Some(service) = self.vip_owner(&address.ip()) {
            return Some((service, address.port()));
        }
        let exposed = self
            .at_node_port(address)
            .or_else(|| self.at_external_ip(address))?;
        let pod = self.pod_at(&address.ip());
        let is_meshed_pod = pod.is_some_and(|pod| pod.instance.mesh() != MeshMode::None);
        (!is_meshed_pod).then_some(exposed)
    }

    fn at_external_ip(&self, address: SocketAddr) -> Option<(&Name, u16)> {
        let mut names = self.exposure.addresses.get(&address.ip())?.iter();
        names.find_map(|name| {
            let port = self.service_port(name, address.port())?;
            Some((name, port.port))
        })
    }

    fn at_node_port(&self, address: SocketAddr) -> Option<(&Name, u16)> {
        let names = self.exposure.node_ports.get(&address.port())?.iter();
        let services = names.filter_map(|name| self.services().get_key_value(name));
        let (name, entry) = services.max_by_key(|(_, entry)| entry.changed_at)?;
        let port = entry.object.spec.exposure.node_ports.get(&address.port())?;
        self.is_node(&address.ip()).then_some((name, *port))
    }

    /// Returns the address of the meshed pod's port that a node's `hostPort` leads to.
    pub fn behind_host_port(&self, address: SocketAddr) -> Option<SocketAddr> {
        let names = self.exposure.host_ports.get(&address)?.iter();
        let entries = names.filter_map(|name| self.instances.get(name));
        let pod = &entries.max_by_key(|entry| entry.changed_at)?.instance;
        let mut ports = pod.host_ports.iter();
        let port = ports.find(|port| port.socket_address() == Some(address))?;
        let mut ips = pod.ip_addresses();
        let ip = ips.find(|ip| ip.is_ipv4() == address.is_ipv4())?;
        Some(SocketAddr::new(ip, port.container_port.try_into().ok()?))
    }

    /// Returns whether an address belongs to a node that runs a pod.
    pub fn is_node(&self, address: &IpAddr) -> bool {
        self.exposure.nodes.contains_key(address)
    }

    /// Returns the addresses of all nodes that run a pod.
    pub fn node_ips(&self) -> impl ExactSizeIterator<Item = IpAddr> + '_ {
        self.exposure.nodes.keys().copied()
    }

    /// Returns the node ports of all Services, in ascending order.
    pub fn node_ports(&self) -> impl Iterator<Item = u16> + '_ {
        self.exposure.node_ports.keys().copied()
    }

    /// Returns the external IPs of a Service, and the nodes' addresses if it has node ports.
    pub fn exposed_ips(&self, service: &Name) -> Vec<IpAddr> {
        let Some(entry) = self.services().get(service) else {
            return Vec::new();
        };
        let exposure = &entry.object.spec.exposure;
        let mut ips: Vec<IpAddr> = exposure.addresses.iter().copied().collect();
        if !exposure.node_ports.is_empty() {
            ips.extend(self.node_ips());
        }
        ips
    }
}
