//! The references to an `ExternalService`, and the status of a `BackendTLSPolicy`.

use super::conditions::RouteCondition;
use super::{ReferenceChecker, all_references, lookup};
use crate::model::{
    Mesh, Name, ObjectKey,
    egress::service_name,
    kinds::backend_tls_policy::{BackendTlsTarget, TlsPolicyError},
};

impl ReferenceChecker<'_> {
    /// Reports the routes and policies that a change of an `ExternalService` leaves dangling.
    pub(super) fn check_external_service(&mut self, key: &ObjectKey, before: &Mesh) {
        let (mesh, service) = (self.mesh, service_name(&key.name));
        let previous = before.service(&service);
        if previous.is_none() || previous == mesh.service(&service) {
            return;
        }
        let mut referrers = Vec::new();
        for (referrer, reference) in all_references(mesh) {
            if reference.service == service
                && lookup(before, &reference, &mut false).is_ok()
                && lookup(mesh, &reference, &mut false).is_err()
            {
                referrers.push(format!("{referrer} ({})", reference.path));
            }
        }
        for (name, entry) in &mesh.backend_tls_policies {
            let mut targets = entry.object.spec.target_refs.iter();
            let is_detached = |target: &BackendTlsTarget| {
                target.is_external()
                    && target.name == key.name.name
                    && is_attached(before, name, target)
                    && !is_attached(mesh, name, target)
            };
            if name.namespace == key.name.namespace && targets.any(is_detached) {
                referrers.push(format!("BackendTLSPolicy {name}"));
            }
        }
        for referrer in referrers {
            let message = format!(
                "{referrer} still refers to {key} or one of its ports; change or delete it first, or in the same apply"
            );
            self.add(key, "", message);
        }
    }

    pub(super) fn check_tls_policy(&mut self, key: &ObjectKey) {
        for error in tls_policy_errors(self.mesh, &key.name, None) {
            self.add(key, error.path, error.message);
        }
    }
}

/// Returns Gateway API's conditions of a `BackendTLSPolicy`, for the target with this name or else
/// for all targets.
pub fn tls_policy_conditions(
    mesh: &Mesh,
    policy: &Name,
    target: Option<&str>,
) -> Vec<RouteCondition> {
    let errors = tls_policy_errors(mesh, policy, target);
    let failed = |kind: &'static str, reason: &'static str, error: &TlsPolicyError| {
        RouteCondition::failed(kind, reason, format!("{}: {}", error.path, error.message))
    };
    let accepted = match errors.first() {
        Some(error) => failed("Accepted", error.reason, error),
        None => RouteCondition::ok("Accepted"),
    };
    let mut all = errors.iter();
    let resolved = match all.find(|error| error.path.ends_with("caCertificateRefs")) {
        Some(error) => failed("ResolvedRefs", "InvalidKind", error),
        None => RouteCondition::ok("ResolvedRefs"),
    };
    vec![accepted, resolved]
}

fn tls_policy_errors(mesh: &Mesh, name: &Name, only: Option<&str>) -> Vec<TlsPolicyError> {
    let Some(entry) = mesh.backend_tls_policies.get(name) else {
        return Vec::new();
    };
    let policy = &entry.object;
    let mut errors: Vec<_> = policy.spec.trusted_roots().err().into_iter().collect();
    for (index, target) in policy.spec.target_refs.iter().enumerate() {
        if !target.is_external() || only.is_some_and(|only| only != target.name) {
            continue;
        }
        let path = format!("spec.targetRefs[{index}]");
        let rival = mesh.backend_tls_policies.iter().find(|(other, entry)| {
            *other != name
                && other.namespace == name.namespace
                && entry.object.spec.target_refs.contains(target)
                && entry.object.metadata.creation_timestamp <= policy.metadata.creation_timestamp
        });
        let (reason, message) = if !is_attached(mesh, name, target) {
            let message = format!(
                "ExternalService {}/{} does not exist, or has no such HTTP port; apply it first, and check `sectionName` and `appProtocol`",
                name.namespace, target.name
            );
            ("TargetNotFound", message)
        } else if let Some((other, _)) = rival {
            let message = format!("BackendTLSPolicy {other} has the same target; delete one");
            ("Conflicted", message)
        } else {
            continue;
        };
        errors.push(TlsPolicyError {
            reason,
            path,
            message,
        });
    }
    errors
}

/// Returns whether a target selects at least one HTTP port.
fn is_attached(mesh: &Mesh, policy: &Name, target: &BackendTlsTarget) -> bool {
    let name = Name::new(policy.namespace.as_str(), target.name.as_str());
    let section = target.section_name.as_ref();
    mesh.external_services.get(&name).is_some_and(|entry| {
        entry.object.spec.ports.iter().any(|port| {
            port.app_protocol.is_http() && section.is_none_or(|section| *section == port.name)
        })
    })
}
