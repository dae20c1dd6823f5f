//! The policies whose target does not resolve, or that lose an object without which they fail.

use super::comparison::Comparison;
use super::foreign_pods;
use controller_capabilities::{omitted_protections, unusable_authentication};
use controller_model::attachment::supports_route_kind;
use controller_model::gateway::Resolver;
use controller_model::kinds::MeshSettingsSpec;
use controller_model::kinds::policy_target::PolicyTarget;
use controller_model::mesh::settings_name;
use controller_model::policies::policy_attachment::target_key;
use controller_model::policies::protective::is_protective;
use controller_model::references::egress::is_attached;
use controller_model::{Kind, Mesh, Name, ObjectKey};

/// Returns a message for each policy of some namespaces whose target does not resolve, or whose
/// backend another namespace reaches through an EndpointSlice.
pub(crate) fn unresolved_targets(
    mesh: &Mesh,
    includes: impl Fn(&str) -> bool,
) -> Vec<(ObjectKey, String)> {
    let mut gateways = Resolver::new(mesh);
    let describe = |policy: ObjectKey| {
        let problem = target_problem(&mut gateways, &policy)?;
        Some((policy, format!("lacks its target: {problem}")))
    };
    let bypassed = foreign_pods::find(mesh).into_iter();
    let bypassed = bypassed.filter(|(policy, _)| includes(&policy.name.namespace));
    let policies = mesh.protective_policies(&includes).into_iter();
    let found = policies.filter_map(describe).chain(bypassed);
    found
        .map(|(policy, text)| (policy.clone(), format!("{policy} {text}")))
        .collect()
}

/// Records the targets that no longer resolve. That needs no traffic at present, because a later
/// change may lead traffic there without touching the policy.
pub(super) fn compare(comparison: &mut Comparison<'_>) {
    let (before, after) = (comparison.before, comparison.after);
    if let (Some(settings), None) = (before.settings(), after.settings()) {
        let ended =
            omitted_protections(before, &settings.object.spec, &MeshSettingsSpec::default());
        let ended = Vec::from_iter(ended.into_iter().map(|omitted| omitted.protection));
        if !ended.is_empty() {
            let ended = ended.join(" and ");
            let text = format!("is deleted, which ends {ended}; apply it again to restore that");
            comparison.record(&ObjectKey::new(Kind::MeshSettings, settings_name()), text);
        }
    }
    let is_global = comparison.may_change_gateways();
    let dependents = comparison.change.dependents.objects.iter();
    let (mut earlier, mut later) = (Resolver::new(before), Resolver::new(after));
    for policy in dependents.filter(|key| is_protective(after, key)) {
        if let Some(problem) = target_problem(&mut later, policy)
            && target_problem(&mut earlier, policy).is_none()
        {
            comparison.record(policy, format!("loses its target: {problem}"));
        } else if is_global
            && let Some(problem) = input_problem(after, policy)
            && input_problem(before, policy).is_none()
        {
            comparison.record(policy, format!("can no longer work: {problem}"));
        }
    }
}

/// Returns why a policy lacks its passwords, or the grant for its authorizer.
fn input_problem(mesh: &Mesh, policy: &ObjectKey) -> Option<String> {
    let has_inputs = [Kind::BasicAuthPolicy, Kind::ExternalAuthPolicy].contains(&policy.kind());
    let object = has_inputs.then(|| mesh.parsed(policy))??;
    unusable_authentication(mesh, &object).map(|(_, problem)| problem)
}

/// Returns the reason and the remedy if a policy's target does not resolve.
fn target_problem(gateways: &mut Resolver<'_>, policy: &ObjectKey) -> Option<String> {
    let mesh = gateways.mesh();
    if policy.kind() == Kind::BackendTlsPolicy {
        return tls_target_problem(mesh, &policy.name);
    }
    let target = mesh.any_policy_target(policy)?;
    let object = target_key(&policy.name, target);
    let remedy = if object.kind() == Kind::Service {
        "change the policy's `targetRef`, or use its `selector`"
    } else {
        "restore that, or change the policy's `targetRef`"
    };
    let problem = if mesh.stored(&object).is_none() {
        "does not exist".to_owned()
    } else {
        missing_part(gateways, policy.kind(), &object, target)?
    };
    Some(format!("{object} {problem}; {remedy}"))
}

fn missing_part(
    gateways: &mut Resolver<'_>,
    policy: Kind,
    object: &ObjectKey,
    target: &PolicyTarget,
) -> Option<String> {
    let (mesh, section) = (gateways.mesh(), target.section_name.as_deref());
    match object.kind() {
        Kind::Service => {
            let ports = mesh.service(&object.name)?.ports.iter();
            let mut ports = ports.filter(|it| target.port.is_none_or(|port| port == it.port));
            if let Some(port) = target.port.filter(|_| ports.clone().next().is_none()) {
                return Some(format!("has no port {port}"));
            }
            // The other kinds reject an opaque connection.
            let is_ignored = policy == Kind::RateLimitPolicy
                && !ports.any(|it| supports_route_kind(it, Kind::HttpRoute));
            is_ignored.then(|| "carries no HTTP there".to_owned())
        }
        Kind::Gateway => {
            if gateways.gateway(&object.name).is_none() {
                return Some("has a class that Maille does not serve".to_owned());
            }
            let (name, mut listeners) = (section?, mesh.written_listeners(object).iter());
            (!listeners.any(|it| it.name == name)).then(|| format!("has no listener `{name}`"))
        }
        _ => {
            if let Some(name) = section.filter(|_| mesh.rules_named(object, section).is_empty()) {
                return Some(format!("has no rule `{name}`"));
            }
            let has_listener = |name: &Name| {
                let gateway = gateways.gateway(name);
                gateway.is_some_and(|it| !it.listeners_for(mesh, object).is_empty())
            };
            let is_attached = mesh.has_service_parent(object)
                || mesh.gateways_of(object).iter().any(has_listener);
            (!is_attached).then(|| "is attached to no listener of Maille".to_owned())
        }
    }
}

fn tls_target_problem(mesh: &Mesh, policy: &Name) -> Option<String> {
    let entry = mesh.backend_tls_policies().get(policy)?;
    let target = entry.object.spec.target_refs.iter().find(|target| {
        // A Service that the mesh lacks gets no traffic from it, and may be another gateway's.
        let service = Name::new(policy.namespace.as_str(), target.name.as_str());
        (target.is_external() || (target.is_service() && mesh.services().contains_key(&service)))
            && !is_attached(mesh, policy, target)
    })?;
    Some(format!(
        "{} {}/{} does not exist or lacks the port; restore that, or change the policy's `targetRefs`",
        target.kind, policy.namespace, target.name
    ))
}
