//! The endpoints whose address leads each client to its own host or link.

use std::net::IpAddr;

use xds_api::runtime::address_guard::classify;

use crate::{Instance, Mesh};

impl Mesh {
    /// Returns the loopback, link-local and similar addresses of an instance that its `Workload`
    /// does not list. Outside Kubernetes, only an administrator can list one there.
    pub fn unapproved_addresses<'a>(
        &'a self,
        instance: &'a Instance,
    ) -> impl Iterator<Item = IpAddr> + 'a {
        let workload = self.workload(&instance.name);
        let workload = workload.filter(|_| !self.is_k8s_namespace(&instance.name.namespace));
        instance.ip_addresses().filter(move |address| {
            classify(*address).is_some()
                && workload.is_none_or(|it| !it.addresses.contains(address))
        })
    }
}
