//! What a pod is to the mesh, by what Kubernetes holds of it.

use serde_json::Value;

/// What the injector writes on a pod.
pub(super) const INJECTED_ANNOTATION: &str = "maille.dev/injected";

/// `<namespace>/<name>`.
pub(super) fn name(pod: &Value) -> String {
    let text = |key: &str| pod["metadata"][key].as_str().unwrap_or_default();
    format!("{}/{}", text("namespace"), text("name"))
}

/// Whether it has a sidecar.
pub(super) fn is_injected(pod: &Value) -> bool {
    pod["metadata"]["annotations"]
        .get(INJECTED_ANNOTATION)
        .is_some()
}

/// Whether there is a sidecar for such a pod.
pub(super) fn can_have_sidecar(pod: &Value) -> bool {
    let spec = &pod["spec"];
    let is_windows =
        spec["os"]["name"] == "windows" || spec["nodeSelector"]["kubernetes.io/os"] == "windows";
    spec["hostNetwork"] != true && !is_windows && spec["schedulerName"] != "fargate-scheduler"
}

/// Whether it has neither done its work nor been told to go.
pub(super) fn is_active(pod: &Value) -> bool {
    let phase = pod["status"]["phase"].as_str();
    !matches!(phase, Some("Succeeded" | "Failed"))
        && pod["metadata"].get("deletionTimestamp").is_none()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn completed_and_terminating_pods_are_not_active() {
        let check = |metadata: Value, phase: &str, expected: bool| {
            let pod = json!({"metadata": metadata, "status": {"phase": phase}});
            assert_eq!(is_active(&pod), expected, "{pod}");
        };
        check(json!({}), "Running", true);
        check(json!({}), "Pending", true);
        check(json!({}), "Succeeded", false);
        check(json!({}), "Failed", false);
        let terminating = json!({"deletionTimestamp": "2026-12-19T20:00:00Z"});
        check(terminating, "Running", false);
    }
}
