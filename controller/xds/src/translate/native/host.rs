//! DNS records, `host/<service>.<namespace>`: a service's addresses, linked to their listeners.

use std::net::SocketAddr;
use std::sync::Arc;

use xds_api::envoy::config::listener::v3::Listener;
use xds_api::maille::v1::Host;
use xds_api::type_url::TypeUrl;

use crate::names::ListenerName;
use crate::translate::TranslatedResource;
use crate::translate::messages::metadata;
use controller_model::{Mesh, Name};

/// The DNS TTL if the mesh settings specify none.
pub const DEFAULT_TTL_SECONDS: u32 = 5;

pub(super) fn translate(mesh: &Mesh, name: Arc<str>, service: &Name) -> Option<TranslatedResource> {
    let spec = mesh.service(service)?;
    let vip = mesh.vips().get(service);
    let addresses = vip.map(|vip| vip.addresses().to_vec()).unwrap_or_default();
    let host = Host {
        namespace: service.namespace.clone(),
        service: service.name.clone(),
        addresses: addresses.iter().map(ToString::to_string).collect(),
        ttl_seconds: ttl_seconds(mesh),
    };
    let listener = Listener {
        name: name.to_string(),
        metadata: metadata(&host),
        ..Default::default()
    };
    let ports = || spec.ports.iter().map(|port| port.port);
    let listeners_at =
        |address| ports().map(move |port| ListenerName::Address(SocketAddr::new(address, port)));
    let links = addresses.iter().copied().flat_map(listeners_at);
    let links = links
        .map(|name| (TypeUrl::Listener, name.resource()))
        .collect();
    Some(TranslatedResource::new(name, &listener, links))
}

pub(super) fn ttl_seconds(mesh: &Mesh) -> u32 {
    let ttl = mesh.settings().and_then(|entry| entry.object.spec.dns.ttl);
    let seconds = ttl.map(|ttl| ttl.get().as_secs());
    seconds.map_or(DEFAULT_TTL_SECONDS, |seconds| {
        u32::try_from(seconds).unwrap_or(u32::MAX)
    })
}
