//! The `TLSRoute`s and `TCPRoute`s of a Gateway's listener.

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::maille::v1;

use crate::model::ObjectKey;
use crate::model::gateway::{ResolvedListener, hostnames_intersect, rule_policies};
use crate::xds::names::ServicePortRef;
use crate::xds::translate::gateway_policy::PolicySite;
use crate::xds::translate::route::l4::BLACKHOLE;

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
