//! Matches one authorization rule.
//!
//! Servers interpret the same request in different ways. A deny rule matches if any interpretation
//! does, and an allow rule only if all do. Negation swaps the two, so that both fail closed.

use super::headers::{self, Interpretations};
use super::{ClientAttributes, PeerIdentity, RequestAttributes, token};
use crate::matcher::{RequestMethod, may_equal, may_start_with};
use crate::snapshot::{HeaderRule, Pattern, Rule, RuleAction, RuleConditions};
use ipnet::IpNet;
use std::sync::Arc;

/// Returns whether a deny rule matches. An opaque connection has no visible requests, so a rule
/// that denies some requests denies it. The same holds for CONNECT: a server that returns 200 for
/// any method would parse the tunnel as requests.
pub(super) fn denies(
    rule: &Rule,
    client: ClientAttributes<'_>,
    request: Option<&RequestAttributes<'_>>,
) -> bool {
    matches_client(rule, client)
        && request.is_none_or(|request| {
            request.method == "CONNECT" || matches_request(rule, request, Interpretations::Any)
        })
}

/// Returns whether an allow rule matches. A rule limited to some requests allows no opaque
/// connection. A tunnel would bypass hosts, headers and negation, so a rule with those allows
/// CONNECT only if it lists that method.
pub(super) fn allows(
    rule: &Rule,
    client: ClientAttributes<'_>,
    request: Option<&RequestAttributes<'_>>,
) -> bool {
    matches_client(rule, client)
        && request.map_or(!has_request_conditions(rule), |request| {
            let is_unlisted_tunnel = request.method == "CONNECT" && rule.methods.is_empty();
            if is_unlisted_tunnel && applies_to_requests(&rule.conditions) {
                return false;
            }
            matches_request(rule, request, Interpretations::All)
        })
}

pub(super) fn has_request_conditions(rule: &Rule) -> bool {
    !rule.methods.is_empty() || !rule.paths.is_empty() || applies_to_requests(&rule.conditions)
}

fn applies_to_requests(conditions: &RuleConditions) -> bool {
    !conditions.not_methods.is_empty()
        || !conditions.not_paths.is_empty()
        || !conditions.hosts.is_empty()
        || !conditions.not_hosts.is_empty()
        || !conditions.headers.is_empty()
        || !conditions.claims.is_empty()
        || conditions.missing_token.is_some()
}

pub(super) fn matches_client(rule: &Rule, client: ClientAttributes<'_>) -> bool {
    let conditions = &rule.conditions;
    // A dual-stack listener reports an IPv4 client as `::ffff:a.b.c.d`.
    let address = client.address.to_canonical();
    let in_networks = |list: &[IpNet]| list.iter().any(|network| network.contains(&address));
    (conditions.networks.is_empty() || in_networks(&conditions.networks))
        && !in_networks(&conditions.not_networks)
        && matches_identity(rule, client)
        && conditions
            .client_certificate
            .as_ref()
            .is_none_or(|required| client.certificate.is_some_and(|it| it.matches(required)))
}

fn matches_identity(rule: &Rule, client: ClientAttributes<'_>) -> bool {
    let conditions = &rule.conditions;
    let denies = matches!(rule.action, RuleAction::Deny | RuleAction::WouldDeny);
    let Some(peer) = client.peer else {
        // An excluded client must not get in by using plaintext.
        let excludes_none =
            conditions.not_identities.is_empty() && conditions.not_namespaces.is_empty();
        return rule.identities.is_empty()
            && rule.namespaces.is_empty()
            && (denies || excludes_none);
    };
    if peer.is_foreign && !denies && !is_for_everyone(rule) && !names_foreign_peer(rule, peer) {
        return false;
    }
    let has_identity = |list: &[Pattern]| list.iter().any(|pattern| pattern.matches(&peer.id));
    let is_local = !peer.is_foreign;
    // A denied namespace is denied in every mesh, but an excepted one only in this mesh.
    let in_namespaces = rule.namespaces.contains(&peer.namespace) && (is_local || denies);
    let is_excepted = conditions.not_namespaces.contains(&peer.namespace) && is_local;
    (rule.identities.is_empty() || has_identity(&rule.identities))
        && (rule.namespaces.is_empty() || in_namespaces)
        && !has_identity(&conditions.not_identities)
        && !is_excepted
}

/// Returns whether a rule has no condition on the client's identity or address.
fn is_for_everyone(rule: &Rule) -> bool {
    let conditions = &rule.conditions;
    rule.identities.is_empty()
        && rule.namespaces.is_empty()
        && conditions.not_identities.is_empty()
        && conditions.not_namespaces.is_empty()
        && conditions.networks.is_empty()
        && conditions.not_networks.is_empty()
}

/// Returns whether a rule matches a peer by a pattern that spells out its trust domain. A rule that
/// was written for one mesh, such as `spiffe://*`, does not.
fn names_foreign_peer(rule: &Rule, peer: &PeerIdentity) -> bool {
    let domain_length = "spiffe://".len() + peer.trust_domain.len();
    let mut patterns = rule.identities.iter();
    patterns.any(|pattern| pattern.stem().len() > domain_length && pattern.matches(&peer.id))
}

fn matches_request(rule: &Rule, request: &RequestAttributes<'_>, mode: Interpretations) -> bool {
    let conditions = &rule.conditions;
    let methods = |list: &[Arc<str>], mode: Interpretations| has_method(request, list, mode);
    let paths = |list: &[Pattern], mode: Interpretations| has_path(request, list, mode);
    let hosts = |list: &[Arc<str>], mode: Interpretations| {
        headers::matches_host(request.authority, request.headers, list, mode)
    };
    let header = |header: &HeaderRule| {
        let values = |list: &[Pattern], mode: Interpretations| {
            headers::matches_value(request.headers, &header.name, list, mode)
        };
        matches_lists(&header.values, &header.not_values, mode, values)
    };
    matches_lists(&rule.methods, &conditions.not_methods, mode, methods)
        && matches_lists(&rule.paths, &conditions.not_paths, mode, paths)
        && matches_lists(&conditions.hosts, &conditions.not_hosts, mode, hosts)
        && conditions.headers.iter().all(header)
        && token::matches(conditions, request, mode == Interpretations::Any)
}

pub(super) fn has_method(
    request: &RequestAttributes<'_>,
    list: &[Arc<str>],
    mode: Interpretations,
) -> bool {
    let method = RequestMethod {
        name: request.method,
        headers: request.headers,
    };
    let is_listed = |name: &str| list.iter().any(|listed| **listed == *name);
    match mode {
        Interpretations::Any => method.may_match(is_listed),
        Interpretations::All => method.always_matches(is_listed),
    }
}

pub(super) fn has_path(
    request: &RequestAttributes<'_>,
    list: &[Pattern],
    mode: Interpretations,
) -> bool {
    let may_be_listed = |path: &str| {
        list.iter().any(|pattern| match pattern {
            Pattern::Exact(exact) => may_equal(path, exact),
            Pattern::Prefix(prefix) => may_start_with(path, prefix),
        })
    };
    let is_listed = |path: &str| list.iter().any(|pattern| pattern.matches(path));
    match mode {
        Interpretations::Any => request.path.may_match(may_be_listed),
        Interpretations::All => request.path.always_matches(is_listed),
    }
}

/// Returns whether an attribute is in `listed` and not in `excluded`. An empty list is no
/// condition.
fn matches_lists<T>(
    listed: &[T],
    excluded: &[T],
    mode: Interpretations,
    is_in: impl Fn(&[T], Interpretations) -> bool,
) -> bool {
    let opposite = match mode {
        Interpretations::Any => Interpretations::All,
        Interpretations::All => Interpretations::Any,
    };
    (listed.is_empty() || is_in(listed, mode))
        && (excluded.is_empty() || !is_in(excluded, opposite))
}
