//! The `TLSRoute`s and `TCPRoute`s of a Gateway's listener.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xds_api::maille::v1;
use xds_api::match_scope::narrower_hostname;

use crate::names::ServicePortRef;
use crate::translate::gateway_policy::PolicySite;
use crate::translate::route::l4::BLACKHOLE;
use controller_model::gateway::{
    Guard, ResolvedGateway, ResolvedListener, hostname_covers, hostnames_intersect, rule_policies,
};
use controller_model::{Mesh, ObjectKey};

/// Translates a route's only rule, and adds the clusters that it references to `clusters`.
pub(super) fn translate(
    site: PolicySite<'_>,
    listener: &ResolvedListener,
    route: &ObjectKey,
    clusters: &mut BTreeSet<Arc<str>>,
) -> v1::ConnectionRoute {
    let mesh = site.mesh;
    let rule = mesh.rules_of(route).into_iter().next();
    let rule_name = rule.and_then(|rule| rule.name);
    let usable = rule.filter(|rule| rule.refused.is_none());
    let listed = usable.into_iter().flat_map(|rule| rule.backend_refs);
    let mut backends = Vec::new();
    for backend in listed.filter(|backend| backend.weight > 0) {
        let target = ServicePortRef::of_backend(&route.name, backend);
        let is_usable = mesh.gateway_backend_refusal(route, backend).is_none()
            && mesh.service_port(&target.service, target.port).is_some();
        let cluster = if is_usable {
            clusters.insert(target.resource());
            target.to_string()
        } else {
            BLACKHOLE.to_owned()
        };
        let weight = backend.weight;
        backends.push(v1::ConnectionBackend { cluster, weight });
    }
    if backends.is_empty() {
        let cluster = BLACKHOLE.to_owned();
        backends.push(v1::ConnectionBackend { cluster, weight: 1 });
    }
    // An attached route that has hostnames has at least one that intersects the listener's.
    let hostnames = mesh.hostnames_of(route).iter();
    let hostnames = hostnames.filter(|name| hostnames_intersect(name, &listener.hostname));
    v1::ConnectionRoute {
        name: format!("{}#{}", route.name, rule_name.unwrap_or("0")),
        hostnames: hostnames.cloned().collect(),
        backends,
        policy: site.translate(&rule_policies(mesh, route, rule_name)),
    }
}

/// Returns the routes that reject the connections of detached, protected routes, by listener ID.
pub(super) fn guards<'a>(
    mesh: &'a Mesh,
    gateway: &'a ResolvedGateway,
) -> BTreeMap<&'a str, Vec<v1::ConnectionRoute>> {
    let mut found = BTreeMap::<&str, Vec<_>>::new();
    for route in gateway.naming_routes(mesh, None) {
        for guard in gateway
            .guards(mesh, route)
            .into_iter()
            .filter(|it| !it.is_dormant)
        {
            let hostnames = exposed_hostnames(mesh, gateway, route, guard).into_iter();
            let closed = hostnames.map(|hostname| v1::ConnectionRoute {
                name: format!("{}#detached", route.name),
                hostnames: Vec::from_iter((!hostname.is_empty()).then(|| hostname.to_owned())),
                backends: vec![v1::ConnectionBackend {
                    cluster: BLACKHOLE.to_owned(),
                    weight: 1,
                }],
                policy: None,
            });
            found
                .entry(guard.listener.id.as_str())
                .or_default()
                .extend(closed);
        }
    }
    found
}

/// Returns the hostnames of a detached route that an unprotected one sends to the same backend.
fn exposed_hostnames<'a>(
    mesh: &'a Mesh,
    gateway: &ResolvedGateway,
    route: &ObjectKey,
    guard: Guard<'a>,
) -> Vec<&'a str> {
    let hostnames = |route: &ObjectKey| -> Vec<&'a str> {
        let listed = mesh.hostnames_of(route);
        let any = listed.is_empty().then_some("");
        listed.iter().map(String::as_str).chain(any).collect()
    };
    let mut attached = Vec::new();
    for other in gateway.connection_routes(mesh, guard.listener) {
        attached.extend(hostnames(other).into_iter().map(|it| (it, other)));
    }
    let backends = mesh.guarded_backends(route, None, guard.is_admitted);
    let is_exposed = |hostname: &&str| {
        let covering = attached
            .iter()
            .filter(|(it, _)| hostname_covers(it, hostname));
        // An exact name wins, and then the longest wildcard. Ties go to the first route.
        let winner = covering.min_by_key(|(it, _)| (*it != *hostname, Reverse(it.len())));
        winner.is_some_and(|(_, winner)| {
            let theirs = mesh.permitted_backends(winner, None);
            !mesh.is_restricted(winner) && theirs.iter().any(|it| backends.contains(it))
        })
    };
    let guarded = narrower_hostname(guard.hostname, &guard.listener.hostname);
    let own = hostnames(route)
        .into_iter()
        .filter(|it| hostnames_intersect(it, guarded));
    own.map(|it| narrower_hostname(it, guarded))
        .filter(is_exposed)
        .collect()
}
