//! Makes the edits that could detach a policy fail while no controller can warn about them.
//!
//! The chart's protection webhook admits everything without a controller. With
//! `protectionFailurePolicy: Fail`, the leader copies it to `maille-guard` with that policy, but
//! only for the namespaces that policies depend on. A controller admits every request of the copy,
//! and warns through the original.

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::{
    MatchCondition, ValidatingWebhook, ValidatingWebhookConfiguration,
};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::json;

use super::FIELD_MANAGER;
use super::webhooks::VALIDATOR;
use controller_model::policies::policy_attachment::target_key;
use controller_model::policies::protective::is_protective;
use controller_model::{Kind, Mesh, MeshChange, ObjectKey};

const GUARD: &str = "maille-guard";
/// The validator's annotation with the chart's `protectionFailurePolicy`.
const FAILURE_POLICY: &str = "maille.dev/protection-failure-policy";
const SOURCE_SUFFIX: &str = ".protection.maille.dev";
/// Longer than that of a warning, because a late response rejects the edit.
const TIMEOUT_SECONDS: i32 = 10;
/// CEL parses at most 100,000 characters. With more namespaces than this, all are guarded.
const MAX_NAMESPACES: usize = 1_000;

/// Returns the namespaces of the policies that an edit can detach, and of their routes' parents.
pub(super) fn namespaces(mesh: &Mesh) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for policy in mesh.protective_policies(|_| true) {
        if let Some(target) = mesh.any_policy_target(&policy) {
            let route = target_key(&policy.name, target);
            let parents = mesh.parents_of(&route).iter();
            let parents = parents.filter_map(|it| it.gateway(&route.name));
            let names = parents.map(|it| it.name).chain(mesh.gateways_of(&route));
            found.extend(names.map(|it| it.namespace));
        } else if covers_namespace(mesh, &policy) {
            continue;
        }
        found.insert(policy.name.namespace);
    }
    found
}

/// Returns `false` if two meshes certainly have the same [`namespaces`], without listing them.
pub(super) fn may_change(before: &Mesh, after: &Mesh) -> bool {
    before.level() != after.level()
        || before.diff(after).iter().any(|change| {
            let MeshChange::Object(key) = change else {
                return false;
            };
            let [old, new] = [before, after].map(|mesh| {
                let is_guarded = mesh.stored(key).is_some() && is_protective(mesh, key);
                (
                    is_guarded,
                    covers_namespace(mesh, key),
                    mesh.any_policy_target(key),
                    mesh.parents_of(key),
                    mesh.gateway_of(key),
                )
            });
            old != new
        })
}

/// Returns whether a policy without a target has no selector or ports either.
fn covers_namespace(mesh: &Mesh, policy: &ObjectKey) -> bool {
    let entry = mesh.authorization_policies().get(&policy.name);
    policy.kind() == Kind::AuthorizationPolicy
        && entry.is_some_and(|it| it.object.spec.selection().is_everything())
}

/// Updates the guard's webhooks. An installation without the guard is not an error.
pub(super) async fn reconcile(
    client: Client,
    namespaces: BTreeSet<String>,
) -> Result<(), kube::Error> {
    let api: Api<ValidatingWebhookConfiguration> = Api::all(client);
    let (Some(guard), Some(validator)) = (api.get_opt(GUARD).await?, api.get_opt(VALIDATOR).await?)
    else {
        return Ok(());
    };
    let desired = match validator.annotations().get(FAILURE_POLICY) {
        Some(policy) if policy == "Fail" => {
            webhooks(validator.webhooks.unwrap_or_default(), &namespaces)
        }
        // `kubectl apply` leaves the guard of an earlier installation behind.
        _ => Vec::new(),
    };
    if guard.webhooks.unwrap_or_default() == desired {
        return Ok(());
    }
    let parameters = PatchParams {
        field_manager: Some(FIELD_MANAGER.to_owned()),
        ..PatchParams::default()
    };
    let patch = Patch::Merge(json!({"webhooks": desired}));
    api.patch(GUARD, &parameters, &patch).await.map(drop)
}

fn webhooks(
    sources: Vec<ValidatingWebhook>,
    namespaces: &BTreeSet<String>,
) -> Vec<ValidatingWebhook> {
    let copy = |mut webhook: ValidatingWebhook| {
        webhook.name = format!(
            "{}.guard.maille.dev",
            webhook.name.strip_suffix(SOURCE_SUFFIX)?
        );
        webhook.failure_policy = Some("Fail".to_owned());
        webhook.client_config.service.as_mut()?.path = Some("/guard".to_owned());
        webhook.timeout_seconds = Some(TIMEOUT_SECONDS);
        webhook
            .match_conditions
            .get_or_insert_default()
            .push(MatchCondition {
                name: "guarded".to_owned(),
                expression: condition(namespaces),
            });
        (!namespaces.is_empty()).then_some(webhook)
    };
    sources.into_iter().filter_map(copy).collect()
}

/// Builds the CEL that matches the objects in some namespaces, and those that attach to them.
///
/// The API server evaluates it for every update of a pod, even if another condition is false. It
/// compiles `in` with a literal list to a lookup in a set, so the cost does not grow with the list.
fn condition(namespaces: &BTreeSet<String>) -> String {
    let own = "request.?namespace.orValue('')";
    if namespaces.len() > MAX_NAMESPACES {
        return format!("{own} != ''");
    }
    let parent = "it.?spec.?parentRef.?namespace.orValue('')";
    let parents = "it.?spec.?parentRefs.orValue([]).map(parent, parent.?namespace.orValue(''))";
    format!(
        "[object, oldObject].exists(it, it != null \
         && ([dyn({own}), {parent}] + {parents}).exists(name, name in {}))",
        json!(namespaces)
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use controller_model::Command;
    use controller_model::testing::{TestLog, puts};

    #[test]
    fn only_the_namespaces_on_which_a_policy_depends_are_guarded() {
        let policy = |namespace: &str, spec: &str| {
            format!(
                "---\n{{apiVersion: maille.dev/v1alpha1, kind: AuthorizationPolicy, \
                 metadata: {{name: p, namespace: {namespace}}}, spec: {{rules: [{{}}], {spec}}}}}\n"
            )
        };
        let route = "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, \
            metadata: {name: r, namespace: routed}, spec: {parentRefs: [{name: g, namespace: edge}]}}\n";
        let objects = [
            policy("whole", ""),
            policy("audited", "audit: true, targetRef: {name: web}"),
            policy("selected", "selector: {matchLabels: {app: web}}"),
            policy("routed", "targetRef: {kind: HTTPRoute, name: r}"),
            route.to_owned(),
        ];
        let Command::WriteObjects(write) = puts(&objects.concat()) else {
            unreachable!();
        };
        let log = TestLog::new();
        let found = namespaces(&log.state.mesh().with_write(&write));
        assert_eq!(Vec::from_iter(found), ["edge", "routed", "selected"]);
    }

    #[test]
    fn the_condition_looks_namespaces_up_and_fits_the_parser() {
        let longest = (0..MAX_NAMESPACES).map(|number| format!("{number:063}"));
        let longest: BTreeSet<String> = longest.collect();
        let expression = condition(&longest);
        assert!(expression.contains(&format!("name in {}", json!(longest))));
        assert!(expression.len() <= 100_000, "{}", expression.len());
    }
}
