//! Accessors for a pod's containers, its state and its mesh status.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerPort, PodCondition};
use xds_api::enrolment::STEP_LABEL;
use xds_api::maille::v1::Enrolment;

use super::objects::{Container, ContainerStatus, IntOrString, ObjectExt, Pod, entry};

/// The annotation that the injector adds to a pod.
pub const INJECTED_ANNOTATION: &str = "maille.dev/injected";

pub fn is_injected(pod: &Pod) -> bool {
    pod.annotation(INJECTED_ANNOTATION).is_some()
}

/// Returns the step of a pod that the node daemon is responsible for.
pub fn enrolment(pod: &Pod) -> Option<Enrolment> {
    Enrolment::from_label(pod.label(STEP_LABEL)?)
}

/// Returns whether injection is supported: not on the host network, Windows or Fargate.
pub fn can_have_sidecar(pod: &Pod) -> bool {
    pod.spec.as_ref().is_none_or(|spec| {
        let is_windows = spec.os.as_ref().is_some_and(|os| os.name == "windows")
            || entry(&spec.node_selector, "kubernetes.io/os") == Some("windows");
        let is_fargate = spec.scheduler_name.as_deref() == Some("fargate-scheduler");
        spec.host_network != Some(true) && !is_windows && !is_fargate
    })
}

/// Returns `None` until the pod is scheduled.
pub fn node_name(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

pub fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}

pub fn is_completed(pod: &Pod) -> bool {
    matches!(phase(pod), Some("Succeeded" | "Failed"))
}

/// Returns whether the pod has not completed and is not terminating.
pub fn is_active(pod: &Pod) -> bool {
    !is_completed(pod) && pod.metadata.deletion_timestamp.is_none()
}

pub fn is_ready(pod: &Pod) -> bool {
    condition(pod, "Ready").is_some_and(|ready| ready.status == "True")
}

/// Returns the status condition of one type.
pub fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == kind)
}

pub fn init_containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|it| &it.init_containers).flatten()
}

/// Returns the containers other than the init containers.
pub fn app_containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    pod.spec.iter().flat_map(|spec| &spec.containers)
}

/// Returns the init containers and the containers.
pub fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    init_containers(pod).chain(app_containers(pod))
}

/// Returns the numbers of the ports that a container declares.
pub fn declared_ports(container: &Container) -> impl Iterator<Item = u32> {
    container.ports.iter().flatten().filter_map(number)
}

/// Resolves a port number, or the name of a container port.
pub fn resolve_port(pod: &Pod, port: &IntOrString) -> Option<u32> {
    match port {
        IntOrString::Int(number) => u32::try_from(*number).ok(),
        IntOrString::String(name) => {
            let mut ports = containers(pod).flat_map(|it| &it.ports).flatten();
            number(ports.find(|port| port.name.as_ref() == Some(name))?)
        }
    }
}

fn number(port: &ContainerPort) -> Option<u32> {
    u32::try_from(port.container_port).ok()
}

/// Returns the statuses of the init containers and the containers.
pub fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let status = pod.status.iter();
    let lists = status.flat_map(|it| [&it.init_container_statuses, &it.container_statuses]);
    lists.flatten().flatten()
}

/// Returns when a running container has started.
pub fn running_since(container: &ContainerStatus) -> Option<Timestamp> {
    let running = container.state.as_ref()?.running.as_ref()?;
    Some(running.started_at.as_ref()?.0)
}

/// Returns the reason and the message of a container that waits because of an error.
pub fn start_error(container: &ContainerStatus) -> Option<String> {
    let waiting = container.state.as_ref()?.waiting.as_ref()?;
    let reason = waiting.reason.as_deref()?;
    let message = waiting.message.as_deref().unwrap_or_default();
    let is_normal = matches!(reason, "PodInitializing" | "ContainerCreating");
    (!is_normal).then(|| format!("{reason} {message}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn completed_and_terminating_pods_are_not_active() {
        let check = |metadata: Value, phase: &str, expected: bool| {
            let pod = json!({"metadata": metadata, "status": {"phase": phase}});
            let pod = serde_json::from_value(pod).expect("a valid pod");
            assert_eq!(is_active(&pod), expected, "{pod:?}");
        };
        check(json!({}), "Running", true);
        check(json!({}), "Pending", true);
        check(json!({}), "Succeeded", false);
        check(json!({}), "Failed", false);
        let terminating = json!({"deletionTimestamp": "2026-12-19T20:00:00Z"});
        check(terminating, "Running", false);
    }
}
