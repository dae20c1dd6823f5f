//! Preflight check of the user's RBAC permissions.

use std::collections::BTreeSet;

use cli_charts::Manifest;
use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::util::json::ValueExt;
use futures_util::future::join_all;
use serde_json::json;

use crate::commands::check::{CheckId, Finding};
use crate::commands::install;

/// Checks that the user may create every resource type of an installation.
pub(super) async fn finding(kubernetes: &Kubernetes, namespace: &str) -> Outcome<Finding> {
    let needed: BTreeSet<(String, String, String)> = install::default_manifests(namespace)?
        .iter()
        .map(resource)
        .collect();
    let reviews = needed.iter().map(async |(group, resource, namespace)| {
        let attributes = json!({"verb": "create", "group": group, "resource": resource, "namespace": namespace});
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": {"resourceAttributes": attributes}});
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        let response = kubernetes.post(path, &review).await?;
        Ok((response["status"]["allowed"] != true).then(|| resource.clone()))
    });
    let results: Outcome<Vec<Option<String>>> = join_all(reviews).await.into_iter().collect();
    let missing: Vec<String> = results?.into_iter().flatten().collect();
    Ok(Finding::from_offenders(
        CheckId::Permissions,
        &missing,
        &format!(
            "you can create all {} resource types that the installation needs",
            needed.len()
        ),
        "you do not have permission to create these resources; ask a cluster administrator to apply the output of `maille install`",
    ))
}

/// Returns an object's API group, resource and namespace, as RBAC names them.
fn resource(manifest: &Manifest) -> (String, String, String) {
    let (group, resource) = manifest.resource();
    let namespace = &manifest.object["metadata"]["namespace"];
    let namespace = namespace.text();
    (group.to_owned(), resource, namespace.to_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn required_permissions_are_derived_from_the_manifests() {
        let planned = install::default_manifests("maille-system").unwrap();
        let needed: BTreeSet<String> = planned
            .iter()
            .map(resource)
            .map(|one| format!("{one:?}"))
            .collect();
        for expected in [
            ("", "namespaces", ""),
            ("", "secrets", "maille-system"),
            ("apps", "statefulsets", "maille-system"),
            (
                "admissionregistration.k8s.io",
                "mutatingwebhookconfigurations",
                "",
            ),
        ] {
            assert!(needed.contains(&format!("{expected:?}")), "{needed:?}");
        }
    }
}
