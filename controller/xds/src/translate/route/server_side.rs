//! The requests of a route or rule, as the server's sidecar recognizes them.
//!
//! Only the client's proxy routes, and the server must not trust it to name the rule. The server
//! therefore matches each request again. Where that cannot be exact, it selects more requests.

use xds_api::maille::v1::RateLimitMatch;

use super::matching::route_match;
use super::{RouteCandidate, candidates};
use controller_model::kinds::jwt_policy::JwtExemption;
use controller_model::kinds::route::http::{Filter, Match, PathMatch, PathMatchType};
use controller_model::policies::rule_match::RuleMatch;
use controller_model::{Kind, Mesh, ObjectKey};

/// The characters of a route's path that the path of an authorization rule cannot match literally.
const SPECIAL_CHARACTERS: [char; 3] = ['*', '%', ';'];

/// Requests in the terms of an authorization rule. An empty list matches all.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct RequestPattern {
    pub(crate) methods: Vec<String>,
    pub(crate) paths: Vec<String>,
    /// The requests that another rule of the route takes first.
    pub(crate) excluded: Vec<JwtExemption>,
}

/// Returns a route's matches by precedence, each with whether it selects the request. The first
/// match decides, and no match means no. `rule` restricts the selection to the rule of that name.
/// If `covers_overlaps`, another rule keeps its requests only if it is an exception from that one.
pub(crate) fn selection(
    mesh: &Mesh,
    route: &ObjectKey,
    rule: Option<&str>,
    covers_overlaps: bool,
) -> Vec<RateLimitMatch> {
    let ranked = ranked_matches(mesh, route, rule);
    let prepare = |(condition, _): &(Match, bool)| RuleMatch::new(route.kind(), condition.clone());
    let prepared: Vec<RuleMatch> = ranked.iter().map(prepare).collect();
    let is_exception = |index: usize| {
        let own = &prepared[index];
        let later = (index + 1..ranked.len()).filter(|it| ranked[*it].1);
        let mut shared = later
            .map(|it| &prepared[it])
            .filter(|it| own.may_overlap(it));
        shared.all(|it| own.is_narrower(it) && own.repeats_conditions(it))
    };
    let mut matches = Vec::new();
    for (index, (condition, selects)) in ranked.iter().enumerate() {
        if *selects || !covers_overlaps || is_exception(index) {
            matches.push(RateLimitMatch {
                r#match: Some(route_match(condition)),
                is_limited: *selects,
                is_broad: *selects && prepared[index].is_conditional(),
            });
        }
    }
    matches
}

/// Returns patterns that cover the same selection, for a policy that guards access.
///
/// Unlike a route, a deny rule also matches the other spellings of a path. Headers and queries are
/// ignored, because a client could omit them and call the server directly.
pub(crate) fn request_patterns(
    mesh: &Mesh,
    route: &ObjectKey,
    rule: Option<&str>,
) -> Vec<RequestPattern> {
    if route.kind().routes_connections() {
        return vec![RequestPattern::default()];
    }
    let (mut patterns, mut earlier) = (Vec::new(), Vec::<(RuleMatch, JwtExemption)>::new());
    for (condition, selects) in ranked_matches(mesh, route, rule) {
        let methods = Vec::from_iter(condition.method.clone());
        let path = condition.path.as_ref();
        let (paths, is_exact) = path.map_or((Vec::new(), true), path_patterns);
        let own = RuleMatch::new(route.kind(), condition);
        if selects {
            let excluded = earlier.iter().filter(|(other, _)| {
                !other.may_overlap(&own)
                    || (other.is_narrower(&own) && other.repeats_conditions(&own))
            });
            patterns.push(RequestPattern {
                methods,
                paths,
                excluded: excluded.map(|(_, it)| it.clone()).collect(),
            });
        } else if is_exact && !own.is_conditional() {
            let exemption = JwtExemption {
                methods,
                paths,
                not_paths: Vec::new(),
            };
            earlier.push((own, exemption));
        }
    }
    patterns
}

/// Returns the patterns that cover a path match, and whether they cover nothing else.
fn path_patterns(path: &PathMatch) -> (Vec<String>, bool) {
    let value = path.value.as_str();
    match (path.match_type, value.split_once(SPECIAL_CHARACTERS)) {
        (PathMatchType::RegularExpression, _) => (Vec::new(), false),
        (_, Some((start, _))) => (vec![format!("{start}*")], false),
        (PathMatchType::Exact, None) => (vec![value.to_owned()], true),
        (PathMatchType::PathPrefix, None) => match value.trim_end_matches('/') {
            "" => (Vec::new(), true),
            prefix => (vec![prefix.to_owned(), format!("{prefix}/*")], true),
        },
    }
}

/// Returns the matches of [`selection`], as the server sees their requests.
pub fn ranked_matches(mesh: &Mesh, route: &ObjectKey, rule: Option<&str>) -> Vec<(Match, bool)> {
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
    let mut matches: Vec<(Match, bool)> = candidates
        .iter()
        .map(|candidate| {
            if is_selected(candidate) {
                (after_filters(candidate), true)
            } else {
                (candidate.condition.clone(), false)
            }
        })
        .collect();
    // Connect calls a method without side effects by GET.
    if route.kind() == Kind::GrpcRoute {
        for (condition, _) in &mut matches {
            condition.method = None;
        }
    }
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
