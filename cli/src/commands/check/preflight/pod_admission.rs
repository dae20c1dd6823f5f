//! Pod admission check. Submits a dry-run pod with a sidecar, so that every admission rule applies:
//! Pod Security, vendor rules, Gatekeeper, Kyverno and quotas.

use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::kubernetes::objects::{Namespace, ObjectExt};
use serde_json::{Value, json};

use crate::commands::check::{CheckId, Finding};
use crate::inject::INJECT_KEY;

/// Containers that the injector adds: the sidecar and the init container that redirects traffic.
const INJECTED_CONTAINERS: usize = 2;
/// A placeholder, since these containers never start.
const IMAGE: &str = "localhost/maille-proxy";
const PROXY_UID: u32 = 2740;
/// In a namespace with this annotation, sidecars take an ID from the range, as do containers that
/// specify none.
const UID_RANGE: &str = "openshift.io/sa.scc.uid-range";
/// The rule with which GKE Autopilot rejects `NET_ADMIN`.
const AUTOPILOT_RULE: &str = "autogke-default-linux-capabilities";

/// Submits dry-run pods with fewer and fewer injected containers, until one is admitted.
pub(super) async fn finding(kubernetes: &Kubernetes, namespace: &str) -> Outcome<Finding> {
    let found = kubernetes
        .get_as::<Namespace>(&format!("/api/v1/namespaces/{namespace}"))
        .await;
    // A user who may create pods need not be allowed to read the namespace.
    let found = found.ok().flatten().unwrap_or_default();
    let has_range = found.annotation(UID_RANGE).is_some();
    let user = (!has_range).then_some(PROXY_UID);
    let path = format!("/api/v1/namespaces/{namespace}/pods");
    let mut rejections = Vec::new();
    for injected in (0..=INJECTED_CONTAINERS).rev() {
        match kubernetes
            .dry_run_rejection(&path, &pod(injected, user))
            .await?
        {
            Some(rejection) => rejections.push(rejection),
            None => break,
        }
    }
    Ok(evaluate(namespace, &rejections))
}

fn evaluate(namespace: &str, rejections: &[String]) -> Finding {
    if rejections.iter().any(|it| it.contains(AUTOPILOT_RULE)) {
        let detail = "GKE Autopilot rejects the init container that redirects traffic, and supports neither the CNI plugin nor the node mode; run `gcloud container clusters update NAME --workload-policies=allow-net-admin`";
        return Finding::failed(CheckId::SidecarsAllowed, detail.to_owned());
    }
    let (subject, remedy) = match rejections.len() {
        0 => ("", ""),
        1 => (
            "pods with an init container that redirects traffic",
            "install the CNI plugin (docs/guides/cni.md), or allow NET_ADMIN and NET_RAW in this namespace (see docs/reference/platforms.md)",
        ),
        INJECTED_CONTAINERS => (
            "pods with a sidecar",
            "set the missing field for all sidecars in `injector.defaults` (docs/guides/sidecar-injection.md) if possible, or exempt Maille's images from the rule",
        ),
        _ => (
            "even a pod without a sidecar, so sidecars could not be tested",
            "fix that first, or test another namespace with -n",
        ),
    };
    let reason = rejections.last().map(String::as_str).unwrap_or_default();
    Finding::new(
        CheckId::SidecarsAllowed,
        rejections.is_empty(),
        format!("namespace {namespace} admits pods with sidecars"),
        format!("namespace {namespace} rejects {subject}: {reason}; {remedy}"),
    )
    .or_warning()
}

/// Builds an otherwise compliant pod with `injected` of the injected containers.
fn pod(injected: usize, user: Option<u32>) -> Value {
    let restricted = json!({
        "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]},
        "privileged": false,
        "readOnlyRootFilesystem": true,
        "runAsNonRoot": true,
        "runAsUser": user,
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    // The injector adds limits where a quota requires them.
    let quantities = json!({"cpu": "20m", "memory": "24Mi"});
    let resources = json!({"requests": quantities, "limits": quantities});
    let mut privileged = restricted.clone();
    privileged["capabilities"]["add"] = json!(["NET_ADMIN", "NET_RAW"]);
    privileged["runAsNonRoot"] = json!(false);
    privileged["runAsUser"] = json!(0);
    // An API server without native sidecar support rejects a probe on an init container.
    let sidecar = json!({
        "name": "maille-proxy", "image": IMAGE, "securityContext": restricted, "resources": resources,
        "restartPolicy": "Always", "readinessProbe": {"httpGet": {"path": "/ready", "port": 4791}},
    });
    let init = json!({"name": "maille-init", "image": IMAGE, "securityContext": privileged, "resources": resources});
    let app = json!({
        "name": "app", "image": IMAGE, "securityContext": restricted, "resources": resources,
        "lifecycle": {"preStop": {"sleep": {"seconds": 6}}},
    });
    let injected: Vec<Value> = [sidecar, init].into_iter().take(injected).collect();
    json!({
        "apiVersion": "v1", "kind": "Pod",
        // Bypass the injector if controllers are already installed.
        "metadata": {"generateName": "maille-check-", "annotations": {INJECT_KEY: "disabled"}},
        "spec": {"initContainers": injected, "containers": [app]},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_depends_on_which_pod_is_rejected() {
        let check = |rejections: &[&str], is_ok: bool, expected: &str| {
            let rejections: Vec<String> = rejections.iter().map(|&one| one.to_owned()).collect();
            let finding = evaluate("shop", &rejections);
            assert_eq!(!finding.is_warning(), is_ok, "{finding:?}");
            assert!(finding.passed(), "{finding:?}");
            assert!(finding.detail.contains(expected), "{finding:?}");
        };
        check(&[], true, "shop admits pods with sidecars");
        check(
            &["no NET_ADMIN"],
            false,
            "no NET_ADMIN; install the CNI plugin",
        );
        check(
            &["a", "no limits"],
            false,
            "no limits; set the missing field",
        );
        check(&["a", "b", "no pods here"], false, "rejects even a pod");
    }

    #[test]
    fn each_attempt_drops_one_injected_container() {
        let names = |injected: usize| -> Vec<String> {
            let pod = pod(injected, Some(PROXY_UID));
            let injected = pod["spec"]["initContainers"]
                .as_array()
                .into_iter()
                .flatten();
            injected.map(|one| one["name"].to_string()).collect()
        };
        assert_eq!(
            names(INJECTED_CONTAINERS),
            ["\"maille-proxy\"", "\"maille-init\""]
        );
        assert_eq!(names(1), ["\"maille-proxy\""]);
        assert!(names(0).is_empty());
    }
}
