//! Pods that are dialled by address, through a headless service's DNS names or directly. The
//! connection goes to that exact pod, whose identity is verified like that of any endpoint.

use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::envoy::config::endpoint::v3::{
    ClusterLoadAssignment, LbEndpoint, LocalityLbEndpoints,
};
use xds_api::envoy::config::route::v3::{Route, RouteConfiguration, VirtualHost};
use xds_api::maille::v1::Protocol;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::TranslatedResource;
use super::action::ActionBuilder;
use super::any::locality;
use super::matching::route_match;
use super::policy::{PortPolicy, policy};
use super::protocol::{may_be_http, protocol_of};
use crate::model::kinds::http_route::Match;
use crate::model::{Health, Instance, Mesh, Name, ServiceEndpoint};
use crate::xds::names::{PodPort, ServicePortRef};
use crate::xds::scope::Dialect;

/// A pod port as a client's destination.
pub(in crate::xds) struct PodTarget<'a> {
    pod: &'a Instance,
    changed_at: u64,
    /// A headless service that selects the pod and supplies its protocol and policy.
    pub(in crate::xds) service: Option<ServicePortRef>,
    pub(in crate::xds) protocol: Protocol,
}

impl<'a> PodTarget<'a> {
    pub(in crate::xds) fn new(mesh: &'a Mesh, port: &PodPort) -> Option<Self> {
        let entry = mesh.pod_at(&port.address.ip())?;
        let pod = &entry.instance;
        if pod.name.namespace != port.namespace {
            return None;
        }
        let service = mesh.headless_port(&pod.name, port.address.port());
        let service = service.map(|(service, port)| ServicePortRef { service, port });
        let protocol = service.as_ref().and_then(|port| protocol_of(mesh, port));
        Some(Self {
            pod,
            changed_at: entry.changed_at,
            service,
            protocol: protocol.unwrap_or(Protocol::Detect),
        })
    }

    /// Returns the pod's name.
    pub(in crate::xds) fn pod(&self) -> &'a Name {
        &self.pod.name
    }

    /// Returns the destination for metrics and policy: the headless service, or else the pod.
    pub(in crate::xds) fn target(&self, port: &PodPort) -> ServicePortRef {
        let pod_port = || ServicePortRef {
            service: self.pod.name.clone(),
            port: port.address.port(),
        };
        self.service.clone().unwrap_or_else(pod_port)
    }

    /// Returns the traffic policy without outlier ejection, as there is no other endpoint.
    pub(in crate::xds) fn policy(&self, mesh: &Mesh, port: &PodPort) -> PortPolicy {
        PortPolicy {
            ejection: None,
            ..policy(mesh, &self.target(port))
        }
    }
}

/// Returns the port of the pod that currently has an address.
pub(in crate::xds) fn pod_port_at(mesh: &Mesh, addr: SocketAddr) -> Option<PodPort> {
    let pod = &mesh.pod_at(&addr.ip())?.instance.name;
    let namespace = pod.namespace.clone();
    Some(PodPort {
        namespace,
        address: addr,
    })
}

/// Builds the routes that send all requests to the pod.
pub(in crate::xds) fn routes(
    dialect: Dialect,
    mesh: &Mesh,
    name: Arc<str>,
    port: &PodPort,
) -> Option<TranslatedResource> {
    let pod_target = PodTarget::new(mesh, port)?;
    if !may_be_http(pod_target.protocol) {
        return None;
    }
    let policy = pod_target.policy(mesh, port);
    let service_port = ServicePortRef::parse(&name)?;
    let mut actions = ActionBuilder::new(dialect, mesh, &service_port, &policy);
    let route = Route {
        name: "default".to_owned(),
        r#match: Some(route_match(&Match::default())),
        action: Some(actions.default_action()),
        ..Default::default()
    };
    let host = VirtualHost {
        name: name.to_string(),
        domains: vec!["*".to_owned()],
        routes: vec![route],
    };
    let configuration = RouteConfiguration {
        name: name.to_string(),
        virtual_hosts: vec![host],
    };
    let links = vec![(TypeUrl::Cluster, name.clone())];
    Some(TranslatedResource::new(
        Resource::new(name, &configuration),
        links,
    ))
}

/// Builds an EDS resource with only the pod, converted by `convert`. The pod counts as healthy even
/// if it is not ready, because the client chose its address.
pub(in crate::xds) fn endpoint(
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
        identity: pod.identity.clone(),
        locality: pod.locality.clone(),
        node: pod.node.clone(),
        changed_at,
    };
    let group = LocalityLbEndpoints {
        locality: locality(&endpoint.locality),
        lb_endpoints: convert(&endpoint).into_iter().collect(),
        ..Default::default()
    };
    let assignment = ClusterLoadAssignment {
        cluster_name: name.to_string(),
        endpoints: vec![group],
    };
    Some(TranslatedResource::new(
        Resource::new(name, &assignment),
        Vec::new(),
    ))
}
