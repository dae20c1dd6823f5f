//! Feature detectors. Each returns the path of the first field of an object that uses a feature
//! which not all clients support.

use super::Feature;
use controller_model::kinds::authorization_policy::AuthorizationRule;
use controller_model::kinds::mesh_settings::{DefaultAuthorization, Defaults};
use controller_model::kinds::route::ParentKind;
use controller_model::kinds::route::http::Filter;
use controller_model::kinds::route::http::mirror::{all_backends, mirrors_backend_headers};
use controller_model::kinds::traffic_policy::{Balancer, RetryOn};
use controller_model::kinds::{
    Action, MtlsMode, RouteSpec, SessionAffinity, TrafficPolicySpec, is_default,
};
use controller_model::policies::egress::is_namespaced_external;
use controller_model::{AnyObject, Kind, Name};

/// gRPC makes at most five attempts (gRFC A6).
const MAX_GRPC_RETRIES: u32 = 4;

/// Finds a route filter, on a rule or on a backend.
pub(super) fn filter(object: &AnyObject, feature: Feature) -> Option<String> {
    let rules = match object {
        AnyObject::HttpRoute(route) => route.spec.rules(),
        AnyObject::GrpcRoute(route) => route.spec.rules(),
        _ => return None,
    };
    let find = |path: String, filters: &[Filter]| {
        let mut features = filters.iter().map(Feature::from_filter);
        let index = features.position(|found| found == feature)?;
        Some(format!("{path}.filters[{index}]"))
    };
    rules.iter().enumerate().find_map(|(index, rule)| {
        let path = format!("spec.rules[{index}]");
        let mut backends = rule.backend_refs.iter().enumerate();
        find(path.clone(), rule.filters).or_else(|| {
            backends.find_map(|(index, backend)| {
                find(format!("{path}.backendRefs[{index}]"), &backend.filters)
            })
        })
    })
}

/// Finds a field of a `TrafficPolicy`, or of `MeshSettings.defaults`, which has the same fields.
pub(super) fn policy(
    object: &AnyObject,
    field: &str,
    is_set: impl Fn(&TrafficPolicySpec) -> bool,
) -> Option<String> {
    match object {
        AnyObject::TrafficPolicy(policy) => is_set(&policy.spec).then(|| format!("spec.{field}")),
        AnyObject::MeshSettings(settings) => {
            let spec = as_policy(settings.spec.defaults.clone());
            is_set(&spec).then(|| format!("spec.defaults.{field}"))
        }
        _ => None,
    }
}

fn as_policy(defaults: Defaults) -> TrafficPolicySpec {
    TrafficPolicySpec {
        balancer: defaults.balancer,
        retries: defaults.retries,
        timeout: defaults.timeout,
        connect_timeout: defaults.connect_timeout,
        ejection: defaults.ejection,
        limits: defaults.limits,
        ..TrafficPolicySpec::default()
    }
}

pub(super) fn retry_condition(
    object: &AnyObject,
    predicate: fn(&RetryOn) -> bool,
) -> Option<String> {
    policy(object, "retries.on", |spec| {
        let retries = spec.retries.iter();
        retries.flat_map(|retries| &retries.on).any(predicate)
    })
}

pub(super) fn balancer(object: &AnyObject, predicate: fn(&Balancer) -> bool) -> Option<String> {
    policy(object, "balancer.type", |spec| {
        spec.balancer.as_ref().is_some_and(predicate)
    })
}

pub(super) fn per_try_timeout(object: &AnyObject) -> Option<String> {
    let AnyObject::HttpRoute(route) = object else {
        return policy(object, "retries.perTryTimeout", |spec| {
            let retries = spec.retries.as_ref();
            retries.is_some_and(|retries| retries.per_try_timeout.is_some())
        });
    };
    let mut timeouts = route.spec.rules.iter().map(|rule| rule.timeouts);
    let index = timeouts
        .position(|timeouts| timeouts.is_some_and(|timeouts| timeouts.backend_request.is_some()))?;
    Some(format!("spec.rules[{index}].timeouts.backendRequest"))
}

/// A rule without `retry` may inherit the retries of a `TrafficPolicy`.
pub(super) fn retried_backend_timeout(object: &AnyObject) -> Option<String> {
    let AnyObject::HttpRoute(route) = object else {
        return None;
    };
    let mut rules = route.spec.rules.iter();
    let index = rules.position(|rule| rule.backend_timeout().is_some())?;
    Some(format!("spec.rules[{index}].timeouts.backendRequest"))
}

pub(super) fn mirror_with_backend_headers(object: &AnyObject) -> Option<String> {
    let mut rules = object.route()?.rules().into_iter();
    let index = rules.position(|it| mirrors_backend_headers(it.filters, it.backend_refs))?;
    Some(format!("spec.rules[{index}].filters"))
}

pub(super) fn route_retry(object: &AnyObject) -> Option<String> {
    let AnyObject::HttpRoute(route) = object else {
        return None;
    };
    let mut rules = route.spec.rules.iter();
    let index = rules.position(|rule| rule.retry.is_some())?;
    Some(format!("spec.rules[{index}].retry"))
}

pub(super) fn many_retries(object: &AnyObject) -> Option<String> {
    let AnyObject::HttpRoute(route) = object else {
        return policy(object, "retries.attempts", |spec| {
            let retries = spec.retries.as_ref();
            retries.is_some_and(|retries| retries.attempts > MAX_GRPC_RETRIES)
        });
    };
    let rules = route.spec.rules.iter();
    let mut attempts = rules.map(|rule| rule.retry.as_ref()?.attempts);
    let index = attempts.position(|attempts| attempts > Some(MAX_GRPC_RETRIES))?;
    Some(format!("spec.rules[{index}].retry.attempts"))
}

pub(super) fn session_persistence(object: &AnyObject) -> Option<String> {
    let index = match object {
        AnyObject::HttpRoute(route) => {
            let mut rules = route.spec.rules.iter();
            rules.position(|rule| rule.session_persistence.is_some())?
        }
        AnyObject::GrpcRoute(route) => {
            let mut rules = route.spec.rules.iter();
            rules.position(|rule| rule.session_persistence.is_some())?
        }
        _ => return None,
    };
    Some(format!("spec.rules[{index}].sessionPersistence"))
}

pub(super) fn kind(object: &AnyObject, kind: Kind) -> Option<String> {
    (object.kind() == kind).then(|| "spec".to_owned())
}

pub(super) fn client_ip_hash(object: &AnyObject) -> Option<String> {
    let AnyObject::Service(service) = object else {
        return balancer(object, |balancer| {
            balancer.uses_hash() && balancer.hash_header.is_none()
        });
    };
    let is_set = service.spec.session_affinity != SessionAffinity::None;
    is_set.then(|| "spec.sessionAffinity".to_owned())
}

pub(super) fn denied_paths(object: &AnyObject) -> Option<String> {
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return None;
    };
    let mut rules = policy.spec.rules.iter().enumerate();
    rules.find_map(|(rule_index, rule)| {
        let mut to = rule.to.iter();
        let (index, field) = match policy.spec.action {
            Action::Deny => (to.position(|to| !to.paths.is_empty())?, "paths"),
            Action::Allow => (to.position(|to| !to.not_paths.is_empty())?, "notPaths"),
            Action::RequireMtls => return None,
        };
        Some(format!("spec.rules[{rule_index}].to[{index}].{field}"))
    })
}

/// Finds a policy that can deny a stream that is already open.
pub(super) fn denying_policy(object: &AnyObject) -> Option<String> {
    match object {
        AnyObject::AuthorizationPolicy(policy) => (!policy.spec.audit).then(|| "spec".to_owned()),
        _ => kind(object, Kind::JwtPolicy),
    }
}

pub(super) fn source_networks(object: &AnyObject) -> Option<String> {
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return None;
    };
    let mut rules = policy.spec.rules.iter().enumerate();
    rules.find_map(|(rule_index, rule)| {
        let mut sources = rule.from.iter();
        let index =
            sources.position(|from| !from.networks.is_empty() || !from.not_networks.is_empty())?;
        Some(format!("spec.rules[{rule_index}].from[{index}]"))
    })
}

/// Finds what an Envoy can enforce only on HTTP: authentication, networks, and any part of a
/// request.
pub(super) fn inspection(object: &AnyObject) -> Option<String> {
    let is_audit = matches!(object, AnyObject::AuthorizationPolicy(it) if it.spec.audit);
    request_conditions(object).or_else(|| source_networks(object).filter(|_| !is_audit))
}

/// Finds what may admit one request of a client and deny the next.
pub(super) fn request_conditions(object: &AnyObject) -> Option<String> {
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return kind(object, Kind::JwtPolicy).or_else(|| kind(object, Kind::ExternalAuthPolicy));
    };
    let reads_requests = |rule: &AuthorizationRule| {
        let (mut from, mut to) = (rule.from.iter(), rule.to.iter());
        from.any(|it| !it.claims.is_empty())
            || to.any(|it| {
                let lists = [
                    &it.methods,
                    &it.not_methods,
                    &it.paths,
                    &it.not_paths,
                    &it.hosts,
                    &it.not_hosts,
                ];
                lists.iter().any(|list| !list.is_empty()) || !it.headers.is_empty()
            })
    };
    let index = policy.spec.rules.iter().position(reads_requests);
    let path = index.map(|it| format!("spec.rules[{it}]"));
    path.filter(|_| !policy.spec.audit)
}

/// Finds the egress modes of `MeshSettings`, or an `ExternalService`.
pub(super) fn egress(object: &AnyObject) -> Option<String> {
    egress_modes(object).or_else(|| kind(object, Kind::ExternalService))
}

pub(super) fn egress_gateway(object: &AnyObject) -> Option<String> {
    let is_set = matches!(object, AnyObject::ExternalService(it) if it.spec.gateway.is_some());
    is_set.then(|| "spec.gateway".to_owned())
}

pub(super) fn egress_modes(object: &AnyObject) -> Option<String> {
    let AnyObject::MeshSettings(settings) = object else {
        return None;
    };
    let egress = &settings.spec.egress;
    let is_set = !is_default(&egress.mode.unwrap_or_default()) || !egress.overrides.is_empty();
    is_set.then(|| "spec.egress".to_owned())
}

/// Finds a backend or mirror of a Service's own route that is an `ExternalService` of its
/// namespace.
pub(super) fn namespaced_external_backend(object: &AnyObject) -> Option<String> {
    let (route, metadata) = (object.route()?, object.metadata());
    let name = Name::new(metadata.namespace.as_str(), metadata.name.as_str());
    route.parents().iter().find(|parent| {
        parent.kind == ParentKind::Service
            && parent.key(&name.namespace).name.namespace == name.namespace
    })?;
    route.rules().iter().enumerate().find_map(|(index, rule)| {
        let (position, _) = all_backends(rule.backend_refs, rule.filters)
            .find(|(_, backend)| is_namespaced_external(&backend.service(&name)))?;
        Some(format!("spec.rules[{index}].{position}"))
    })
}

pub(super) fn audit_mode(object: &AnyObject) -> Option<String> {
    match object {
        AnyObject::AuthorizationPolicy(policy) => {
            policy.spec.audit.then(|| "spec.audit".to_owned())
        }
        AnyObject::MeshSettings(settings) => {
            let is_set = settings.spec.default_authorization == Some(DefaultAuthorization::Audit);
            is_set.then(|| "spec.defaultAuthorization".to_owned())
        }
        _ => None,
    }
}

/// Finds `Permissive` overrides. The mode is also the default, which does not merit a warning.
pub(super) fn plaintext(object: &AnyObject) -> Option<String> {
    let AnyObject::MeshSettings(settings) = object else {
        return None;
    };
    let mut overrides = settings.spec.mtls.overrides.iter();
    let index = overrides.position(|entry| entry.mode == MtlsMode::Permissive)?;
    Some(format!("spec.mtls.overrides[{index}].mode"))
}

pub(super) fn access_log(object: &AnyObject) -> Option<String> {
    let is_set = match object {
        AnyObject::Workload(workload) => workload.spec.access_log.is_some(),
        AnyObject::MeshSettings(settings) => !is_default(&settings.spec.access_log),
        _ => false,
    };
    is_set.then(|| "spec.accessLog".to_owned())
}

pub(super) fn outbound_access_log(object: &AnyObject) -> Option<String> {
    let is_set = matches!(object, AnyObject::MeshSettings(it) if it.spec.access_log.outbound);
    is_set.then(|| "spec.accessLog.outbound".to_owned())
}

pub(super) fn tracing(object: &AnyObject) -> Option<String> {
    let AnyObject::MeshSettings(settings) = object else {
        return None;
    };
    let is_set = settings.spec.tracing.is_some();
    is_set.then(|| "spec.tracing".to_owned())
}

pub(super) fn upstreams(object: &AnyObject) -> Option<String> {
    let AnyObject::Workload(workload) = object else {
        return None;
    };
    (!workload.spec.upstreams.is_empty()).then(|| "spec.upstreams".to_owned())
}

/// Finds `closeConnections` in a `TrafficPolicy`.
pub(crate) fn close_connections(object: &AnyObject) -> Option<String> {
    policy(object, "closeConnections", |spec| spec.close_connections)
}
