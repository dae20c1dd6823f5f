//! One shard of a Gateway's HTTP routes, `gateway/<namespace>/<name>/<shard>`. Translating it reads
//! only the routes that have a hostname in the shard, and those with a detached one's backends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xds_api::envoy::config::route::v3::{RouteConfiguration, VirtualHost};
use xds_api::gateway::{ANY_HOST, shard_of};

use crate::translate::gateway_policy::{PolicySite, depends_on_port};
use crate::translate::route::gateway::{detached_routes, host_routes};
use crate::translate::{TranslatedResource, cluster_links};
use controller_model::gateway::{ResolvedGateway, hostnames_intersect};
use controller_model::{Mesh, ObjectKey};

/// The routes of one hostname on one listener.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct HostRoutes<'a> {
    /// Sorted by age and then by name.
    attached: Vec<&'a ObjectKey>,
    /// The routes that guard the listener, each with the hostname that it guards, and whether its
    /// namespace is admitted.
    detached: Vec<(&'a ObjectKey, (&'a str, bool))>,
}

/// The routes of one hostname, by the ID and the port of the listener.
type ListenerRoutes<'a> = BTreeMap<(&'a str, u16), HostRoutes<'a>>;

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    gateway: &ResolvedGateway,
    shard: u8,
) -> TranslatedResource {
    let (mut virtual_hosts, mut clusters) = (Vec::new(), BTreeSet::new());
    for (hostname, by_listener) in routes_by_hostname(mesh, gateway, shard) {
        // Listeners with the same routes share a virtual host.
        let mut shared = BTreeMap::<(HostRoutes<'_>, u16), Vec<String>>::new();
        for ((id, port), routes) in by_listener {
            let needs_port = routes
                .attached
                .iter()
                .any(|route| depends_on_port(mesh, route));
            let key = (routes, if needs_port { port } else { 0 });
            let domain = format!("{id}/{hostname}");
            shared.entry(key).or_default().push(domain);
        }
        for ((routes, port), domains) in shared {
            let site = PolicySite {
                mesh,
                gateway: &gateway.name,
                port,
            };
            let mut translated = host_routes(site, &routes.attached, &mut clusters);
            for (route, guarded) in routes.detached {
                translated.extend(detached_routes(site, route, guarded));
            }
            virtual_hosts.push(VirtualHost {
                name: hostname.to_owned(),
                domains,
                routes: translated,
            });
        }
    }
    let configuration = RouteConfiguration {
        name: name.to_string(),
        virtual_hosts,
    };
    TranslatedResource::new(name, &configuration, cluster_links(clusters))
}

/// Groups the shard's routes.
fn routes_by_hostname<'a>(
    mesh: &'a Mesh,
    gateway: &'a ResolvedGateway,
    shard: u8,
) -> BTreeMap<&'a str, ListenerRoutes<'a>> {
    let mut hosts = BTreeMap::<&str, ListenerRoutes<'_>>::new();
    for route in gateway.naming_routes(mesh, Some(shard)) {
        let listed = mesh.hostnames_of(route);
        let any = listed.is_empty().then_some(ANY_HOST);
        let hostnames = listed.iter().map(String::as_str).chain(any);
        let hostnames: BTreeSet<&str> = hostnames.filter(|name| shard_of(name) == shard).collect();
        let listeners = gateway.listeners_for(mesh, route).into_iter();
        let attached = listeners.filter(|it| it.is_served).map(|it| (it, None));
        let guards = gateway.guards(mesh, route).into_iter();
        let detached = guards.map(|it| (it.listener, Some((it.hostname, it.is_admitted))));
        for (listener, guarded) in attached.chain(detached) {
            for &hostname in &hostnames {
                if hostnames_intersect(hostname, &listener.hostname) {
                    let by_listener = hosts.entry(hostname).or_default();
                    let key = (listener.id.as_str(), listener.port);
                    let routes = by_listener.entry(key).or_default();
                    match guarded {
                        Some(guarded) => routes.detached.push((route, guarded)),
                        None => routes.attached.push(route),
                    }
                }
            }
        }
    }
    hosts
}
