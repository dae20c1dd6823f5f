//! Detection of the `RateLimitPolicy` settings that do not reach every server.

use controller_model::AnyObject;
use controller_model::kinds::RateLimitPolicySpec;
use controller_model::kinds::rate_limit_policy::RateLimitScope;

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

fn spec(object: &AnyObject) -> Option<&RateLimitPolicySpec> {
    match object {
        AnyObject::RateLimitPolicy(policy) => Some(&policy.spec),
        _ => None,
    }
}
