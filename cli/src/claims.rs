//! The controllers' volume claims, and the remedies for a controller that its volume keeps from
//! starting.

use cli_core::kubernetes::Kubernetes;
use cli_core::util::json::ValueExt;
use serde_json::Value;

/// The prefix of the claims that the StatefulSet creates. The pod's name follows.
const PREFIX: &str = "data-";
const STATEFUL_SET: &str = "maille-controller";
/// How the scheduler's versions say that a pod's volume is on a node that is not available.
const PINNED_WORDINGS: [&str; 4] = [
    "volume node affinity",
    "PersistentVolume's node affinity",
    "[VolumeBinding]",
    "nodeinfo not found",
];

/// The claims that the controllers' StatefulSet has created.
#[derive(Debug, Default)]
pub(crate) struct ControllerClaims {
    namespace: String,
    claims: Vec<Value>,
}

impl ControllerClaims {
    /// Lists the claims. Finds none if the user may not read them.
    pub(crate) async fn list(kubernetes: &Kubernetes, namespace: &str) -> Self {
        let path = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims");
        let mut claims = kubernetes.list(&path).await.unwrap_or_default();
        claims.retain(|claim| name(claim).starts_with(&format!("{PREFIX}{STATEFUL_SET}-")));
        let namespace = namespace.to_owned();
        Self { namespace, claims }
    }

    /// Returns the commands that allow other `storage` values, if no claim has a volume. No data is
    /// lost then.
    pub(crate) fn reset_commands(&self) -> Option<String> {
        if self.claims.is_empty() || self.claims.iter().any(is_bound) {
            return None;
        }
        let namespace = &self.namespace;
        let claims = Vec::from_iter(self.claims.iter().map(name)).join(" ");
        Some(format!(
            "`kubectl -n {namespace} delete statefulset {STATEFUL_SET}` and \
             `kubectl -n {namespace} delete pvc {claims}`"
        ))
    }

    /// Returns the cause and the remedy if the scheduler's `message` about a pod is due to its
    /// volume. `has_quorum` tells whether the other controllers can do without that volume.
    pub(crate) fn remedy(&self, pod: &str, message: &str, has_quorum: bool) -> Option<String> {
        let claim_name = format!("{PREFIX}{pod}");
        let claim = self.claims.iter().find(|claim| name(claim) == claim_name)?;
        let namespace = &self.namespace;
        if is_bound(claim) {
            PINNED_WORDINGS.iter().find(|it| message.contains(**it))?;
            let if_lost = if has_quorum {
                format!(
                    "run `kubectl -n {namespace} delete pvc/{claim_name} pod/{pod}`, and the \
                     controller copies the data from the others"
                )
            } else {
                "see docs/guides/disaster-recovery.md, because the others have no quorum".to_owned()
            };
            return Some(format!(
                "the volume of the claim {claim_name} is on a node that cannot run the pod; \
                 uncordon that node or make room on it; if it is permanently lost, {if_lost}"
            ));
        }
        if !claim["spec"]["storageClassName"].is_null() {
            return None;
        }
        let cause = format!(
            "the claim {claim_name} has no volume, because the cluster has no default \
             StorageClass; mark one as the default"
        );
        Some(match self.reset_commands() {
            Some(reset) => format!(
                "{cause}, or run {reset}, and then `maille upgrade --set storage.class=NAME | \
                 kubectl apply -f -` (for a trial, `storage.memory=true`)"
            ),
            None => cause,
        })
    }
}

fn name(claim: &Value) -> &str {
    claim["metadata"]["name"].text()
}

fn is_bound(claim: &Value) -> bool {
    !claim["spec"]["volumeName"].text().is_empty()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const PINNED: &str = "0/3 nodes are available: 3 node(s) had volume node affinity conflict";

    /// Returns the remedy for the first controller, given the `spec` of each claim.
    fn remedy(specs: &[&Value], message: &str, has_quorum: bool) -> String {
        let claims = specs.iter().enumerate().map(|(number, spec)| {
            json!({"metadata": {"name": format!("data-maille-controller-{number}")}, "spec": spec})
        });
        let claims = ControllerClaims {
            namespace: "mesh".to_owned(),
            claims: claims.collect(),
        };
        let remedy = claims.remedy("maille-controller-0", message, has_quorum);
        remedy.unwrap_or_default()
    }

    #[test]
    fn a_remedy_deletes_only_what_holds_no_needed_data() {
        let (bound, classless) = (&json!({"volumeName": "v"}), &json!({}));
        let both = "delete pvc data-maille-controller-0 data-maille-controller-1`";
        assert!(remedy(&[classless, classless], "", false).contains(both));
        assert!(remedy(&[classless, bound], "", false).ends_with("as the default"));
        let lost = "-n mesh delete pvc/data-maille-controller-0 pod/maille-controller-0`";
        assert!(remedy(&[bound], PINNED, true).contains(lost));
        assert!(remedy(&[bound], PINNED, false).ends_with("have no quorum"));
        assert_eq!(remedy(&[bound], "Insufficient cpu", true), "");
        assert_eq!(remedy(&[&json!({"storageClassName": "a"})], "", true), "");
    }
}
