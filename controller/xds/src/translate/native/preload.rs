//! The lists `preload/…`: the listeners that a sidecar fetches before their first use, so that a
//! first call works while no controller is reachable.
//!
//! A list only names them. The sidecar subscribes to each, and so can evict those that it never
//! uses.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use xds_api::envoy::config::listener::v3::Listener;
use xds_api::maille::v1::{Preload, PreloadedService};
use xds_api::node::MAX_PRELOADED_SERVICES;

use crate::names::ListenerName;
use crate::translate::TranslatedResource;
use crate::translate::messages::metadata;
use controller_model::upgrade::PRELOAD_LEVEL;
use controller_model::{Mesh, Name, in_namespace};

/// Returns the names of a workload's lists: those of its scope, or else of its own namespace.
pub(super) fn lists(mesh: &Mesh, workload: &Name) -> Vec<String> {
    if mesh.level() < PRELOAD_LEVEL {
        return Vec::new();
    }
    let of_namespace = |namespace: &str| ListenerName::PreloadedNamespace(namespace.to_owned());
    let mut names = Vec::new();
    match mesh.declared_scope(workload) {
        // A named Service is more likely to be called, so those come first.
        Some(scope) => {
            names.extend(
                scope
                    .services()
                    .cloned()
                    .map(ListenerName::PreloadedService),
            );
            names.extend(scope.namespaces().map(of_namespace));
        }
        None => names.push(of_namespace(&workload.namespace)),
    }
    names.truncate(MAX_PRELOADED_SERVICES);
    names.iter().map(|it| it.resource().to_string()).collect()
}

pub(super) fn namespace(
    mesh: &Mesh,
    name: Arc<str>,
    namespace: &str,
) -> Option<TranslatedResource> {
    let services = in_namespace(mesh.services(), namespace);
    let entries = services.filter_map(|(service, _)| entry(mesh, service));
    list(mesh, name, entries.take(MAX_PRELOADED_SERVICES).collect())
}

pub(super) fn service(mesh: &Mesh, name: Arc<str>, service: &Name) -> Option<TranslatedResource> {
    list(mesh, name, Vec::from_iter(entry(mesh, service)))
}

/// Returns the listeners of a Service, or `None` if it has no address of its own.
pub(crate) fn entry(mesh: &Mesh, service: &Name) -> Option<PreloadedService> {
    let spec = &mesh.services().get(service)?.object.spec;
    let listeners_at = |addresses: &[IpAddr]| {
        let mut names = Vec::new();
        for address in addresses {
            for port in &spec.ports {
                let listener = ListenerName::Address(SocketAddr::new(*address, port.port));
                names.push(listener.resource().to_string());
            }
        }
        names
    };
    let mut entry = PreloadedService {
        host_listeners: Vec::new(),
        cluster_listeners: listeners_at(&spec.cluster_ips),
    };
    if let Some(vip) = mesh.vips().get(service) {
        let host = ListenerName::Host(service.clone()).resource().to_string();
        entry.host_listeners.push(host);
        entry.host_listeners.extend(listeners_at(&vip.addresses()));
    }
    (entry != PreloadedService::default()).then_some(entry)
}

/// Builds a list. It exists even without Services, which may be created later.
fn list(
    mesh: &Mesh,
    name: Arc<str>,
    services: Vec<PreloadedService>,
) -> Option<TranslatedResource> {
    if mesh.level() < PRELOAD_LEVEL {
        return None;
    }
    let listener = Listener {
        name: name.to_string(),
        metadata: metadata(&Preload { services }),
        ..Default::default()
    };
    Some(TranslatedResource::leaf(name, &listener))
}
