//! Whether pods with sidecars are let in. One is tried, so that whoever has a say is asked: Pod Security, a vendor's own rules, Gatekeeper, Kyverno, quotas.

use serde_json::{Value, json};

use super::{CheckId, Finding};
use crate::failure::Outcome;
use crate::inject::MARK;
use crate::kubernetes::Kubernetes;

/// What the injector adds to a pod, as far as anybody could mind: the sidecar, and what redirects traffic to it.
const ADDED: usize = 2;
/// None of these containers ever starts.
const IMAGE: &str = "localhost/maille-proxy";

/// Tries a pod in this namespace, then with less and less of what is added, until it is let in. None is made.
pub(super) async fn finding(kubernetes: &Kubernetes, namespace: &str) -> Outcome<Finding> {
    let path = format!("/api/v1/namespaces/{namespace}/pods");
    let mut refusals = Vec::new();
    for added in (0..=ADDED).rev() {
        match kubernetes.refusal(&path, &pod(added)).await? {
            Some(refusal) => refusals.push(refusal),
            None => break,
        }
    }
    Ok(judge(namespace, &refusals))
}

fn judge(namespace: &str, refusals: &[String]) -> Finding {
    let (what, remedy) = match refusals.len() {
        0 => ("", ""),
        1 => (
            "pods with an init container that redirects traffic",
            "install the CNI plugin (docs/guides/cni.md), or allow NET_ADMIN and NET_RAW in this namespace (see docs/guides/install-kubernetes.md for specific platforms)",
        ),
        ADDED => (
            "pods with a sidecar",
            "set the missing field for all sidecars in `injector.defaults` (docs/guides/sidecar-injection.md) if possible, or exempt Maille's images from the rule",
        ),
        _ => (
            "even a pod without a sidecar, so sidecars could not be tested",
            "fix that first, or test another namespace with -n",
        ),
    };
    let why = refusals.last().map(String::as_str).unwrap_or_default();
    Finding::new(
        CheckId::SidecarsAllowed,
        refusals.is_empty(),
        format!("namespace {namespace} admits pods with sidecars"),
        format!("namespace {namespace} rejects {what}: {why}; {remedy}"),
    )
    .or_warning()
}

/// A pod to which nobody objects for its own sake, with so many of the containers that the injector adds.
fn pod(added: usize) -> Value {
    let rights = json!({
        "allowPrivilegeEscalation": false,
        "capabilities": {"drop": ["ALL"]},
        "privileged": false,
        "readOnlyRootFilesystem": true,
        "runAsNonRoot": true,
        "runAsUser": 2740,
        "seccompProfile": {"type": "RuntimeDefault"},
    });
    // The injector adds limits where a quota requires them.
    let needs = json!({"cpu": "20m", "memory": "24Mi"});
    let resources = json!({"requests": needs, "limits": needs});
    let mut more = rights.clone();
    more["capabilities"]["add"] = json!(["NET_ADMIN", "NET_RAW"]);
    more["runAsNonRoot"] = json!(false);
    more["runAsUser"] = json!(0);
    // An API server that does not know such sidecars takes no probe of an init container.
    let sidecar = json!({
        "name": "maille-proxy", "image": IMAGE, "securityContext": rights, "resources": resources,
        "restartPolicy": "Always", "readinessProbe": {"httpGet": {"path": "/ready", "port": 4791}},
    });
    let init = json!({"name": "maille-init", "image": IMAGE, "securityContext": more, "resources": resources});
    let own = json!({
        "name": "app", "image": IMAGE, "securityContext": rights, "resources": resources,
        "lifecycle": {"preStop": {"sleep": {"seconds": 6}}},
    });
    let added: Vec<Value> = [sidecar, init].into_iter().take(added).collect();
    json!({
        "apiVersion": "v1", "kind": "Pod",
        // Where there are controllers already, they are not asked.
        "metadata": {"generateName": "maille-check-", "annotations": {MARK: "disabled"}},
        "spec": {"initContainers": added, "containers": [own]},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_way_out_depends_on_what_is_refused() {
        let check = |refusals: &[&str], fine: bool, words: &str| {
            let refusals: Vec<String> = refusals.iter().map(|&one| one.to_owned()).collect();
            let finding = judge("shop", &refusals);
            assert_eq!(!finding.is_warning(), fine, "{finding:?}");
            assert!(finding.passed(), "{finding:?}");
            assert!(finding.detail.contains(words), "{finding:?}");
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
    fn less_and_less_is_tried() {
        let names = |added: usize| -> Vec<String> {
            let pod = pod(added);
            let added = pod["spec"]["initContainers"]
                .as_array()
                .into_iter()
                .flatten();
            added.map(|one| one["name"].to_string()).collect()
        };
        assert_eq!(names(ADDED), ["\"maille-proxy\"", "\"maille-init\""]);
        assert_eq!(names(1), ["\"maille-proxy\""]);
        assert!(names(0).is_empty());
    }
}
