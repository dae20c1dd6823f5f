//! Keeps retries from repeating a non-idempotent request that a server may have processed.

use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::{HeaderMatcher, RetryPolicy, Route};

use super::action::ActionBuilder;
use super::matching::METHOD;
use super::retry::native_extension;
use crate::scope::Dialect;
use crate::translate::messages::regex_matcher;
use controller_model::kinds::fields::retry_methods::{IDEMPOTENT_METHODS, RetryMethods};
use controller_model::kinds::route::http::{Match, Rule};
use controller_model::upgrade::TRAFFIC_DEFAULTS_LEVEL;

/// Envoy's conditions for a request that no server has processed.
const UNPROCESSED: [&str; 3] = ["connect-failure", "refused-stream", "reset-before-request"];

/// Returns whether the retries of one match of a rule must spare its non-idempotent requests.
/// `label` is the choice of the rule's `HTTPRoute`, which covers only the rule's own `retry`.
pub(super) fn needs_limit(
    actions: &ActionBuilder<'_>,
    rule: &Rule,
    condition: &Match,
    label: Option<RetryMethods>,
) -> bool {
    let method = condition.method.as_deref();
    let is_idempotent = method.is_some_and(|method| IDEMPOTENT_METHODS.contains(&method));
    if actions.mesh.level() < TRAFFIC_DEFAULTS_LEVEL || is_idempotent {
        return false;
    }
    if rule.retry.is_some() {
        return method.is_none() && label != Some(RetryMethods::All);
    }
    // A rule may match POST only to route it, so that does not extend a policy's retries.
    let Some(retries) = &actions.policy.retries else {
        return false;
    };
    let may_repeat = match actions.dialect {
        // It retries the per-try timeout of any request for `deadline-exceeded`.
        Dialect::Native => retries.attempts > 0,
        Dialect::Envoy => retries.cover_processed_requests(),
        // It retries only the listed gRPC statuses.
        Dialect::Grpc => false,
    };
    may_repeat && actions.policy.retry_methods != RetryMethods::All
}

/// Limits the retries of the routes for one match of a rule.
pub(super) fn limit(
    dialect: Dialect,
    rule: &Rule,
    condition: &Match,
    routes: Vec<Route>,
) -> Vec<Route> {
    let mut out = Vec::new();
    for mut route in routes {
        match dialect {
            _ if !matches!(route.action, Some(Action::Route(_))) => {}
            Dialect::Native => {
                let extension = native_extension(dialect, rule, RetryMethods::Idempotent);
                route.typed_per_filter_config.extend(extension);
            }
            // Envoy's own filter of methods would also stop its failover after a failed connect,
            // so the idempotent requests get a route of their own.
            Dialect::Envoy => {
                if condition.method.is_none() {
                    out.push(for_idempotent_methods(route.clone()));
                }
                change_policy(&mut route, exclude_processed);
            }
            // Every call is a POST, and a rule's `retry` names no gRPC status.
            Dialect::Grpc => change_policy(&mut route, |policy| policy.retry_on.clear()),
        }
        out.push(route);
    }
    out
}

fn change_policy(route: &mut Route, change: fn(&mut RetryPolicy)) {
    if let Some(Action::Route(action)) = &mut route.action {
        action.retry_policy.iter_mut().for_each(change);
    }
}

fn for_idempotent_methods(mut route: Route) -> Route {
    let methods = regex_matcher(IDEMPOTENT_METHODS.join("|"));
    let condition = route.r#match.get_or_insert_default();
    condition.headers.push(HeaderMatcher {
        name: METHOD.to_owned(),
        header_match_specifier: Some(HeaderMatchSpecifier::StringMatch(methods)),
    });
    route
}

/// Reduces each of Envoy's conditions to the requests that were not processed. gRPC statuses stay.
fn exclude_processed(policy: &mut RetryPolicy) {
    let mut conditions = Vec::new();
    for condition in policy.retry_on.split(',') {
        match condition {
            "5xx" | "gateway-error" | "reset" => conditions.extend(UNPROCESSED),
            "retriable-status-codes" => {}
            other => conditions.push(other),
        }
    }
    conditions.sort_unstable();
    conditions.dedup();
    policy.retry_on = conditions.join(",");
    policy.retriable_status_codes.clear();
}
