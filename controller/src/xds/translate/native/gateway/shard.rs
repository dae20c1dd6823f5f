//! One shard of a Gateway's HTTP routes, `gateway/<namespace>/<name>/<shard>`. Translating it reads
//! only the routes that have a hostname in the shard.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xds_api::envoy::config::route::v3::{RouteConfiguration, VirtualHost};
use xds_api::gateway::{ANY_HOST, shard_of};

use crate::model::gateway::{ResolvedGateway, hostnames_intersect};
use crate::model::{Mesh, ObjectKey};
use crate::xds::translate::gateway_policy::{PolicySite, depends_on_port};
use crate::xds::translate::route::gateway::host_routes;
use crate::xds::translate::{TranslatedResource, cluster_links};

/// The routes of one hostname, by the ID and the port of the listener.
type ListenerRoutes<'a> = BTreeMap<(&'a str, u16), Vec<&'a ObjectKey>>;

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    gateway: &ResolvedGateway,
    shard: u8,
) -> TranslatedResource {
    let (mut virtual_hosts, mut clusters) = (Vec::new(), BTreeSet::new());
    for (hostname, by_listener) in routes_by_hostname(mesh, gateway, shard) {
        // Listeners with the same routes share a virtual host.
        let mut shared = BTreeMap::<(Vec<&ObjectKey>, u16), Vec<String>>::new();
        for ((id, port), routes) in by_listener {
            let needs_port = routes.iter().any(|route| depends_on_port(mesh, route));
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
            virtual_hosts.push(VirtualHost {
                name: hostname.to_owned(),
                domains,
                routes: host_routes(site, &routes, &mut clusters),
            });
        }
    }
    let configuration = RouteConfiguration {
        name: name.to_string(),
        virtual_hosts,
    };
    TranslatedResource::new(name, &configuration, cluster_links(clusters))
}

/// Groups the shard's routes. Each list is sorted by age and then by name.
fn routes_by_hostname<'a>(
    mesh: &'a Mesh,
    gateway: &'a ResolvedGateway,
    shard: u8,
) -> BTreeMap<&'a str, ListenerRoutes<'a>> {
    let mut hosts = BTreeMap::<&str, ListenerRoutes<'_>>::new();
    for route in gateway.shard_routes(mesh, shard) {
        let listed = mesh.hostnames_of(route);
        let any = listed.is_empty().then_some(ANY_HOST);
        let hostnames = listed.iter().map(String::as_str).chain(any);
        let hostnames: BTreeSet<&str> = hostnames.filter(|name| shard_of(name) == shard).collect();
        let listeners = gateway.listeners_for(mesh, route);
        for listener in listeners.into_iter().filter(|listener| listener.is_served) {
            for &hostname in &hostnames {
                if hostnames_intersect(hostname, &listener.hostname) {
                    let by_listener = hosts.entry(hostname).or_default();
                    let key = (listener.id.as_str(), listener.port);
                    by_listener.entry(key).or_default().push(route);
                }
            }
        }
    }
    hosts
}
