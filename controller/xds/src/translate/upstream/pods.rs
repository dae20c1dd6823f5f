//! Pods and hosts that are dialled by address, through a DNS name or directly. The connection goes
//! to that exact workload, whose identity is verified like that of any endpoint.

use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::envoy::config::endpoint::v3::{LbEndpoint, LocalityLbEndpoints};
use xds_api::maille::v1::Protocol;

use super::assignment;
use super::policy::{PortPolicy, policy};
use super::protocol::protocol_of;
use crate::names::{PodPort, ServicePortRef};
use crate::translate::TranslatedResource;
use crate::translate::messages::locality;
use crate::translate::workload::protocols;
use controller_model::{Health, Instance, Mesh, Name, ServiceEndpoint};

/// The port of a pod or a host as a client's destination.
pub(crate) struct PodTarget<'a> {
    pod: &'a Instance,
    changed_at: u64,
    /// A headless service that selects the pod and supplies its protocol and policy.
    pub(crate) service: Option<ServicePortRef>,
    pub(crate) protocol: Protocol,
}

impl<'a> PodTarget<'a> {
    pub(crate) fn new(mesh: &'a Mesh, port: &PodPort) -> Option<Self> {
        let entry = mesh.pod_at(&port.address.ip());
        let entry = entry.or_else(|| mesh.namespace_host_at(&port.namespace, port.address))?;
        let pod = &entry.instance;
        if pod.name.namespace != port.namespace {
            return None;
        }
        let service = mesh.headless_port(&pod.name, port.address.port());
        let service = service.filter(|_| pod.is_pod());
        let service = service.map(|(service, port)| ServicePortRef { service, port });
        let protocol = if pod.is_pod() {
            service.as_ref().and_then(|port| protocol_of(mesh, port))
        } else {
            protocols(Some(pod), mesh.workload(&pod.name)).remove(&port.address.port())
        };
        Some(Self {
            pod,
            changed_at: entry.changed_at,
            service,
            protocol: protocol.unwrap_or(Protocol::Detect),
        })
    }

    /// Returns the pod's name.
    pub(crate) fn pod(&self) -> &'a Name {
        &self.pod.name
    }

    /// Returns the destination for metrics and policy: the headless service, or else the pod.
    pub(crate) fn target(&self, port: &PodPort) -> ServicePortRef {
        let pod_port = || ServicePortRef {
            service: self.pod.name.clone(),
            port: port.address.port(),
        };
        self.service.clone().unwrap_or_else(pod_port)
    }

    /// Returns the traffic policy without outlier ejection, as there is no other endpoint.
    pub(crate) fn policy(&self, mesh: &Mesh, port: &PodPort) -> PortPolicy {
        PortPolicy {
            ejection: None,
            affinity_timeout: None,
            ..policy(mesh, &self.target(port))
        }
    }
}

/// Returns the port of the pod or host that an address leads to, for the clients of all namespaces.
pub(crate) fn pod_port_at(mesh: &Mesh, addr: SocketAddr) -> Option<PodPort> {
    let addr = mesh.behind_host_port(addr).unwrap_or(addr);
    let entry = mesh.pod_at(&addr.ip());
    let entry = entry.or_else(|| mesh.verified_host_at(addr))?;
    let namespace = entry.instance.name.namespace.clone();
    Some(PodPort {
        namespace,
        address: addr,
    })
}

/// Builds an EDS resource with only the pod, converted by `convert`. The pod counts as healthy even
/// if it is not ready, because the client chose its address.
pub(crate) fn endpoint(
    mesh: &Mesh,
    name: Arc<str>,
    port: &PodPort,
    convert: impl Fn(&ServiceEndpoint) -> Option<LbEndpoint>,
) -> Option<TranslatedResource> {
    let PodTarget {
        pod, changed_at, ..
    } = PodTarget::new(mesh, port)?;
    let endpoint = ServiceEndpoint {
        name: pod.name.clone(),
        addresses: vec![port.address.ip()],
        port: port.address.port(),
        health: Health::Healthy,
        draining: false,
        mesh: pod.mesh(),
        mesh_port: u16::try_from(pod.mesh_port).unwrap_or(0),
        dials_application_port: mesh.dials_application_port(pod, port.address.port()),
        identity: pod.identity.clone(),
        locality: pod.locality.clone(),
        node: pod.node.clone(),
        changed_at,
        protocol: None,
    };
    let group = LocalityLbEndpoints {
        locality: locality(&endpoint.locality),
        lb_endpoints: convert(&endpoint).into_iter().collect(),
        ..Default::default()
    };
    Some(assignment(name, vec![group]))
}
