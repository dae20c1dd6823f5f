//! Tells a sidecar that cannot start from one that has not started yet.

use cli_core::kubernetes::pod::{self, condition, container_statuses};
use cli_core::printer::pluralize;
use cli_core::util::json::ValueExt;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::commands::check::{CheckId, Finding};

/// A running sidecar needs a second or two for its certificate and configuration.
const READY_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
/// The time for a node to attach a pod's volumes, and to pull its images.
const START_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SidecarState {
    Ready,
    /// It waits for a node, for the application's init containers, or for a short while.
    Starting,
    /// The node starts no container, for a reason that the pod's status does not give.
    Stalled,
    Failing,
}

pub(super) fn finding(meshed: &[&Value], now: Timestamp) -> Finding {
    let pods = Vec::from_iter(meshed.iter().filter(|one| pod::enrolment(one).is_none()));
    let names = |wanted: SidecarState| {
        let matching = pods.iter().filter(|one| state(one, now) == wanted);
        Vec::from_iter(matching.map(|one| pod::name(one)))
    };
    let mut good = format!("{} with sidecars", pluralize(pods.len(), "pod", "pods"));
    if let starting @ 1.. = names(SidecarState::Starting).len() {
        good += &format!(", {starting} still starting");
    }
    let report = |wanted: SidecarState, remedy: &str| {
        Finding::from_offenders(CheckId::SidecarsReady, &names(wanted), &good, remedy)
    };
    let failing = report(
        SidecarState::Failing,
        "the sidecar is not ready; `kubectl describe pod POD` shows a container that cannot start, and `kubectl logs POD -c maille-proxy` what the sidecar is waiting for",
    );
    if failing.is_failed() {
        return failing;
    }
    let remedy = "the node has not started the sidecar; `kubectl describe pod POD` shows why";
    report(SidecarState::Stalled, remedy).or_warning()
}

/// Returns whether a pod has only recently got its node, and does not run yet.
pub(super) fn is_starting(pod: &Value, now: Timestamp) -> bool {
    let scheduled = condition(pod, "PodScheduled").unwrap_or(&Value::Null);
    pod["status"]["phase"] == "Pending"
        && !has_elapsed(&scheduled["lastTransitionTime"], START_TIMEOUT, now)
}

fn has_elapsed(since: &Value, timeout: SignedDuration, now: Timestamp) -> bool {
    let since = since.text().parse::<Timestamp>();
    since.is_ok_and(|since| now.duration_since(since) > timeout)
}

fn state(pod: &Value, now: Timestamp) -> SidecarState {
    let is_proxy_ready =
        |status: &Value| status["name"] == "maille-proxy" && status["ready"] == true;
    if pod::is_ready(pod) || container_statuses(pod).any(is_proxy_ready) {
        return SidecarState::Ready;
    }
    let mut is_busy = false;
    for status in container_statuses(pod).filter(|status| status["ready"] != true) {
        let state = &status["state"];
        let has_error = match state["waiting"]["reason"].as_str() {
            Some(reason) => !["PodInitializing", "ContainerCreating"].contains(&reason),
            None => state["terminated"]["exitCode"].as_i64().unwrap_or(0) != 0,
        };
        let is_late = has_elapsed(&state["running"]["startedAt"], READY_TIMEOUT, now);
        let has_restarted = status["restartCount"].as_u64() > Some(0);
        if status["name"].text().starts_with("maille-") && (has_error || is_late || has_restarted) {
            return SidecarState::Failing;
        }
        is_busy |= has_error || state["running"].is_object();
    }
    if is_busy || pod["spec"]["nodeName"].is_null() || is_starting(pod, now) {
        SidecarState::Starting
    } else {
        SidecarState::Stalled
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::SidecarState::{Failing, Ready, Stalled, Starting};
    use super::*;

    #[test]
    fn only_a_sidecar_that_cannot_start_is_failing() {
        let now = Timestamp::UNIX_EPOCH;
        let ago = |seconds| (now - SignedDuration::from_secs(seconds)).to_string();
        let check = |age: i64, name: &str, mut status: Value, expected: SidecarState| {
            status["name"] = json!(name);
            let pod = json!({"spec": {"nodeName": "a"}, "status": {
                "phase": "Pending",
                "conditions": [{"type": "PodScheduled", "lastTransitionTime": ago(age)}],
                "initContainerStatuses": [status],
            }});
            assert_eq!(state(&pod, now), expected, "{pod}");
        };
        let waiting = |reason: &str| json!({"state": {"waiting": {"reason": reason}}});
        let running = |age: i64| json!({"state": {"running": {"startedAt": ago(age)}}});
        check(900, "maille-proxy", json!({"ready": true}), Ready);
        check(5, "maille-proxy", waiting("PodInitializing"), Starting);
        check(900, "maille-proxy", waiting("PodInitializing"), Stalled);
        check(900, "maille-proxy", running(5), Starting);
        check(60, "maille-proxy", running(60), Failing);
        check(5, "maille-proxy", waiting("ErrImagePull"), Failing);
        check(5, "maille-init", json!({"restartCount": 1}), Failing);
        check(900, "migration", running(900), Starting);
        check(900, "migration", waiting("CrashLoopBackOff"), Starting);
        assert_eq!(state(&json!({}), now), Starting);
    }
}
