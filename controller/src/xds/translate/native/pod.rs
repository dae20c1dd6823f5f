//! A pod that is called by its own address: its listener and its cluster.

use std::sync::Arc;

use xds_api::maille::v1::Outbound;

use super::super::Translated;
use super::super::l4_route::Split;
use super::super::pods::Called;
use super::cluster;
use super::outbound::{self, Opaque};
use crate::model::Mesh;
use crate::xds::names::PodPort;

/// `out/<ip>:<port>` of a pod.
pub(super) fn listener(mesh: &Mesh, name: Arc<str>, port: &PodPort) -> Option<Translated> {
    let called = Called::new(mesh, port)?;
    let target = called.target(port);
    let metadata = Outbound {
        namespace: target.service.namespace,
        service: target.service.name,
        port: u32::from(target.port),
        protocol: called.protocol as i32,
    };
    let all = Opaque::All(Split::whole(port.to_string()));
    Some(outbound::listener(
        name,
        metadata,
        port.to_string().into(),
        all,
    ))
}

pub(super) fn cluster(mesh: &Mesh, name: Arc<str>, port: &PodPort) -> Option<Translated> {
    let called = Called::new(mesh, port)?;
    let policy = called.policy(mesh, port);
    Some(cluster::of(name, &called.target(port), &policy))
}
