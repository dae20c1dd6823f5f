//! Cross-field validation of `ExternalAuthPolicy` and `BasicAuthPolicy`, and of the routes that
//! have an `ExternalAuth` filter.

use super::egress::check_backend;
use super::jwt_policy::check_exemptions;
use super::{ObjectValidator, items};
use crate::kinds::policy_target::{AttachedPolicy, TargetKind};
use crate::kinds::route::ServiceKind;
use crate::kinds::route::http::Filter;
use crate::kinds::route::http::external_auth::validate_settings;
use crate::kinds::{BasicAuthPolicySpec, Duration, ExternalAuthPolicySpec, HttpRouteSpec, Object};

/// A waiting check holds its request's memory.
const MAX_TIMEOUT: Duration = Duration::from_secs(60);
/// The realm is sent with every rejection.
const MAX_REALM_BYTES: usize = 256;

pub(super) fn check_external(
    policy: &Object<ExternalAuthPolicySpec>,
    validator: &mut ObjectValidator<'_>,
) {
    let spec = &policy.spec;
    spec.validate_target(spec.routed_backends, validator);
    validate_settings(spec.protocol, &spec.http, &spec.grpc, "spec", validator);
    check_exemptions(&spec.exempt, validator);
    if spec.timeout().is_zero() || spec.timeout() > MAX_TIMEOUT {
        let message = format!("use a timeout above 0s, and of at most {MAX_TIMEOUT}");
        validator.error("spec.timeout", message);
    }
    if let Some(backend) = &spec.backend_ref {
        let owner = ("policy", policy.metadata.namespace.as_str());
        check_backend(backend, "spec.backendRef", owner, validator);
        if backend.kind == ServiceKind::ServiceImport {
            let message = "name a Service, which a TrafficPolicy can let fail over to other meshes";
            validator.error("spec.backendRef.kind", message);
        }
    } else if spec
        .target()
        .is_none_or(|it| it.kind == TargetKind::Service)
        || spec.http.check_path.is_none()
        || spec.http.host.is_some()
    {
        let message = "name the authorizer; only a gateway can route a check itself, with `http.checkPath` and without `http.host`";
        validator.error("spec.backendRef", message);
    }
}

pub(super) fn check_basic(spec: &BasicAuthPolicySpec, validator: &mut ObjectValidator<'_>) {
    spec.target_ref.validate(validator);
    if spec.target_ref.kind == TargetKind::Service {
        let message = "only gateways verify passwords; target a Gateway or one of its routes";
        validator.error("spec.targetRef.kind", message);
    }
    check_exemptions(&spec.exempt, validator);
    if spec.realm.iter().any(|it| it.len() > MAX_REALM_BYTES) {
        let message = format!("use a realm of at most {MAX_REALM_BYTES} bytes");
        validator.error("spec.realm", message);
    }
}

/// Rejects the filter in a Service's route, which the client's proxy applies and could skip.
pub(super) fn check_filter_parents(spec: &HttpRouteSpec, validator: &mut ObjectValidator<'_>) {
    if spec.parent_refs.iter().all(|it| it.kind.has_listeners()) {
        return;
    }
    for (at, rule) in items("spec", "rules", &spec.rules) {
        for (at, filter) in items(&at, "filters", &rule.filters) {
            if matches!(filter, Filter::ExternalAuth { .. }) {
                let message = "only gateways support this filter, but the route has a Service as a parent; use an ExternalAuthPolicy";
                validator.error(at, message);
            }
        }
    }
}
