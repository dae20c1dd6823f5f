//! Pods that are called by their own addresses: by a headless service's names, or by whoever knows them. The connection goes to that very pod, and it has
//! to prove itself as any endpoint does.

use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::envoy::config::endpoint::v3::{
    ClusterLoadAssignment, LbEndpoint, LocalityLbEndpoints,
};
use xds_api::envoy::config::route::v3::{Route, RouteConfiguration, VirtualHost};
use xds_api::maille::v1::Protocol;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::Translated;
use super::action::Actions;
use super::any::locality;
use super::matching::route_match;
use super::policy::{Policy, policy};
use super::protocol::{may_be_http, protocol_of};
use crate::model::kinds::http_route::Match;
use crate::model::{Endpoint, Health, Instance, Mesh, Name};
use crate::xds::names::{PodPort, ServicePort};
use crate::xds::scope::Dialect;

/// One port of a pod as a client calls it.
pub(in crate::xds) struct Called<'a> {
    pod: &'a Instance,
    changed_at: u64,
    /// What says how it is called: a headless service that leads there.
    pub(in crate::xds) service: Option<ServicePort>,
    pub(in crate::xds) protocol: Protocol,
}

impl<'a> Called<'a> {
    pub(in crate::xds) fn new(mesh: &'a Mesh, port: &PodPort) -> Option<Self> {
        let entry = mesh.pod_at(&port.at.ip())?;
        let pod = &entry.instance;
        if pod.name.namespace != port.namespace {
            return None;
        }
        let service = mesh.headless_port(&pod.name, port.at.port());
        let service = service.map(|(service, port)| ServicePort { service, port });
        let protocol = service.as_ref().and_then(|port| protocol_of(mesh, port));
        Some(Self {
            pod,
            changed_at: entry.changed_at,
            service,
            protocol: protocol.unwrap_or(Protocol::Detect),
        })
    }

    /// Whose port it is.
    pub(in crate::xds) fn pod(&self) -> &'a Name {
        &self.pod.name
    }

    /// What it counts as: the service that leads there, else the pod.
    pub(in crate::xds) fn target(&self, port: &PodPort) -> ServicePort {
        let own = || ServicePort {
            service: self.pod.name.clone(),
            port: port.at.port(),
        };
        self.service.clone().unwrap_or_else(own)
    }

    /// There is nowhere else to go: nothing is ejected.
    pub(in crate::xds) fn policy(&self, mesh: &Mesh, port: &PodPort) -> Policy {
        Policy {
            ejection: None,
            ..policy(mesh, &self.target(port))
        }
    }
}

/// What stands behind an address: the pod that has it now.
pub(in crate::xds) fn at(mesh: &Mesh, at: SocketAddr) -> Option<PodPort> {
    let pod = &mesh.pod_at(&at.ip())?.instance.name;
    let namespace = pod.namespace.clone();
    Some(PodPort { namespace, at })
}

/// All requests go to the pod.
pub(in crate::xds) fn routes(
    dialect: Dialect,
    mesh: &Mesh,
    name: Arc<str>,
    port: &PodPort,
) -> Option<Translated> {
    let called = Called::new(mesh, port)?;
    if !may_be_http(called.protocol) {
        return None;
    }
    let policy = called.policy(mesh, port);
    let itself = ServicePort::parse(&name)?;
    let mut actions = Actions::new(dialect, mesh, &itself, &policy);
    let route = Route {
        name: "default".to_owned(),
        r#match: Some(route_match(&Match::default())),
        action: Some(actions.own()),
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
    Some(Translated::new(Resource::new(name, &configuration), links))
}

/// The pod alone, as `told` has it, ready or not: whoever calls it by its address means it.
pub(in crate::xds) fn endpoint(
    mesh: &Mesh,
    name: Arc<str>,
    port: &PodPort,
    told: impl Fn(&Endpoint) -> Option<LbEndpoint>,
) -> Option<Translated> {
    let Called {
        pod, changed_at, ..
    } = Called::new(mesh, port)?;
    let endpoint = Endpoint {
        name: pod.name.clone(),
        addresses: vec![port.at.ip()],
        port: port.at.port(),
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
        lb_endpoints: told(&endpoint).into_iter().collect(),
        ..Default::default()
    };
    let assignment = ClusterLoadAssignment {
        cluster_name: name.to_string(),
        endpoints: vec![group],
    };
    Some(Translated::new(
        Resource::new(name, &assignment),
        Vec::new(),
    ))
}
