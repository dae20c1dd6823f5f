//! The findings that one mesh shows by itself, and that last until their cause is removed.

use std::collections::BTreeSet;

use crate::detachment::unresolved_targets;
use crate::diversions::code_of;
use crate::finding::{Code, Finding, Severity};
use crate::gateway_backends;
use controller_capabilities::{BypassFinder, runs_without_proxy};
use controller_model::kinds::mesh_settings::SETTINGS_NAMESPACE;
use controller_model::{Kind, Mesh, ObjectKey, Rollout};

/// Returns the findings of some namespaces, also in a rollout. A text names an object of another
/// namespace only if `may_name` accepts that namespace.
pub fn standing(
    mesh: &Mesh,
    includes: &dyn Fn(&str) -> bool,
    may_name: &dyn Fn(&str) -> bool,
) -> BTreeSet<Finding> {
    let mut findings = BTreeSet::new();
    let mut add = |code, object: &ObjectKey, severity, text| {
        findings.insert(Finding {
            severity,
            ..Finding::new(code, object, text)
        });
    };
    for mesh in std::iter::once(mesh).chain(mesh.rollout().map(Rollout::mesh)) {
        for bypass in BypassFinder::new(mesh).touching(includes) {
            let code = code_of(&bypass);
            let severity = match code {
                Code::MissingInput => continue,
                Code::Closed => Severity::Failure,
                _ if bypass.is_certain() => Severity::Failure,
                _ => Severity::Warning,
            };
            let mut objects = [&bypass.via, &bypass.policy].into_iter();
            let object = objects.find(|key| may_name(&key.name.namespace)).cloned();
            let object =
                object.unwrap_or_else(|| ObjectKey::new(Kind::Service, bypass.backend.0.clone()));
            add(code, &object, severity, bypass.describe(may_name));
        }
        for found in gateway_backends::standing(mesh, includes, may_name) {
            add(found.code, &found.object, found.severity, found.text);
        }
        for (policy, text) in unresolved_targets(mesh, includes) {
            add(Code::Detached, &policy, Severity::Failure, text);
        }
    }
    for policy in mesh.protective_policies(includes) {
        if let Some(text) = unproxied_target(mesh, &policy) {
            add(Code::Detached, &policy, Severity::Failure, text);
        }
        if let Some(condition) = mesh.handover_condition(&policy) {
            add(Code::Delayed, &policy, Severity::Warning, condition.message);
        }
    }
    findings
}

/// Describes a workload of a security policy that runs without a proxy to enforce it.
fn unproxied_target(mesh: &Mesh, key: &ObjectKey) -> Option<String> {
    let policy = mesh
        .server_policy(key)
        .filter(|policy| !policy.allows_everything())?;
    // Like the mesh's default, a fallback is for whichever workloads have a proxy.
    if policy.kind() == Kind::RateLimitPolicy || policy.is_fallback() {
        return None;
    }
    let mut workloads = Vec::new();
    if let Some(target) = policy.target() {
        for (service, port) in mesh.enforcing_services(policy.name, target) {
            workloads.extend(
                mesh.endpoints(&service, port)
                    .into_iter()
                    .map(|endpoint| endpoint.name),
            );
        }
    } else if let Some(selection) = policy.selection() {
        workloads = mesh.covered_workloads(&key.name.namespace, selection);
    }
    let workload = workloads.iter().find(|workload| {
        // A Job that shares its application's labels serves nothing.
        let is_server = || {
            policy.target().is_some()
                || !mesh.port_mappings(workload).is_empty()
                || (policy.selector().is_some() && !mesh.declared_ports(workload).is_empty())
        };
        runs_without_proxy(mesh, workload) && is_server()
    })?;
    if key.name.namespace == SETTINGS_NAMESPACE && policy.kind() == Kind::AuthorizationPolicy {
        return Some(format!(
            "{key} applies only to {SETTINGS_NAMESPACE}, where {workload} has no proxy; for all namespaces, add `namespaceSelector: {{}}`"
        ));
    }
    Some(format!(
        "{key} is not enforced on workload {workload}, which runs without a proxy; add it to the mesh, or take it out of the policy's target"
    ))
}
