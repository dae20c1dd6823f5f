//! Detection for exports, imports and failover.

pub(super) mod closed_exports;
pub(super) mod federated_bundles;

use controller_model::kinds::Failover;
use controller_model::kinds::route::ServiceKind;
use controller_model::kinds::workload::UpstreamKind;
use controller_model::{AnyObject, Mesh, ObjectKey, references};

/// Returns the path of a field that sends traffic to other meshes.
pub(super) fn remote_destination(object: &AnyObject) -> Option<String> {
    match object {
        AnyObject::TrafficPolicy(policy) => {
            (policy.spec.failover != Failover::None).then(|| "spec.failover".to_owned())
        }
        AnyObject::Workload(workload) => {
            let mut upstreams = workload.spec.upstreams.iter();
            let index = upstreams.position(|it| it.service.kind == UpstreamKind::ServiceImport)?;
            Some(format!("spec.upstreams[{index}].service.kind"))
        }
        _ => {
            let index = object.route()?.rules().iter().position(|rule| {
                let mut backends = rule.backend_refs.iter();
                backends.any(|backend| backend.kind == ServiceKind::ServiceImport)
            })?;
            Some(format!("spec.rules[{index}].backendRefs"))
        }
    }
}

/// Returns the path and a warning for each import that an object names in vain.
pub(super) fn missing_imports(mesh: &Mesh, object: &AnyObject) -> Vec<(String, String)> {
    let names_import = match object {
        AnyObject::TrafficPolicy(it) => it.spec.target_ref.kind == ServiceKind::ServiceImport,
        _ => remote_destination(object).is_some(),
    };
    if !names_import {
        return Vec::new();
    }
    let key = ObjectKey::new(object.kind(), super::gateways::name_of(object));
    references::missing_imports(&mesh.with_object(object.clone()), &key)
}

/// Returns the path and a warning for each backend that an object keeps from failing over.
pub(super) fn failover_gaps(mesh: &Mesh, object: &AnyObject) -> Vec<(String, String)> {
    let key = ObjectKey::new(object.kind(), super::gateways::name_of(object));
    let namespace = &key.name.namespace;
    let is_policy =
        matches!(object, AnyObject::TrafficPolicy(it) if it.spec.failover != Failover::None);
    // Only a Service's own routes report its gaps. Finding them visits all its gateways' routes.
    let has_service_parent = object.route().is_some_and(|route| {
        let mut parents = route.parents().iter();
        parents.any(|parent| parent.service(&key.name).is_some())
    });
    let is_relevant = has_service_parent || key.kind().name().ends_with("Policy");
    if !is_policy && (!is_relevant || mesh.failover_ports(namespace).is_empty()) {
        return Vec::new();
    }
    let mesh = mesh.with_object(object.clone());
    let (path, gaps) = if is_policy {
        ("spec.failover", mesh.failover_gaps(&key.name))
    } else {
        let (parents, name) = (mesh.services_routed_by(&key), format!("{key} "));
        let mut gaps = std::collections::BTreeSet::new();
        for (policy, (service, _)) in mesh.failover_ports(namespace) {
            let found = mesh.failover_gaps(policy).into_iter();
            gaps.extend(found.filter(|it| parents.contains(&service) || it.contains(&name)));
        }
        ("spec", Vec::from_iter(gaps))
    };
    gaps.into_iter()
        .map(|text| (path.to_owned(), text))
        .collect()
}

/// Returns a warning that lists the exported Services of some namespaces, if there are any. A
/// ServiceExport names no implementation, so it may have been made for another one.
pub fn export_warning(mesh: &Mesh, is_shared: impl Fn(&str) -> bool) -> Option<String> {
    /// More names would hide the rest of the message.
    const MAX_NAMES: usize = 50;
    let names = mesh.service_exports().keys();
    let names = names.filter(|it| is_shared(&it.namespace) && mesh.exported_spec(it).is_some());
    let mut names: Vec<String> = names.map(ToString::to_string).collect();
    if names.len() > MAX_NAMES {
        let others = names.split_off(MAX_NAMES).len();
        names.push(format!("and {others} more"));
    }
    (!names.is_empty()).then(|| {
        format!(
            "the peering shares every Service with a ServiceExport, also one made for other software: {}",
            names.join(", ")
        )
    })
}

/// Returns the field path and a warning if a Peering begins to share Services.
pub fn new_exports(before: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::Peering(new) = object else {
        return None;
    };
    let old = before.peerings().get(&super::gateways::name_of(object));
    let old = old.filter(|it| it.object.spec.trust_domain == new.spec.trust_domain);
    let text = export_warning(before, |namespace| {
        new.spec.exports(namespace) && !old.is_some_and(|it| it.object.spec.exports(namespace))
    })?;
    Some(("spec.exportNamespaces".to_owned(), text))
}

/// Returns the field path and a warning if a Peering begins to trust roots that it does not list.
pub fn resumed_roots([before, after]: [&Mesh; 2], object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::Peering(peering) = object else {
        return None;
    };
    let roots = |mesh: &Mesh| Some(mesh.peered_domain(&peering.spec.trust_domain)?.roots());
    let mut known = roots(before).unwrap_or_default();
    known.extend(peering.spec.root_certificates());
    let text = "the Peering resumes with the roots that the other mesh last sent, which differ from these; to trust only these, add the line `# reset` above them";
    let is_resumed = roots(after)?.iter().any(|root| !known.contains(root));
    is_resumed.then(|| ("spec.roots".to_owned(), text.to_owned()))
}
