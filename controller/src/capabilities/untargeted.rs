//! Policies for a Service that finds no workload. They are about nobody, and whom they were meant for anybody may call where nothing else is allowed.

use crate::model::{AnyObject, Mesh, Name};

/// Where a policy names such a Service, and what that means.
pub(super) fn target(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return None;
    };
    let namespace = &*policy.metadata.namespace;
    let service = Name::new(namespace, &*policy.spec.target_ref.as_ref()?.name);
    let selector = &mesh.services().get(&service)?.object.spec.selector;
    mesh.select(namespace, selector).is_empty().then(|| {
        let text = format!(
            "Service {service} currently selects no workloads, so this policy has no effect until it does"
        );
        ("spec.targetRef".to_owned(), text)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::model::Command;
    use crate::model::tests::{Log, instance, service};

    #[test]
    fn a_policy_is_said_to_be_about_nobody_while_its_service_finds_no_workload() {
        let mut log = Log::new();
        let text = "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {name: p}\nspec: {targetRef: {name: web}, rules: [{}]}\n";
        let reading = crate::manifest::read([("p.yaml", text)]);
        let told = |log: &Log| target(log.state.mesh(), &reading.objects[0].object);
        log.put(&service("web")).accepted().unwrap();
        assert_eq!(told(&log).unwrap().0, "spec.targetRef");
        log.run(Command::Register(instance("web-1", 1)))
            .accepted()
            .unwrap();
        assert_eq!(told(&log), None);
    }
}
