//! The requests of a route or rule, as the server's sidecar recognizes them.
//!
//! Only the client's proxy routes, and the server must not trust it to name the rule. The server
//! therefore matches each request again. Where that cannot be exact, it selects more requests.

use xds_api::envoy::config::route::v3::RouteMatch;

use super::matching::route_match;
use super::{RouteCandidate, candidates};
use crate::model::kinds::http_route::{Filter, Match};
use crate::model::{Mesh, ObjectKey};

/// Returns a route's matches by precedence, each with whether it selects the request. The first
/// match decides, and no match means no. `rule` restricts the selection to the rule of that name.
pub(crate) fn selection(
    mesh: &Mesh,
    route: &ObjectKey,
    rule: Option<&str>,
) -> Vec<(RouteMatch, bool)> {
    let is_selected =
        |candidate: &RouteCandidate<'_>| rule.is_none() || candidate.rule.name.as_deref() == rule;
    let mut candidates = candidates(mesh, &[route]);
    candidates.sort_by_key(|candidate| candidate.precedence);
    // A rewritten path may look like that of another rule.
    if candidates
        .iter()
        .any(|it| is_selected(it) && rewrites_path(it))
    {
        candidates.retain(is_selected);
    }
    let mut matches: Vec<(RouteMatch, bool)> = candidates
        .iter()
        .map(|candidate| {
            if is_selected(candidate) {
                (route_match(&after_filters(candidate)), true)
            } else {
                (route_match(&candidate.condition), false)
            }
        })
        .collect();
    while matches.last().is_some_and(|(_, selects)| !selects) {
        matches.pop();
    }
    matches
}

/// Returns the conditions that still hold after the rule's filters have changed a request.
fn after_filters(candidate: &RouteCandidate<'_>) -> Match {
    let mut condition = candidate.condition.clone();
    if rewrites_path(candidate) {
        condition.path = None;
    }
    let changes_headers = |filter: &Filter| match filter {
        Filter::RequestHeaderModifier { .. } => true,
        Filter::UrlRewrite { url_rewrite } => url_rewrite.hostname.is_some(),
        _ => false,
    };
    if has_filter(candidate, changes_headers) {
        condition.headers.clear();
    }
    condition
}

fn rewrites_path(candidate: &RouteCandidate<'_>) -> bool {
    has_filter(
        candidate,
        |filter| matches!(filter, Filter::UrlRewrite { url_rewrite } if url_rewrite.path.is_some()),
    )
}

fn has_filter(candidate: &RouteCandidate<'_>, test: impl Fn(&Filter) -> bool) -> bool {
    let backends = candidate.rule.backend_refs.iter();
    let of_backends = backends.flat_map(|backend| &backend.filters);
    candidate.rule.filters.iter().chain(of_backends).any(test)
}
