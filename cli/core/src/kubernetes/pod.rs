//! Helpers that read a pod's mesh status from its Kubernetes object.

use serde_json::Value;
use xds_api::enrolment::STEP_LABEL;
use xds_api::maille::v1::Enrolment;

use crate::util::json::ValueExt;

/// The annotation that the injector adds to a pod.
pub const INJECTED_ANNOTATION: &str = "maille.dev/injected";

/// Returns `<namespace>/<name>`.
pub fn name(pod: &Value) -> String {
    let text = |key: &str| pod["metadata"][key].text();
    format!("{}/{}", text("namespace"), text("name"))
}

pub fn is_injected(pod: &Value) -> bool {
    pod["metadata"]["annotations"]
        .get(INJECTED_ANNOTATION)
        .is_some()
}

/// Returns the step of a pod that the node daemon is responsible for.
pub fn enrolment(pod: &Value) -> Option<Enrolment> {
    Enrolment::from_label(pod["metadata"]["labels"][STEP_LABEL].as_str()?)
}

/// Returns whether injection is supported: not on the host network, Windows or Fargate.
pub fn can_have_sidecar(pod: &Value) -> bool {
    let spec = &pod["spec"];
    let is_windows =
        spec["os"]["name"] == "windows" || spec["nodeSelector"]["kubernetes.io/os"] == "windows";
    spec["hostNetwork"] != true && !is_windows && spec["schedulerName"] != "fargate-scheduler"
}

/// Returns whether the pod has not completed and is not terminating.
pub fn is_active(pod: &Value) -> bool {
    let phase = pod["status"]["phase"].as_str();
    !matches!(phase, Some("Succeeded" | "Failed"))
        && pod["metadata"].get("deletionTimestamp").is_none()
}

/// Returns whether a pod or a node is ready.
pub fn is_ready(object: &Value) -> bool {
    condition(object, "Ready").is_some_and(|ready| ready["status"] == "True")
}

/// Returns an object's status condition of one type.
pub fn condition<'a>(object: &'a Value, kind: &str) -> Option<&'a Value> {
    let conditions = object["status"]["conditions"].as_array()?;
    conditions.iter().find(|item| item["type"] == kind)
}

/// Returns the init containers and the containers.
pub fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    let spec = &pod["spec"];
    spec["initContainers"]
        .items()
        .chain(spec["containers"].items())
}

/// Returns the statuses of the init containers and the containers.
pub fn container_statuses(pod: &Value) -> impl Iterator<Item = &Value> {
    let init = pod["status"]["initContainerStatuses"].items();
    init.chain(pod["status"]["containerStatuses"].items())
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
