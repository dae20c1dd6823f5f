//! The listener and cluster of a pod that is dialled by its address.

use std::sync::Arc;

use xds_api::maille::v1::Outbound;

use super::super::TranslatedResource;
use super::super::l4_route::TcpSplit;
use super::super::pods::PodTarget;
use super::cluster;
use super::outbound::{self, OpaqueRouting};
use crate::model::Mesh;
use crate::xds::names::PodPort;

/// Translates a pod's `out/<ip>:<port>` listener.
pub(super) fn listener(mesh: &Mesh, name: Arc<str>, port: &PodPort) -> Option<TranslatedResource> {
    let pod_target = PodTarget::new(mesh, port)?;
    let target = pod_target.target(port);
    let metadata = Outbound {
        namespace: target.service.namespace,
        service: target.service.name,
        port: u32::from(target.port),
        protocol: pod_target.protocol as i32,
    };
    let opaque = OpaqueRouting::All(TcpSplit::single(port.to_string()));
    Some(outbound::listener(
        name,
        metadata,
        port.to_string().into(),
        opaque,
    ))
}

pub(super) fn cluster(mesh: &Mesh, name: Arc<str>, port: &PodPort) -> Option<TranslatedResource> {
    let pod_target = PodTarget::new(mesh, port)?;
    let policy = pod_target.policy(mesh, port);
    Some(cluster::eds_cluster(
        name,
        &pod_target.target(port),
        &policy,
    ))
}
