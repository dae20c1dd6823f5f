//! Fault injection: adds the effective `FaultPolicy` to routes.
//!
//! A policy with header conditions yields a copy of the route, with those conditions and the
//! faults, ahead of the original. This works in every dialect, whereas gRPC ignores the conditions
//! of Envoy's fault filter.

mod native;
mod http_fault;

use xds_api::envoy::config::route::v3::header_matcher::HeaderMatchSpecifier;
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::route_action::MaxStreamDuration;
use xds_api::envoy::config::route::v3::{HeaderMatcher, Route};
use xds_api::google::protobuf::Duration;

use super::action::ActionBuilder;
use super::matching::route_match;
use crate::names::ServicePortRef;
use crate::scope::Dialect;
use crate::translate::messages::regex_matcher;
use controller_model::kinds::FaultPolicySpec;
use controller_model::kinds::route::http::Match;
use controller_model::policies::policy_attachment::PolicyScope;
use controller_model::{Name, ObjectKey};

pub(crate) use http_fault::{FAULT_FILTER, envoy_fault_filters, grpc_fault_filters};

const GRPC_CONTENT_TYPE: &str = "application/grpc([+;].*)?";

/// Adds the effective policy's faults to `routes`, which belong to the given route and rule.
pub(super) fn apply(
    actions: &ActionBuilder<'_>,
    port: &ServicePortRef,
    route: Option<&ObjectKey>,
    rule: Option<&str>,
    routes: Vec<Route>,
) -> Vec<Route> {
    let (dialect, mesh) = (actions.dialect, actions.mesh);
    if mesh.fault_policies().is_empty() {
        return routes;
    }
    let scope = PolicyScope {
        service: &port.service,
        port: port.port,
        route,
        rule,
    };
    let is_active = |spec: &FaultPolicySpec| !mesh.is_fault_expired(spec);
    let Some((name, spec)) = scope.effective_policy(mesh, mesh.fault_policies(), is_active) else {
        return routes;
    };
    let expand = |route| with_faults(dialect, name, spec, route);
    routes.into_iter().flat_map(expand).collect()
}

/// Returns the routes that replace `route`, in order.
pub(super) fn with_faults(
    dialect: Dialect,
    name: &Name,
    spec: &FaultPolicySpec,
    mut route: Route,
) -> Vec<Route> {
    if !matches!(route.action, Some(Action::Route(_))) {
        return vec![route];
    }
    let conditions = conditions(dialect, spec);
    let unaffected = (!conditions.is_empty()).then(|| route.clone());
    let condition = route.r#match.get_or_insert_default();
    condition.headers.extend(conditions);
    let (filter, config) = match dialect {
        Dialect::Native => (native::FAULT_FILTER, native::config(name, spec)),
        Dialect::Envoy | Dialect::Grpc => (FAULT_FILTER, http_fault::config(dialect, spec)),
    };
    let configs = &mut route.typed_per_filter_config;
    configs.insert(filter.to_owned(), config);
    let limited = if dialect == Dialect::Envoy && spec.delay.is_some() {
        with_stream_timeout(route.clone())
    } else {
        None
    };
    [limited, Some(route), unaffected]
        .into_iter()
        .flatten()
        .collect()
}

/// Returns the conditions that a request must meet to get faults.
fn conditions(dialect: Dialect, spec: &FaultPolicySpec) -> Vec<HeaderMatcher> {
    let condition = Match {
        headers: spec.headers.clone(),
        ..Match::default()
    };
    let mut headers = route_match(&condition).headers;
    // Envoy would abort other requests with the HTTP status 200.
    let is_grpc_only = spec.abort.is_some_and(|abort| abort.grpc_status.is_some());
    if is_grpc_only && dialect != Dialect::Grpc {
        headers.push(grpc_content_type());
    }
    headers
}

/// Builds the condition that a request is a gRPC call.
pub(super) fn grpc_content_type() -> HeaderMatcher {
    let is_grpc = HeaderMatchSpecifier::StringMatch(regex_matcher(GRPC_CONTENT_TYPE));
    header_matcher("content-type", is_grpc)
}

/// Makes a route's timeout include the delay, or returns `None` if it has no timeout.
///
/// Envoy starts the timeout after the delay, but counts the stream's duration from its arrival.
/// That limit would also close WebSockets, so the result does not match upgrades.
fn with_stream_timeout(mut route: Route) -> Option<Route> {
    let Some(Action::Route(action)) = &mut route.action else {
        return None;
    };
    let timeout = action
        .timeout
        .filter(|limit| *limit != Duration::default())?;
    action.max_stream_duration = Some(MaxStreamDuration {
        max_stream_duration: Some(timeout),
    });
    let no_upgrade = header_matcher("upgrade", HeaderMatchSpecifier::PresentMatch(false));
    route.r#match.as_mut()?.headers.push(no_upgrade);
    Some(route)
}

fn header_matcher(name: &str, condition: HeaderMatchSpecifier) -> HeaderMatcher {
    HeaderMatcher {
        name: name.to_owned(),
        header_match_specifier: Some(condition),
    }
}
