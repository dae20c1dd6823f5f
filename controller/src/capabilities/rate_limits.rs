//! Detection of the `RateLimitPolicy` settings that do not reach every server.

use crate::model::kinds::RateLimitPolicySpec;
use crate::model::kinds::rate_limit_policy::RateLimitScope;
use crate::model::{AnyObject, Mesh, Name};

pub(super) fn enforced(object: &AnyObject) -> Option<String> {
    (!spec(object)?.audit).then(|| "spec".to_owned())
}

pub(super) fn audited(object: &AnyObject) -> Option<String> {
    spec(object)?.audit.then(|| "spec.audit".to_owned())
}

pub(super) fn mesh_wide(object: &AnyObject) -> Option<String> {
    let spec = spec(object)?;
    (spec.scope == RateLimitScope::Mesh && !spec.audit).then(|| "spec.scope".to_owned())
}

/// Returns the field path and a warning if the targeted route has a backend in another namespace.
pub(super) fn foreign_backend(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let (spec, metadata) = (spec(object)?, object.metadata());
    let policy = Name::new(&*metadata.namespace, &*metadata.name);
    let mut backends = mesh.target_backends(&policy, &spec.target_ref).into_iter();
    let (service, _) = backends.find(|(service, _)| service.namespace != policy.namespace)?;
    let text = format!(
        "the backend {service} is in another namespace, so this policy does not limit it; add a policy there"
    );
    Some(("spec.targetRef".to_owned(), text))
}

fn spec(object: &AnyObject) -> Option<&RateLimitPolicySpec> {
    match object {
        AnyObject::RateLimitPolicy(policy) => Some(&policy.spec),
        _ => None,
    }
}
