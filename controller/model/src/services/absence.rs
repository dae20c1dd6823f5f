//! The hosts that a Service selects, but that are not its endpoints: those in maintenance, and
//! silent ones that others have replaced.

use std::sync::Arc;

use imbl::OrdMap;

use crate::{Mesh, Name, ServiceEndpoint};

/// An operator's decision to keep a host out of its Services. It outlives the host's lease.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Maintenance {
    #[prost(message, required, tag = "1")]
    pub name: Name,
    #[prost(string, tag = "2")]
    pub reason: String,
    #[prost(string, tag = "3")]
    pub author: String,
    /// Unix seconds.
    #[prost(int64, tag = "4")]
    pub since: i64,
}

/// The state of a host whose lease has expired. It ends when the host registers again.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Silence {
    /// The Services that it has left, sorted. It is the last resort of its others.
    #[prost(message, repeated, tag = "1")]
    pub left: Vec<Name>,
}

impl Mesh {
    /// Returns the hosts in maintenance.
    pub const fn maintenance(&self) -> &OrdMap<Name, Arc<Maintenance>> {
        &self.maintenance
    }

    /// Returns whether a host that a Service selects is nevertheless none of its endpoints.
    pub(super) fn is_absent(&self, host: &Name, service: &Name) -> bool {
        self.maintenance.contains_key(host) || self.has_left(host, service)
    }

    fn has_left(&self, host: &Name, service: &Name) -> bool {
        let silence = self.instance(host).and_then(|it| it.silence.as_ref());
        silence.is_some_and(|silence| silence.left.contains(service))
    }

    /// Returns the hosts in maintenance that a Service selects.
    pub fn maintenance_in(&self, service: &Name) -> Vec<&Maintenance> {
        let hosts = crate::in_namespace(&self.maintenance, &service.namespace);
        let selected = hosts.filter(|(host, _)| self.services_of(host).contains(service));
        selected.map(|(_, maintenance)| &**maintenance).collect()
    }

    /// Returns the former endpoints of a port that only an expired lease has removed.
    pub fn departed_endpoints(&self, service: &Name, port: u16) -> Vec<ServiceEndpoint> {
        let Some(port) = self.service_port(service, port) else {
            return Vec::new();
        };
        let mut hosts = self.workloads_of(service);
        hosts.retain(|host| self.has_left(host, service) && !self.maintenance.contains_key(host));
        let endpoints = hosts.iter().filter_map(|host| self.endpoint(host, port));
        endpoints.collect()
    }

    /// Returns whether clients close a port's connections to an endpoint that leaves it.
    pub fn closes_connections(&self, service: &Name, port: u16) -> bool {
        let policy = self.traffic_policy(service, port);
        policy.is_some_and(|(_, spec)| spec.close_connections)
    }
}
