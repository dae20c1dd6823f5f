//! Lookup of registered hosts by address, for applications that call each other by host name.
//!
//! A host reports its own addresses, and could make calls to any other machine fail. Other
//! namespaces therefore believe only the address from which it registered.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use super::endpoint::is_host_local;
use crate::{InstanceEntry, Mesh, Name};

impl Mesh {
    /// Returns all hosts that have registered an address.
    pub fn hosts_at(&self, address: &IpAddr) -> impl Iterator<Item = &Name> {
        self.host_ips
            .get(address)
            .into_iter()
            .flatten()
            .map(|it| &**it)
    }

    /// Returns the host that serves an address, for the clients of all namespaces.
    pub fn verified_host_at(&self, address: SocketAddr) -> Option<&Arc<InstanceEntry>> {
        // A load balancer in front of the controllers gives its clients a node's address.
        if self.is_node(&address.ip()) {
            return None;
        }
        self.host_at(address, |entry| {
            entry.instance.verified_address.parse() == Ok(address.ip())
        })
    }

    /// Returns the host of a namespace that serves an address.
    pub fn namespace_host_at(
        &self,
        namespace: &str,
        address: SocketAddr,
    ) -> Option<&Arc<InstanceEntry>> {
        self.host_at(address, |entry| entry.instance.name.namespace == namespace)
    }

    /// Only a registered or redirected port counts. Through the mesh port, a client would otherwise
    /// reach those that the host's firewall closes.
    fn host_at(
        &self,
        address: SocketAddr,
        is_believed: impl Fn(&InstanceEntry) -> bool,
    ) -> Option<&Arc<InstanceEntry>> {
        let (ip, port) = (address.ip(), address.port());
        if is_host_local(&ip) {
            return None;
        }
        let hosts = self.hosts_at(&ip);
        let hosts = hosts.filter_map(|name| self.instances.get(name));
        let (hosts, others): (Vec<_>, Vec<_>) = hosts.partition(|entry| is_believed(entry));
        let is_taken = others.iter().any(|it| it.instance.port(port).is_some());
        match hosts[..] {
            [only] if !is_taken && only.instance.redirected_ports().contains(port) => Some(only),
            // A shared sidecar serves only the registered ports. The newest host has a reused
            // address.
            _ => hosts
                .into_iter()
                .filter(|entry| entry.instance.port(port).is_some())
                .max_by_key(|entry| entry.changed_at),
        }
    }
}
