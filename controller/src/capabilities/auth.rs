//! Detection for `ExternalAuthPolicy` and `BasicAuthPolicy`.

use super::gateways::name_of;
use crate::model::kinds::ExternalAuthPolicySpec;
use crate::model::kinds::policy_target::TargetKind;
use crate::model::kinds::route::http::external_auth::find_external_auth;
use crate::model::kinds::route::{BackendRef, ServiceKind};
use crate::model::{AnyObject, Mesh, ObjectKey};

fn spec(object: &AnyObject) -> Option<&ExternalAuthPolicySpec> {
    match object {
        AnyObject::ExternalAuthPolicy(policy) => Some(&policy.spec),
        _ => None,
    }
}

/// Returns the path of a field that Envoy cannot apply.
pub(super) fn native_only_field(object: &AnyObject) -> Option<String> {
    spec(object)?.native_only_field().map(str::to_owned)
}

/// Returns the path of a field that limits a policy to some of a port's requests.
pub(super) fn request_scope(object: &AnyObject) -> Option<String> {
    let spec = spec(object)?;
    if spec.target_ref.kind == TargetKind::Service {
        (!spec.exempt.is_empty()).then(|| "spec.exempt".to_owned())
    } else {
        Some("spec.targetRef".to_owned())
    }
}

/// Returns the field path and a warning if an object lacks its authorizer or its users.
pub(super) fn unusable(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let key = ObjectKey::new(object.kind(), name_of(object));
    let problem = |backend: &BackendRef| mesh.authorizer_problem(&key, backend);
    let (path, problem) = match object {
        AnyObject::BasicAuthPolicy(policy) => {
            let problem = mesh.users_id(&key.name, &policy.spec).err()?;
            ("spec.secretRef".to_owned(), problem)
        }
        AnyObject::HttpRoute(route) => {
            let mut rules = route.spec.rules.iter().enumerate();
            rules.find_map(|(index, rule)| {
                let backend = Some(&find_external_auth(&rule.filters)?.backend_ref);
                // `ResolvedRefs` reports the problems of a Service.
                let backend = backend.filter(|it| it.kind == ServiceKind::ExternalService)?;
                Some((format!("spec.rules[{index}].filters"), problem(backend)?))
            })?
        }
        _ => {
            let backend = spec(object)?.backend_ref.as_ref()?;
            ("spec.backendRef".to_owned(), problem(backend)?)
        }
    };
    Some((path, format!("every request fails, because {problem}")))
}
