//! Detection of the JWT settings that do not reach every client or workload.

use std::collections::BTreeSet;

use crate::model::kinds::JwtPolicySpec;
use crate::model::{AnyObject, Mesh, Name, in_namespace};

/// Finds an issuer whose keys the leader fetches.
pub(super) fn fetched_keys(object: &AnyObject) -> Option<String> {
    let AnyObject::JwtPolicy(policy) = object else {
        return None;
    };
    let mut issuers = policy.spec.issuers.iter();
    let index = issuers.position(|issuer| issuer.jwks.is_none())?;
    Some(format!("spec.issuers[{index}]"))
}

/// Finds a condition on claims.
pub(super) fn claims(object: &AnyObject) -> Option<String> {
    let AnyObject::AuthorizationPolicy(policy) = object else {
        return None;
    };
    let mut rules = policy.spec.rules.iter().enumerate();
    rules.find_map(|(rule_index, rule)| {
        let index = rule.from.iter().position(|from| !from.claims.is_empty())?;
        Some(format!("spec.rules[{rule_index}].from[{index}].claims"))
    })
}

/// Returns the field path and a warning if a policy protects no workload, or if it shares one with
/// the policy of another Service.
pub(super) fn ineffective_target(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::JwtPolicy(policy) = object else {
        return None;
    };
    let namespace = &*policy.metadata.namespace;
    let workloads = |spec: &JwtPolicySpec| {
        let service = mesh.service(&Name::new(namespace, &*spec.target_ref.name))?;
        Some(BTreeSet::from_iter(
            mesh.select(namespace, &service.selector),
        ))
    };
    let (service, selected) = (&policy.spec.target_ref.name, workloads(&policy.spec)?);
    let text = if selected.is_empty() {
        format!(
            "Service {namespace}/{service} currently selects no workloads, so this policy has no effect until it does"
        )
    } else {
        let (other, _) = in_namespace(mesh.jwt_policies(), namespace).find(|(name, entry)| {
            let spec = &entry.object.spec;
            let mut theirs = workloads(spec).into_iter().flatten();
            name.name != policy.metadata.name
                && spec.target_ref.name != *service
                && theirs.any(|workload| selected.contains(&workload))
        })?;
        format!(
            "JWTPolicy {other} applies to some of the same workloads; on a port that both target, only one applies: the one with a `port`, or else the first by name"
        )
    };
    Some(("spec.targetRef".to_owned(), text))
}
