//! Tells a sidecar that cannot start from one that has not started yet.

use cli_core::kubernetes::objects::{ContainerStatus, ObjectExt, Pod};
use cli_core::kubernetes::pod::{self, condition, container_statuses};
use cli_core::printer::pluralize;
use jiff::{SignedDuration, Timestamp};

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

pub(super) fn finding(meshed: &[&Pod], now: Timestamp) -> Finding {
    let pods = Vec::from_iter(meshed.iter().filter(|one| pod::enrolment(one).is_none()));
    let names = |wanted: SidecarState| {
        let matching = pods.iter().filter(|one| state(one, now) == wanted);
        Vec::from_iter(matching.map(|one| one.qualified_name()))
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
pub(super) fn is_starting(pod: &Pod, now: Timestamp) -> bool {
    let scheduled = condition(pod, "PodScheduled").and_then(|it| it.last_transition_time.as_ref());
    pod::phase(pod) == Some("Pending")
        && scheduled.is_none_or(|since| now.duration_since(since.0) <= START_TIMEOUT)
}

fn state(pod: &Pod, now: Timestamp) -> SidecarState {
    let is_proxy_ready = |status: &ContainerStatus| status.name == "maille-proxy" && status.ready;
    if pod::is_ready(pod) || container_statuses(pod).any(is_proxy_ready) {
        return SidecarState::Ready;
    }
    let mut is_busy = false;
    for status in container_statuses(pod).filter(|status| !status.ready) {
        let state = status.state.clone().unwrap_or_default();
        let has_error = pod::start_error(status).is_some()
            || state.terminated.is_some_and(|exit| exit.exit_code != 0);
        let started = pod::running_since(status);
        let is_late = started.is_some_and(|since| now.duration_since(since) > READY_TIMEOUT);
        let has_restarted = status.restart_count > 0;
        if status.name.starts_with("maille-") && (has_error || is_late || has_restarted) {
            return SidecarState::Failing;
        }
        is_busy |= has_error || state.running.is_some();
    }
    if is_busy || pod::node_name(pod).is_none() || is_starting(pod, now) {
        SidecarState::Starting
    } else {
        SidecarState::Stalled
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::SidecarState::{Failing, Ready, Stalled, Starting};
    use super::*;
    use crate::commands::check::testing::typed;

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
            assert_eq!(state(&typed(&pod), now), expected, "{pod}");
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
        assert_eq!(state(&Pod::default(), now), Starting);
    }
}
