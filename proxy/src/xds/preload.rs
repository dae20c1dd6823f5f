//! Selects the listeners that a sidecar fetches before their first use, so that a first call works
//! while no controller is reachable. Pure.

use super::state::ResourceStore;
use proxy_rules::translate::ResourceValue;
use std::collections::HashSet;
use std::sync::Arc;
use xds_api::node::MAX_PRELOADED_SERVICES;
use xds_api::type_url::TypeUrl;

/// The limit on listeners, because a Service may have hundreds of ports.
const MAX_LISTENERS: usize = 8 * MAX_PRELOADED_SERVICES;

/// How a workload's applications find a Service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Discovery {
    /// The cluster's DNS gives them its cluster IP.
    ClusterDns,
    /// The sidecar's DNS gives them its virtual IP.
    SidecarDns,
}

/// Returns the `lists`, and the listeners in those that have arrived.
pub(super) fn names(
    lists: &[Arc<str>],
    store: &ResourceStore,
    discovery: Discovery,
) -> HashSet<Arc<str>> {
    let mut services = Vec::new();
    for list in lists {
        let stored = store.by_type(TypeUrl::Listener).get(list);
        if let Some(ResourceValue::Preload(list)) = stored.map(|it| &it.value) {
            for service in &list.services {
                // A scope may name a Service and its namespace.
                if services.len() < MAX_PRELOADED_SERVICES && !services.contains(&service) {
                    services.push(service);
                }
            }
        }
    }
    let listeners = services.into_iter().flat_map(|service| {
        let has_cluster_ip = !service.cluster_listeners.is_empty();
        let is_in_cluster_dns = discovery == Discovery::ClusterDns && has_cluster_ip;
        if is_in_cluster_dns || service.host_listeners.is_empty() {
            &service.cluster_listeners
        } else {
            &service.host_listeners
        }
    });
    let listeners = listeners
        .take(MAX_LISTENERS)
        .map(|name| name.as_str().into());
    listeners.chain(lists.iter().cloned()).collect()
}
