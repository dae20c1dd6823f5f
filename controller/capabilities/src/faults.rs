//! Detection of the `FaultPolicy` settings that do not reach every client or request.

use controller_model::kinds::FaultPolicySpec;
use controller_model::policies::policy_attachment::target_key;
use controller_model::{AnyObject, Kind, Mesh, Name};

/// Returns the path of a policy's field if it is set.
pub(super) fn field(
    object: &AnyObject,
    name: &str,
    is_set: fn(&FaultPolicySpec) -> bool,
) -> Option<String> {
    let AnyObject::FaultPolicy(policy) = object else {
        return None;
    };
    is_set(&policy.spec).then(|| format!("spec.{name}"))
}

/// Returns the field path and a warning if the policy targets a headless Service.
pub(super) fn headless_target(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::FaultPolicy(policy) = object else {
        return None;
    };
    let name = Name::new(&*policy.metadata.namespace, &*policy.metadata.name);
    let target = target_key(&name, &policy.spec.target_ref);
    let spec = mesh.service(&target.name)?;
    (target.kind() == Kind::Service && mesh.is_headless(&name.namespace, spec)).then(|| {
        let text = format!("{target} is headless, and requests to a pod's address get no faults");
        ("spec.targetRef".to_owned(), text)
    })
}
