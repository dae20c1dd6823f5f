//! Detection of a gateway's rules that take the requests of a protected rule to another backend.

use super::report::{Bypass, Cause};
use crate::gateways::overlaps::{SharedBackend, TakenRequests, rule_overlaps};
use controller_model::gateway::{Restriction, rule_policies};
use controller_model::policies::hops::Hop;
use controller_model::{Kind, Mesh, Name, ObjectKey};

/// Returns a bypass for each policy that the client of a hop avoids by sending a header.
pub(super) fn find(mesh: &Mesh, hop: &Hop) -> Vec<Bypass> {
    let is_chosen =
        |rule: &usize| hop.is_inbound && mesh.rule_requests(&hop.via, *rule).is_conditional;
    let Some(rule) = hop.rule.filter(is_chosen) else {
        return Vec::new();
    };
    let (own, backends) = (
        restrictions(mesh, &hop.via, rule),
        mesh.weighted_backends(&hop.via, rule),
    );
    let mut found = Vec::new();
    for (route, index) in mesh.peer_rules(&hop.via, rule) {
        // The gateway applies the policies of both rules if they share a backend.
        let mut theirs = mesh.permitted_backends(&route, Some(index)).into_iter();
        if mesh.rule_requests(&route, index).is_conditional
            || theirs.any(|it| backends.contains(&it))
        {
            continue;
        }
        let avoided = avoided(mesh, restrictions(mesh, &route, index), &own);
        found.extend(avoided.map(|policy| Bypass::new(policy, hop, Cause::OtherRule)));
    }
    found
}

/// Returns a bypass for each policy of a shadowed rule, or of one whose workloads another rule
/// reaches through another Service.
pub(super) fn find_overlaps(mesh: &Mesh, gateway: &Name) -> Vec<Bypass> {
    let mut found = Vec::new();
    for overlap in rule_overlaps(mesh, gateway).found {
        let (route, rule) = overlap.taker;
        let is_http = !route.kind().routes_connections();
        let cause = match overlap.sharing {
            _ if overlap.taken == TakenRequests::Rewritten => Cause::RewrittenInto,
            // The gateway applies the policies of both rules to a request, but not to a connection.
            SharedBackend::Service if is_http => continue,
            SharedBackend::Refused if is_http => Cause::NotPermitted,
            _ if overlap.taken == TakenRequests::All => Cause::Shadowed,
            SharedBackend::Workloads if is_http => Cause::OtherService,
            _ => continue,
        };
        let own = restrictions(mesh, &route, rule);
        let hop = Hop {
            via: route,
            rule: Some(rule),
            parents: Vec::new(),
            siblings: Vec::new(),
            previews: Vec::new(),
            is_inbound: true,
            backend: overlap.backend,
        };
        let avoided = avoided(mesh, overlap.lacking, &own);
        found.extend(avoided.map(|policy| Bypass::new(policy, &hop, cause.clone())));
    }
    found
}

/// Returns the policies that are meant for other backends too, and of whose kind `own` has none.
/// An optional token does not stand in for a required one.
fn avoided(
    mesh: &Mesh,
    required: Vec<Restriction>,
    own: &[Restriction],
) -> impl Iterator<Item = ObjectKey> {
    let is_optional = move |key: &ObjectKey| {
        let entry = mesh.jwt_policies().get(&key.name);
        key.kind() == Kind::JwtPolicy && entry.is_some_and(|it| it.object.spec.optional)
    };
    let is_avoided = move |policy: &Restriction| {
        let mut peers = own.iter().filter(|it| it.key.kind() == policy.key.kind());
        policy.is_required_elsewhere()
            && peers.all(|it| is_optional(&it.key) && !is_optional(&policy.key))
    };
    required.into_iter().filter(is_avoided).map(|it| it.key)
}

/// Returns the policies of a rule that can reject requests.
fn restrictions(mesh: &Mesh, route: &ObjectKey, rule: usize) -> Vec<Restriction> {
    let name = mesh.rules_of(route).get(rule).and_then(|it| it.name);
    let http = rule_policies(mesh, route, name).http.into_iter();
    let limits = http
        .filter(|(_, it)| {
            it.max_request_body_bytes.is_some() || it.max_requests_per_client.is_some()
        })
        .map(|(name, _)| Restriction {
            key: ObjectKey::new(Kind::HttpPolicy, name.clone()),
            routed_backends: None,
        });
    let others = mesh.rule_restrictions(route).into_iter().nth(rule);
    others.into_iter().flatten().chain(limits).collect()
}
