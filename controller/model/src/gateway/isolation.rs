//! Listener isolation: the hosts of a listener that is not served stay closed, instead of falling
//! to a less specific listener.

use std::collections::BTreeSet;

use xds_api::match_scope::narrower_hostname;

use super::{ListenerProtocol, ResolvedGateway, ResolvedListener, hostname_covers};
use crate::{Kind, Mesh, ObjectKey};

impl ResolvedGateway {
    /// Returns the unserved listeners whose clients the gateway must reject. Those of one port have
    /// different hostnames.
    pub fn closed_listeners(&self, mesh: &Mesh) -> Vec<&ResolvedListener> {
        let unserved = self.listeners.iter().filter(|it| !it.is_served);
        let is_closed = |it: &&ResolvedListener| {
            self.fallback(it).is_some_and(|fallback| {
                it.owner.kind() == Kind::Gateway || must_close_set(mesh, it, fallback)
            })
        };
        let (listeners, mut closed) = (unserved.filter(is_closed), BTreeSet::new());
        listeners
            .filter(|it| closed.insert((it.port, it.hostname.clone())))
            .collect()
    }

    /// Returns whether the routes may decide which listeners are closed.
    pub fn has_unserved_set_listener(&self) -> bool {
        let mut listeners = self.listeners.iter();
        listeners.any(|it| !it.is_served && it.owner.kind() == Kind::ListenerSet)
    }

    /// Returns the less specific listener that would get the clients of an unserved one.
    pub fn fallback(&self, lost: &ResolvedListener) -> Option<&ResolvedListener> {
        let covering = self.served().filter(|it| {
            lost.selects_host
                && it.port == lost.port
                && hostname_covers(&it.hostname, &lost.hostname)
        });
        let fallback = covering.reduce(|best, next| {
            let is_narrower = narrower_hostname(&best.hostname, &next.hostname) == next.hostname;
            if is_narrower { next } else { best }
        });
        // The winner of a conflict owns the hostname, and a port for TCP has only one listener.
        fallback.filter(|it| {
            it.hostname != lost.hostname
                && !matches!(
                    it.protocol,
                    Some(
                        ListenerProtocol::Tcp
                            | ListenerProtocol::Peering
                            | ListenerProtocol::Egress
                    )
                )
        })
    }
}

/// Returns whether a ListenerSet's listener has restrictions that `fallback` lacks. Its hosts stay
/// open if another tenant's routes serve them there, unless that exposes the set's own backends,
/// or the clients that the listener would validate.
fn must_close_set(mesh: &Mesh, lost: &ResolvedListener, fallback: &ResolvedListener) -> bool {
    // If the listener worked, no other tenant would get these clients either.
    if lost.names_client_ca && lost.owns_hostname {
        return true;
    }
    let routes = mesh.routes_of_parent(&lost.owner).into_iter();
    let routes: Vec<&ObjectKey> = routes.filter(|it| lost.is_meant_for(mesh, it)).collect();
    let is_lost =
        |route: &&ObjectKey| !fallback.has_route(mesh, route) && mesh.is_restricted(route);
    let restricted: Vec<&ObjectKey> = routes.iter().copied().filter(is_lost).collect();
    if restricted.is_empty() && !lost.names_client_ca {
        return false;
    }
    let mut tenants = BTreeSet::from([lost.owner.name.namespace.clone()]);
    tenants.extend(routes.iter().flat_map(|it| namespaces(mesh, it)));
    let heirs = mesh.routes_of_parent(&fallback.owner).into_iter();
    let (own, foreign): (Vec<&ObjectKey>, Vec<&ObjectKey>) = heirs
        .filter(|it| mesh.routes_hostname(it, &lost.hostname) && fallback.has_route(mesh, it))
        .partition(|it| namespaces(mesh, it).iter().any(|it| tenants.contains(it)));
    // A detached rule closes its own backends to the routes of the same protocol.
    let is_guarded = |heir: &&ObjectKey| {
        let is_opaque = heir.kind().routes_connections();
        let mut lost_routes = restricted.iter();
        !lost.names_client_ca && lost_routes.all(|it| it.kind().routes_connections() == is_opaque)
    };
    // The clients of a listener that validates them go only to a route for their very hostname.
    let has_claim =
        |it: &&ObjectKey| !lost.names_client_ca || mesh.hostnames_of(it).contains(&lost.hostname);
    !foreign.iter().any(has_claim) || !own.iter().all(is_guarded)
}

/// Returns the namespaces of a route and of the backends that it may use.
fn namespaces(mesh: &Mesh, route: &ObjectKey) -> Vec<String> {
    let backends = mesh.permitted_backends(route, None).into_iter();
    let backends = backends.map(|(service, _)| service.namespace);
    backends.chain([route.name.namespace.clone()]).collect()
}
