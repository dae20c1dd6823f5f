//! The gaps of clients: retries that repeat a POST, and the TLS of a Service.

use crate::gateways::{is_only_for_gateways, name_of, serves};
use controller_model::kinds::fields::retry_methods::RetryMethods;
use controller_model::kinds::traffic_policy::Retries;
use controller_model::upgrade::TRAFFIC_DEFAULTS_LEVEL;
use controller_model::{AnyObject, Kind, Mesh, Name, in_namespace};

/// Finds retries that cover processed requests, unless the object extends them to all methods.
pub(super) fn limited_retries(object: &AnyObject) -> Option<String> {
    if RetryMethods::of(object.metadata()) == Some(RetryMethods::All) {
        return None;
    }
    match object {
        AnyObject::HttpRoute(_) => crate::detect::route_retry(object),
        AnyObject::HttpPolicy(policy) => policy.spec.retry.as_ref().map(|_| "spec.retry".into()),
        _ => crate::detect::policy(object, "retries", |spec| {
            let retries = spec.retries.as_ref();
            retries.is_some_and(Retries::cover_processed_requests)
        }),
    }
}

/// Returns whether a stored object of a kind has retries.
pub(super) fn has_retries(mesh: &Mesh, kind: Kind) -> bool {
    match kind {
        Kind::HttpRoute => {
            let routes = mesh.http_routes().values();
            let mut rules = routes.flat_map(|entry| &entry.object.spec.rules);
            rules.any(|rule| rule.retry.is_some())
        }
        Kind::HttpPolicy => {
            let mut policies = mesh.http_policies().values();
            policies.any(|entry| entry.object.spec.retry.is_some())
        }
        Kind::TrafficPolicy => {
            let mut policies = mesh.traffic_policies().values();
            policies.any(|entry| entry.object.spec.retries.is_some())
        }
        Kind::MeshSettings => {
            let settings = mesh.settings();
            settings.is_some_and(|entry| entry.object.spec.defaults.retries.is_some())
        }
        _ => false,
    }
}

/// Returns whether a workload may send requests that an object's retries must not repeat.
pub(super) fn must_spare_posts(mesh: &Mesh, object: &AnyObject, workload: &Name) -> bool {
    let is_limited = |route: &Name| {
        let entry = mesh.http_routes().get(route);
        let label = entry.and_then(|entry| RetryMethods::of(&entry.object.metadata));
        label != Some(RetryMethods::All) && mesh.retries_unnamed_methods(route)
    };
    let name = name_of(object);
    let has_limit = match object {
        AnyObject::HttpRoute(_) => is_limited(&name),
        AnyObject::HttpPolicy(_) => {
            let target = object.attached_target();
            target.is_some_and(|target| is_limited(&Name::new(&*name.namespace, &*target.name)))
        }
        _ => true,
    };
    mesh.level() >= TRAFFIC_DEFAULTS_LEVEL
        && has_limit
        && (is_gateway(mesh, workload) || !is_only_for_gateways(mesh, object))
}

/// Finds the first Service among the targets of a `BackendTLSPolicy`.
pub(super) fn service_tls(object: &AnyObject) -> Option<String> {
    let AnyObject::BackendTlsPolicy(policy) = object else {
        return None;
    };
    let mut targets = policy.spec.target_refs.iter();
    let index = targets.position(|target| target.is_service())?;
    Some(format!("spec.targetRefs[{index}]"))
}

/// Returns whether a workload must use a policy's TLS for an unmeshed endpoint. Every gateway can.
pub(super) fn must_originate_tls(mesh: &Mesh, object: &AnyObject, workload: &Name) -> bool {
    let AnyObject::BackendTlsPolicy(policy) = object else {
        return false;
    };
    mesh.level() >= TRAFFIC_DEFAULTS_LEVEL
        && !is_gateway(mesh, workload)
        && !mesh.unmeshed_tls_ports(policy).is_empty()
}

fn is_gateway(mesh: &Mesh, workload: &Name) -> bool {
    let mut gateways = in_namespace(mesh.gateways(), &workload.namespace);
    gateways.any(|(gateway, _)| serves(mesh, workload, gateway))
}
