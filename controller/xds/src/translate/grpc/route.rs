//! RDS for gRPC: routes reduced to what gRPC supports. Every gRPC request is `POST
//! /<service>/<method>` without a query, so routes for other requests are omitted.

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::config::route::v3::retry_policy::RetryBackOff;
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::route_action::{ClusterSpecifier, MaxStreamDuration};
use xds_api::envoy::config::route::v3::route_match::PathSpecifier;
use xds_api::envoy::config::route::v3::{
    HeaderMatcher, NonForwardingAction, RetryPolicy, Route, RouteAction, RouteMatch,
};
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::google::protobuf::Duration;

use super::BLACKHOLE;
use crate::names::ServicePortRef;
use crate::scope::Dialect;
use crate::translate::route::matching::{METHOD, catch_all_route};
use crate::translate::{TranslatedResource, cluster_links, route};
use controller_model::Mesh;
use controller_model::kinds::route::grpc_match::POST;

/// The retry conditions that gRPC supports.
const RETRYABLE_CODES: [&str; 5] = [
    "cancelled",
    "deadline-exceeded",
    "internal",
    "resource-exhausted",
    "unavailable",
];
/// Minimum retry backoff. With 1 ms, the C core may lose the call, which then hangs until its
/// deadline (grpc/grpc#41036).
const MIN_BACKOFF: Duration = Duration {
    seconds: 0,
    nanos: 10_000_000,
};

pub(crate) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client: Option<&str>,
) -> Option<TranslatedResource> {
    let (mut configuration, mut clusters) =
        route::route_config(Dialect::Grpc, mesh, &name, port, client)?;
    for host in &mut configuration.virtual_hosts {
        let routes = std::mem::take(&mut host.routes).into_iter();
        host.routes = routes
            .flat_map(|entry| adapt_route(entry, &clusters))
            .collect();
        if host.routes.is_empty() {
            // No route can match, but gRPC NACKs an empty route list.
            host.routes.push(catch_all_route(unavailable()));
        }
        if host.routes.iter().any(uses_blackhole) {
            clusters.insert(BLACKHOLE.into());
        }
    }
    let links = cluster_links(clusters);
    Some(TranslatedResource::new(name, &configuration, links))
}

/// Adapts a route to gRPC. Returns nothing if no gRPC request can match it.
pub(super) fn adapt_route(route: Route, clusters: &BTreeSet<Arc<str>>) -> Vec<Route> {
    let condition = route.r#match.unwrap_or_default();
    let (methods, headers): (Vec<_>, Vec<_>) = condition
        .headers
        .into_iter()
        .partition(|header| header.name == METHOD);
    if !condition.query_parameters.is_empty() || !methods.iter().all(is_post) {
        return Vec::new();
    }
    let Some(path) = condition.path_specifier.and_then(adapt_path) else {
        return Vec::new();
    };
    let action = match route.action {
        Some(Action::Route(action)) => forward(action, clusters),
        _ => unavailable(),
    };
    vec![Route {
        r#match: Some(RouteMatch {
            path_specifier: Some(path),
            headers,
            query_parameters: Vec::new(),
        }),
        action: Some(action),
        ..route
    }]
}

fn is_post(header: &HeaderMatcher) -> bool {
    let Some(HeaderMatchSpecifier::StringMatch(text)) = &header.header_match_specifier else {
        return false;
    };
    text.match_pattern == Some(MatchPattern::Exact(POST.to_owned()))
}

/// Adapts a path match. gRPC paths have two segments, so a prefix of one segment selects a service
/// and a prefix of two selects a method.
fn adapt_path(specifier: PathSpecifier) -> Option<PathSpecifier> {
    let segments = |path: &str| {
        let parts: Vec<&str> = path.split('/').skip(1).collect();
        let is_valid = !parts.is_empty() && parts.iter().all(|segment| !segment.is_empty());
        is_valid.then_some(parts.len())
    };
    match specifier {
        PathSpecifier::PathSeparatedPrefix(prefix) => match segments(&prefix)? {
            1 => Some(PathSpecifier::Prefix(format!("{prefix}/"))),
            2 => Some(PathSpecifier::Path(prefix)),
            _ => None,
        },
        PathSpecifier::Path(path) => {
            (segments(&path) == Some(2)).then_some(PathSpecifier::Path(path))
        }
        other => Some(other),
    }
}

/// Returns the action that makes a client fail calls with UNAVAILABLE. A direct response or
/// redirect would too, but grpc-java NACKs all of the port's routes for those.
fn unavailable() -> Action {
    Action::NonForwardingAction(NonForwardingAction {})
}

fn forward(action: RouteAction, clusters: &BTreeSet<Arc<str>>) -> Action {
    let or_blackhole = |name: &mut String| {
        if !clusters.contains(name.as_str()) {
            *name = BLACKHOLE.to_owned();
        }
    };
    let mut specifier = action.cluster_specifier;
    match &mut specifier {
        Some(ClusterSpecifier::Cluster(name)) => or_blackhole(name),
        Some(ClusterSpecifier::WeightedClusters(weighted)) => {
            for cluster in &mut weighted.clusters {
                or_blackhole(&mut cluster.name);
            }
        }
        None => {}
    }
    let per_try_timeout = action
        .retry_policy
        .as_ref()
        .and_then(|policy| policy.per_try_timeout);
    let retry_policy = action.retry_policy.and_then(retry);
    // gRPC has no per-try timeout. Without retries, it equals the call's timeout.
    let single_attempt = per_try_timeout.filter(|_| retry_policy.is_none());
    let limit = shortest_timeout([action.timeout, single_attempt]);
    Action::Route(RouteAction {
        cluster_specifier: specifier,
        timeout: action.timeout,
        retry_policy,
        hash_policy: action.hash_policy,
        max_stream_duration: limit.map(|limit| MaxStreamDuration {
            max_stream_duration: Some(limit),
        }),
        ..Default::default()
    })
}

/// Returns the shorter of the non-zero timeouts.
fn shortest_timeout(limits: [Option<Duration>; 2]) -> Option<Duration> {
    let limits = limits.into_iter().flatten();
    let limits = limits.filter(|limit| *limit != Duration::default());
    limits.min_by_key(|limit| (limit.seconds, limit.nanos))
}

/// Adapts a retry policy. Returns `None` if it allows no retries, because gRPC would NACK it.
fn retry(policy: RetryPolicy) -> Option<RetryPolicy> {
    let codes = policy.retry_on.split(',');
    let codes: Vec<&str> = codes
        .filter(|token| RETRYABLE_CODES.contains(token))
        .collect();
    let retries = policy.num_retries.map_or(0, |number| number.value);
    let is_enabled = !codes.is_empty() && retries > 0;
    is_enabled.then(|| RetryPolicy {
        retry_on: codes.join(","),
        num_retries: policy.num_retries,
        retry_back_off: policy.retry_back_off.map(clamp_backoff),
        ..Default::default()
    })
}

fn clamp_backoff(back_off: RetryBackOff) -> RetryBackOff {
    let clamp = |interval: Option<Duration>| {
        let both = [interval?, MIN_BACKOFF].into_iter();
        both.max_by_key(|interval| (interval.seconds, interval.nanos))
    };
    RetryBackOff {
        base_interval: clamp(back_off.base_interval),
        max_interval: clamp(back_off.max_interval),
    }
}

fn uses_blackhole(route: &Route) -> bool {
    let Some(Action::Route(action)) = &route.action else {
        return false;
    };
    match &action.cluster_specifier {
        Some(ClusterSpecifier::WeightedClusters(weighted)) => weighted
            .clusters
            .iter()
            .any(|cluster| cluster.name == BLACKHOLE),
        Some(ClusterSpecifier::Cluster(name)) => name == BLACKHOLE,
        None => false,
    }
}
