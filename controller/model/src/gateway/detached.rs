//! Protected routes that are not attached to a listener which may get their requests.
//!
//! Such a route *guards* the listener: other routes there cannot send its requests to its backends.
//! A namespace that the listener does not admit guards only its own backends, so that it cannot
//! close another's routes, and only if an attached route uses them, so that it cannot fill the
//! proxies' memory.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use super::routes::by_precedence;
use super::{ListenerProtocol, ResolvedGateway, ResolvedListener, hostname_covers};
use crate::kinds::StringFormat;
use crate::kinds::gateway::listener::Listener;
use crate::policies::hops::ServicePortName;
use crate::{Kind, Mesh, ObjectKey};

/// A served listener that a route guards.
#[derive(Clone, Copy, Debug)]
pub struct Guard<'a> {
    pub listener: &'a ResolvedListener,
    /// The guarded hosts. Empty for all.
    pub hostname: &'a str,
    /// Whether the route's own listener still gets these hosts. The guard is then already in place
    /// when a proxy loses that listener, which it may learn before the change of the routes.
    pub is_dormant: bool,
    /// Whether the route's namespace could serve these hosts itself.
    pub is_admitted: bool,
}

impl ResolvedGateway {
    /// Returns the HTTP and gRPC routes of a shard, or else the TLS and TCP routes, oldest first.
    /// Those of the ListenerSets that are not allowed are included.
    pub fn naming_routes<'m>(&self, mesh: &'m Mesh, shard: Option<u8>) -> Vec<&'m ObjectKey> {
        let sets = self.listener_sets.iter();
        let owners = sets.map(|it| ObjectKey::new(Kind::ListenerSet, it.name.clone()));
        let mut routes = Vec::new();
        for owner in owners.chain([ObjectKey::new(Kind::Gateway, self.name.clone())]) {
            match shard {
                Some(shard) => routes.extend(mesh.routes_in_shard(&owner, shard)),
                None => routes.extend(mesh.connection_routes_of(&owner)),
            }
        }
        by_precedence(mesh, routes)
    }

    /// Returns the listeners that a route guards, which are none unless it has restrictions.
    pub fn guards<'a>(&'a self, mesh: &'a Mesh, route: &ObjectKey) -> Vec<Guard<'a>> {
        let is_restricted = LazyCell::new(|| mesh.is_restricted(route));
        let mut guards = Vec::new();
        for parent in mesh.parents_of(route) {
            let is_ours = |it: &ObjectKey| mesh.gateway_of(it).as_ref() == Some(&self.name);
            let Some(owner) = parent.gateway(&route.name).filter(is_ours) else {
                continue;
            };
            let is_named = |it: &&Listener| {
                parent.selects_listener(&it.name, it.port)
                    && mesh.routes_hostname(route, &it.hostname)
            };
            let written = mesh.written_listeners(&owner).iter();
            let named: Vec<&Listener> = written.filter(is_named).collect();
            // The listener may have been renamed, or have another hostname now.
            if named.is_empty() && *is_restricted {
                guards.extend(self.served().map(Guard::of_all_hosts));
            }
            for written in named {
                let mut resolved = self.listeners_of(&owner).iter();
                let served = resolved.find(|it| it.name == written.name && it.is_served);
                guards.extend(served.map(Guard::of_all_hosts));
                // A Gateway's own listener is closed instead.
                if owner.kind() == Kind::ListenerSet && *is_restricted {
                    let is_admitted = !self.listeners_of(&owner).is_empty();
                    let heirs = self.heirs(written, served);
                    guards.extend(heirs.map(|it| Guard { is_admitted, ..it }));
                }
            }
        }
        for guard in &mut guards {
            guard.is_admitted |= guard.listener.allows_namespace(mesh, route);
        }
        let mut known = BTreeSet::new();
        guards.retain(|it| {
            it.listener.has_protocol_of(route.kind())
                && !it.listener.has_route(mesh, route)
                && *is_restricted
                && (it.is_admitted || it.listener.exposes(mesh, route))
                && known.insert((it.listener.id.clone(), it.hostname))
        });
        guards
    }

    /// Returns the other listeners that can get the hosts of a ListenerSet's listener.
    fn heirs<'a>(
        &'a self,
        written: &'a Listener,
        served: Option<&'a ResolvedListener>,
    ) -> impl Iterator<Item = Guard<'a>> {
        // No request has an invalid hostname, and a proxy would reject it.
        let is_valid = written.hostname.is_empty()
            || StringFormat::HostPattern.check(&written.hostname).is_ok();
        let heirs = self.served().filter(move |it| {
            is_valid
                && it.port == written.port
                && hostname_covers(&it.hostname, &written.hostname)
                && served.is_none_or(|own| own.id != it.id)
        });
        heirs.map(move |listener| Guard {
            listener,
            hostname: &written.hostname,
            is_dormant: served.is_some(),
            is_admitted: false,
        })
    }
}

impl<'a> Guard<'a> {
    const fn of_all_hosts(listener: &'a ResolvedListener) -> Self {
        Self {
            listener,
            hostname: "",
            is_dormant: false,
            is_admitted: false,
        }
    }
}

impl ResolvedListener {
    /// Returns whether an attached route uses a backend of a route whose namespace is not admitted.
    fn exposes(&self, mesh: &Mesh, route: &ObjectKey) -> bool {
        let backends = mesh.guarded_backends(route, None, false);
        let mut others = backends
            .iter()
            .flat_map(|(it, _)| mesh.gateway_routes_to(it));
        others.any(|it| it.name.namespace != route.name.namespace && self.has_route(mesh, it))
    }

    fn has_protocol_of(&self, route: Kind) -> bool {
        match self.protocol {
            Some(ListenerProtocol::Http | ListenerProtocol::Https) => !route.routes_connections(),
            Some(ListenerProtocol::TlsPassthrough | ListenerProtocol::TlsTerminate) => {
                route == Kind::TlsRoute
            }
            Some(ListenerProtocol::Tcp) => route == Kind::TcpRoute,
            Some(ListenerProtocol::Peering | ListenerProtocol::Egress) | None => false,
        }
    }
}

impl Mesh {
    /// Returns the permitted backends of a rule that have a weight.
    pub fn weighted_backends(&self, route: &ObjectKey, rule: usize) -> Vec<ServicePortName> {
        let rules = self.rules_of(route);
        let backends = rules.get(rule).into_iter().flat_map(|it| it.backend_refs);
        backends
            .filter(|it| it.weight > 0 && self.gateway_backend_refusal(route, it).is_none())
            .map(|it| (it.service(&route.name), it.port))
            .collect()
    }

    /// Returns the backends that a detached route or rule closes. Without admission these are only
    /// its own, because other namespaces may use a shared one too.
    pub fn guarded_backends(
        &self,
        route: &ObjectKey,
        rule: Option<usize>,
        is_admitted: bool,
    ) -> Vec<ServicePortName> {
        let mut backends = self.permitted_backends(route, rule);
        backends.retain(|(service, _)| is_admitted || service.namespace == route.name.namespace);
        backends
    }

    /// Returns the backends that a gateway's route, or one of its rules, is permitted to use.
    pub fn permitted_backends(
        &self,
        route: &ObjectKey,
        rule: Option<usize>,
    ) -> Vec<ServicePortName> {
        let rules = self.rules_of(route).into_iter().enumerate();
        let rules = rules.filter(|(index, _)| rule.is_none_or(|it| it == *index));
        let backends = rules.flat_map(|(_, it)| it.backend_refs);
        backends
            .filter(|it| self.gateway_backend_refusal(route, it).is_none())
            .map(|it| (it.service(&route.name), it.port))
            .collect()
    }
}
