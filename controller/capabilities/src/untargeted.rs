//! Detection of policies whose selector or Service selects no workloads. They have no effect, so
//! the workloads that it was meant for stay open to all clients unless another policy applies.

mod ports;

use super::unenforced::runs_without_proxy;
use controller_model::kinds::mesh_settings::SETTINGS_NAMESPACE;
use controller_model::kinds::{AuthorizationPolicySpec, WorkloadSelection};
use controller_model::{AnyObject, Kind, Mesh, Name};
pub(super) use ports::missed_ports;

/// Returns the field path and a warning if the object is such a policy.
pub(super) fn empty_target(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let namespace = &*object.metadata().namespace;
    if let AnyObject::AuthorizationPolicy(policy) = object
        && namespace == SETTINGS_NAMESPACE
        && policy.spec.target_ref.is_none()
    {
        return empty_system_policy(mesh, &policy.spec);
    }
    if let Some(selection) = object.selection().filter(|it| it.selector.is_some()) {
        let text = "it currently selects no workloads, so this policy has no effect until it does";
        let is_empty = mesh.matching_workloads(namespace, selection).is_empty()
            && !awaits_pods(mesh, namespace, selection);
        return is_empty.then(|| ("spec.selector".to_owned(), text.to_owned()));
    }
    let target = match object {
        AnyObject::AuthorizationPolicy(policy) => policy.spec.target_ref.as_ref(),
        _ => object.server_target(),
    };
    // On Kubernetes, a Service has no pods while it is installed or scaled to zero.
    let target = target.filter(|target| {
        target.object_kind() == Kind::Service && !mesh.is_k8s_namespace(namespace)
    })?;
    let service = Name::new(namespace, &*target.name);
    let selector = &mesh.services().get(&service)?.object.spec.selector;
    mesh.select(namespace, selector).is_empty().then(|| {
        let text = format!(
            "Service {service} currently selects no workloads, so this policy has no effect until it does"
        );
        ("spec.targetRef".to_owned(), text)
    })
}

/// Checks a policy of the namespace from which one can apply to others.
fn empty_system_policy(mesh: &Mesh, spec: &AuthorizationPolicySpec) -> Option<(String, String)> {
    let text = if spec.is_mesh_wide() {
        let is_empty = mesh.workloads_under_mesh_wide(spec).is_empty();
        is_empty.then(|| {
            "it currently selects no workloads, so this policy has no effect until it does"
                .to_owned()
        })
    } else {
        let own = mesh.matching_workloads(SETTINGS_NAMESPACE, spec.selection());
        own.iter().all(|workload| runs_without_proxy(mesh, workload)).then(|| format!(
            "this policy applies only to {SETTINGS_NAMESPACE}, where it selects no meshed workload; for all namespaces, add `namespaceSelector: {{}}`"
        ))
    };
    Some(("spec.namespaceSelector".to_owned(), text?))
}

/// Returns whether a Service without pods has a like selector, so that the pods are yet to come.
fn awaits_pods(mesh: &Mesh, namespace: &str, selection: WorkloadSelection<'_>) -> bool {
    let Some(selector) = selection
        .selector
        .filter(|_| mesh.is_k8s_namespace(namespace))
    else {
        return false;
    };
    let mut services = mesh.services_within(namespace, &selector.match_labels);
    services.extend(
        mesh.services_selecting(namespace, &selector.match_labels)
            .into_iter()
            .cloned(),
    );
    services.iter().any(|service| {
        mesh.service(service)
            .is_some_and(|spec| selector.may_match(&spec.selector))
            && mesh.workloads_of(service).is_empty()
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use controller_model::Command;
    use controller_model::testing::{TestLog, instance, service};

    #[test]
    fn policy_warns_while_its_service_selects_no_workload() {
        let mut log = TestLog::new();
        let text = "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {name: p}\nspec: {targetRef: {name: web}, rules: [{}]}\n";
        let parsed = controller_model::manifest::read([("p.yaml", text)]);
        let warning = |log: &TestLog| empty_target(log.state.mesh(), &parsed.objects[0].object);
        log.put(&service("web")).into_result().unwrap();
        assert_eq!(warning(&log).unwrap().0, "spec.targetRef");
        log.run(Command::Register(instance("web-1", 1)))
            .into_result()
            .unwrap();
        assert_eq!(warning(&log), None);
    }
}
