//! The HTTP routes of one hostname of a Gateway.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::envoy::config::core::v3::header_value_option::HeaderAppendAction;
use xds_api::envoy::config::core::v3::{HeaderValue, HeaderValueOption};
use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::{DirectResponseAction, Route};
use xds_api::gateway::{GRPC_ROUTE_HEADER, HTTP_POLICY_KEY, POLICY_KEY, SCOPE_KEY};
use xds_api::maille::v1;

use super::action::{ActionBuilder, NO_BACKEND_STATUS};
use super::matching::route_match;
use super::{RouteCandidate, candidates, drop_unsupported, fault};
use crate::names::ServicePortRef;
use crate::scope::Dialect;
use crate::translate::gateway_policy::PolicySite;
use crate::translate::http_policy;
use crate::translate::messages::pack;
use crate::translate::upstream::policy::{PortPolicy, policy};
use controller_model::gateway::{GatewayPolicies, Restriction, rule_policies};
use controller_model::kinds::route::http::external_auth::find_external_auth;
use controller_model::kinds::route::http::mirror::all_backends;
use controller_model::kinds::route::http::{Filter, Rule};
use controller_model::policies::hops::ServicePortName;
use controller_model::{Kind, Mesh, ObjectKey};

/// Translates `routes`, which must be in the order that breaks ties, and adds the clusters that
/// they reference to `clusters`.
///
/// Gateway API has no precedence between the two kinds. If a hostname has both, the `GRPCRoute`s
/// come first, and match only gRPC calls.
pub(crate) fn host_routes(
    site: PolicySite<'_>,
    routes: &[&ObjectKey],
    clusters: &mut BTreeSet<Arc<str>>,
) -> Vec<Route> {
    let is_grpc = |route: &ObjectKey| route.kind() == Kind::GrpcRoute;
    let has_http = routes.iter().any(|route| !is_grpc(route));
    let mut ranked: Vec<(&ObjectKey, RouteCandidate<'_>)> = Vec::new();
    for &route in routes {
        let found = candidates(site.mesh, &[route]);
        ranked.extend(found.into_iter().map(|candidate| (route, candidate)));
    }
    ranked.sort_by_key(|(route, candidate)| (!is_grpc(route), candidate.precedence));
    let mut out = Vec::new();
    for (route, mut candidate) in ranked {
        drop_unsupported(Dialect::Native, &mut candidate.rule);
        apply_grants(site.mesh, route, &mut candidate.rule);
        apply_rule_defaults(site.mesh, route, &mut candidate.rule);
        for mut translated in rule_routes(site, route, &candidate, clusters) {
            if has_http && is_grpc(route) {
                let condition = translated.r#match.get_or_insert_default();
                condition.headers.push(fault::grpc_content_type());
            }
            if is_grpc(route) {
                translated.request_headers_to_add.push(grpc_route_header());
            }
            out.push(translated);
        }
    }
    out
}

/// Translates the protected rules of a route that guards a listener. They route nothing. The
/// listener may not admit their namespace, so they deny their requests instead of verifying tokens
/// or calling an authorizer.
pub(crate) fn detached_routes(
    site: PolicySite<'_>,
    route: &ObjectKey,
    (hostname, is_admitted): (&str, bool),
) -> Vec<Route> {
    let (mesh, mut out) = (site.mesh, Vec::new());
    let restrictions = mesh.rule_restrictions(route);
    for candidate in candidates(mesh, &[route]) {
        let Some(first) = restrictions[candidate.rule_number].first() else {
            continue;
        };
        // Rate limits come last, so such a rule has nothing else.
        let policy = if first.key.kind() == Kind::RateLimitPolicy {
            let limits = GatewayPolicies {
                rate_limits: rule_policies(mesh, route, candidate.rule.name.as_deref()).rate_limits,
                ..GatewayPolicies::default()
            };
            site.translate(&limits).unwrap_or_default()
        } else {
            let deny = v1::AuthorizationRule {
                action: v1::authorization_rule::Action::Deny as i32,
                policy: first.key.name.to_string(),
                ..Default::default()
            };
            v1::GatewayPolicy {
                rules: vec![deny],
                ..Default::default()
            }
        };
        let backends = mesh.guarded_backends(route, Some(candidate.rule_number), is_admitted);
        let scope = v1::RuleScope {
            clusters: cluster_names(backends),
            covers_overlaps: true,
            is_grpc: route.kind() == Kind::GrpcRoute,
            is_detached: true,
            hostname: hostname.to_owned(),
        };
        let configs = [
            (POLICY_KEY.to_owned(), pack(&policy)),
            (SCOPE_KEY.to_owned(), pack(&scope)),
        ];
        out.push(Route {
            r#match: Some(route_match(&candidate.condition)),
            action: Some(Action::DirectResponse(DirectResponseAction {
                status: NO_BACKEND_STATUS,
            })),
            typed_per_filter_config: configs.into(),
            ..Default::default()
        });
    }
    out
}

/// Returns the scope of a rule that has policies. That of a `GRPCRoute` always has one, because it
/// may be an exception from another rule.
fn rule_scope(
    mesh: &Mesh,
    (route, rule): (&ObjectKey, usize),
    policies: &GatewayPolicies<'_>,
) -> Option<v1::RuleScope> {
    let mut restrictions = policies.restrictions(false);
    // A policy in audit mode must not widen those that are enforced.
    if restrictions.is_empty() {
        restrictions = policies.restrictions(true);
    }
    let is_grpc = route.kind() == Kind::GrpcRoute;
    (is_grpc || !restrictions.is_empty()).then(|| v1::RuleScope {
        // A rule affects the requests for these even if it sends them none.
        clusters: cluster_names(mesh.permitted_backends(route, Some(rule))),
        covers_overlaps: restrictions.iter().any(Restriction::covers_overlaps),
        is_grpc,
        ..Default::default()
    })
}

fn cluster_names(backends: Vec<ServicePortName>) -> Vec<String> {
    let backends = backends.into_iter();
    let clusters = backends.map(|(service, port)| ServicePortRef { service, port }.to_string());
    clusters.collect()
}

fn grpc_route_header() -> HeaderValueOption {
    let (key, value) = (GRPC_ROUTE_HEADER.to_owned(), "1".to_owned());
    HeaderValueOption {
        header: Some(HeaderValue {
            key,
            value,
            ..Default::default()
        }),
        append: None,
        append_action: HeaderAppendAction::OverwriteIfExistsOrAdd as i32,
    }
}

/// Translates one match of a rule, with the rule's policies.
fn rule_routes(
    site: PolicySite<'_>,
    route: &ObjectKey,
    candidate: &RouteCandidate<'_>,
    clusters: &mut BTreeSet<Arc<str>>,
) -> Vec<Route> {
    let traffic_policy = backend_policy(site.mesh, route, &candidate.rule);
    let actions = ActionBuilder {
        dialect: Dialect::Native,
        mesh: site.mesh,
        // Listeners share routes, so the proxy fills in the port.
        listener_port: 0,
        policy: &traffic_policy,
    };
    let translated = candidate.translate(&actions);
    clusters.extend(translated.clusters);
    let mut routes = translated.routes;
    let mut policies = rule_policies(site.mesh, route, candidate.rule.name.as_deref());
    policies.auth_filter = find_external_auth(&candidate.rule.filters).map(|it| (route, it));
    if let Some(message) = site.translate(&policies) {
        let packed = pack(&message);
        for item in &mut routes {
            let configs = &mut item.typed_per_filter_config;
            configs.insert(POLICY_KEY.to_owned(), packed.clone());
        }
    }
    if let Some(scope) = rule_scope(site.mesh, (route, candidate.rule_number), &policies) {
        for item in &mut routes {
            let configs = &mut item.typed_per_filter_config;
            configs.insert(SCOPE_KEY.to_owned(), pack(&scope));
        }
    }
    if let Some(message) = http_policy::merge(&policies.http, clusters) {
        for item in &mut routes {
            let configs = &mut item.typed_per_filter_config;
            configs.insert(HTTP_POLICY_KEY.to_owned(), pack(&message));
        }
    }
    let Some((name, spec)) = policies.fault else {
        return routes;
    };
    let expand = |item| fault::with_faults(Dialect::Native, name, spec, item);
    routes.into_iter().flat_map(expand).collect()
}

/// Returns the policy that supplies a rule's default timeout and retries. A Gateway's route has no
/// parent Service, so it is that of the first backend that gets traffic.
fn backend_policy(mesh: &Mesh, route: &ObjectKey, rule: &Rule) -> PortPolicy {
    let mut backends = rule.backend_refs.iter();
    match backends.find(|backend| backend.weight > 0 && backend.refused.is_none()) {
        Some(backend) => policy(mesh, &ServicePortRef::of_backend(&route.name, backend)),
        None => PortPolicy::default(),
    }
}

/// Gives a rule the fields that its `HTTPPolicy` has in its place.
fn apply_rule_defaults(mesh: &Mesh, route: &ObjectKey, rule: &mut Cow<'_, Rule>) {
    let Some(name) = rule.name.as_deref() else {
        return;
    };
    // Only the policy of the rule itself, which comes first, can have them.
    let policies = rule_policies(mesh, route, Some(name)).http;
    let Some((_, spec)) = policies.first() else {
        return;
    };
    if rule.retry.is_none() && spec.retry.is_some() {
        rule.to_mut().retry.clone_from(&spec.retry);
    }
    if rule.session_persistence.is_none() && spec.session_persistence.is_some() {
        rule.to_mut()
            .session_persistence
            .clone_from(&spec.session_persistence);
    }
}

/// Marks the backends and mirrors that a Gateway may not use. The stored marks are those for
/// Service parents.
fn apply_grants(mesh: &Mesh, route: &ObjectKey, rule: &mut Cow<'_, Rule>) {
    let is_current = all_backends(&rule.backend_refs, &rule.filters)
        .all(|(_, backend)| backend.refused == mesh.gateway_backend_refusal(route, backend));
    if is_current {
        return;
    }
    let rule = rule.to_mut();
    let mirrors = rule.filters.iter_mut().filter_map(|filter| match filter {
        Filter::RequestMirror { request_mirror } => Some(&mut request_mirror.backend_ref),
        _ => None,
    });
    for backend in rule.backend_refs.iter_mut().chain(mirrors) {
        backend.refused = mesh.gateway_backend_refusal(route, backend);
    }
}
