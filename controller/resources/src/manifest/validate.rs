//! Cross-field validation: errors for contradictory fields, and warnings for likely mistakes.
//!
//! There is one file per kind. Each route filter validates itself, in `model::kinds::http_route`.

mod acme;
mod auth_policies;
mod authorization_policy;
mod egress;
mod fault_policy;
mod gateway;
mod grpc_route;
mod http_policy;
mod http_route;
mod jwt_policy;
mod mesh_settings;
mod peering;
mod rate_limit_policy;
mod regexes;
mod route;
mod service;
mod session;
mod tcp_route;
mod tls_route;
mod traffic_policy;
mod workload;

use xds_api::runtime::pem::{self, PemError};

use super::{
    node::{Node, NodeExt},
    problem::Findings,
};
use crate::{
    AnyObject,
    kinds::fields::validator::{ObjectValidator, Severity, items},
};

/// Warns about PEM that is accepted, but may be read only in part. An error would invalidate the
/// objects that Kubernetes already stores.
fn warn_about_pem(text: &str, at: &str, validator: &mut ObjectValidator<'_>) {
    match pem::parse_certificates(text.as_bytes()) {
        Ok(_) | Err(PemError::Missing(_)) => {}
        Err(error) => validator.warning(at, error.to_string()),
    }
}

/// Runs the cross-field checks for an object's kind.
pub(super) fn object(object: &AnyObject, node: &Node, findings: &mut Findings) {
    let mut report = |severity: Severity, path: &str, message: String| match severity {
        Severity::Error => findings.error(node.position_of(path), path, message),
        Severity::Warning => findings.warning(node.position_of(path), path, message),
    };
    let validator = &mut ObjectValidator(&mut report);
    if let Some(spec) = object.route() {
        regexes::check(object, validator);
        route::check_parents(spec.parents(), &object.metadata().namespace, validator);
    }
    egress::check_references(object, validator);
    traffic_policy::check_retry_methods(object, validator);
    traffic_policy::check_unhealthy_fallback(object, validator);
    match object {
        AnyObject::Service(object) => service::check(&object.spec, validator),
        AnyObject::HttpRoute(object) => http_route::check(&object.spec, validator),
        AnyObject::GrpcRoute(object) => grpc_route::check(&object.spec, validator),
        AnyObject::TlsRoute(object) => tls_route::check(&object.spec, validator),
        AnyObject::TcpRoute(object) => tcp_route::check(&object.spec, validator),
        AnyObject::Workload(object) => workload::check(object, validator),
        AnyObject::AuthorizationPolicy(object) => {
            authorization_policy::check(&object.spec, validator);
            authorization_policy::check_mesh_wide(object, validator);
        }
        AnyObject::JwtPolicy(object) => jwt_policy::check(&object.spec, validator),
        AnyObject::ExternalAuthPolicy(object) => auth_policies::check_external(object, validator),
        AnyObject::BasicAuthPolicy(object) => auth_policies::check_basic(&object.spec, validator),
        AnyObject::HttpPolicy(policy) => http_policy::check(object, &policy.spec, validator),
        AnyObject::TrafficPolicy(object) => traffic_policy::check(object, validator),
        AnyObject::FaultPolicy(policy) => fault_policy::check(object, &policy.spec, validator),
        AnyObject::RateLimitPolicy(object) => rate_limit_policy::check(&object.spec, validator),
        AnyObject::MeshSettings(object) => mesh_settings::check(&object.spec, validator),
        AnyObject::Gateway(object) => gateway::check(&object.spec, validator),
        AnyObject::ListenerSet(object) => gateway::check_listener_set(&object.spec, validator),
        AnyObject::GatewayParameters(object) => gateway::check_parameters(&object.spec, validator),
        AnyObject::Peering(object) => peering::check(&object.spec, validator),
        AnyObject::GatewayClass(_)
        | AnyObject::ServiceExport(_)
        | AnyObject::ServiceImport(_)
        | AnyObject::ReferenceGrant(_)
        | AnyObject::Secret(_)
        | AnyObject::ConfigMap(_)
        | AnyObject::Namespace(_) => {}
        AnyObject::ExternalService(object) => egress::check(&object.spec, validator),
        AnyObject::BackendTlsPolicy(object) => egress::check_tls_policy(&object.spec, validator),
    }
}
