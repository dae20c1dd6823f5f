//! Checks of the pods that the node daemon meshes.

use std::collections::BTreeSet;

use cli_core::kubernetes::objects::{Namespace, ObjectExt, Pod, find_named};
use cli_core::kubernetes::{Kubernetes, pod};
use serde_json::Value;
use xds_api::enrolment::{
    DAEMON_NAME, ERROR_ANNOTATION, GATE_CONTAINER, LOWERED_REQUESTS_ANNOTATION, MODE_LABEL,
    NODE_MODE, OOM_KILL_ANNOTATION, PLAINTEXT_ANNOTATION, RULES_LOST_ANNOTATION,
};
use xds_api::maille::v1::Enrolment;

use super::{INJECT_KEY, inject_mode};
use crate::commands::check::{CheckId, Finding};

/// `settings` is the controllers' `injection` section.
pub(super) async fn findings(
    kubernetes: &Kubernetes,
    settings: &Value,
    namespaces: &[Namespace],
    pods: &[Pod],
) -> [Finding; 6] {
    let is_relevant = |it: &&Pod| pod::enrolment(it).is_some() || is_selected(it, namespaces);
    let pods: Vec<&Pod> = pods.iter().filter(is_relevant).collect();
    let daemons = match settings["nodeDaemon"]["namespace"].as_str() {
        Some(namespace) => {
            let selector = format!("labelSelector=app.kubernetes.io%2Fname%3D{DAEMON_NAME}");
            let path = format!("/api/v1/namespaces/{namespace}/pods?{selector}");
            kubernetes.list_as::<Pod>(&path).await.map(Some)
        }
        None => Ok(None),
    };
    let lowered = match &daemons {
        Ok(daemons) => lowered_requests(daemons.as_deref().unwrap_or_default()),
        Err(failure) => Finding::from_failure(CheckId::NodeDaemonsFit, failure),
    };
    let ready = match &daemons {
        Ok(daemons) => ready_daemons(daemons.as_deref()),
        Err(failure) => Finding::from_failure(CheckId::NodeDaemonsReady, failure),
    };
    let enrolled = daemons.map(|daemons| unenrolled(&pods, namespaces, daemons.as_deref()));
    [
        ready,
        Finding::from_result(CheckId::PodsEnrolled, enrolled),
        incomplete(&pods),
        lost_rules(&pods),
        oom_kills(&pods),
        lowered,
    ]
}

/// Returns whether an object has the label of the node mode. As an annotation, it is a mistake that
/// must be reported.
fn has_label(object: &impl ObjectExt) -> bool {
    [object.label(MODE_LABEL), object.annotation(MODE_LABEL)].contains(&Some(NODE_MODE))
}

fn is_selected(object: &Pod, namespaces: &[Namespace]) -> bool {
    let has_sidecar = pod::containers(object).any(|it| it.name == "maille-proxy");
    let is_chosen = match inject_mode(object, &[INJECT_KEY]) {
        Some("disabled") => false,
        Some(_) => has_label(object),
        None => {
            has_label(object) || find_named(namespaces, object.namespace()).is_some_and(has_label)
        }
    };
    is_chosen && !has_sidecar && pod::can_have_sidecar(object)
}

/// `daemons` is `None` if the node mode is not enabled.
fn ready_daemons(daemons: Option<&[Pod]>) -> Finding {
    let good = match daemons {
        Some(_) => "a node daemon is ready",
        None => "the node mode is not enabled",
    };
    let bad = match daemons {
        Some([]) => {
            "the node mode is enabled, but it has no daemon; run `maille install-node | kubectl apply -f -`, or unset node.enabled"
        }
        Some(_) | None => {
            "no node daemon is ready, so no pod can be enrolled; `kubectl logs` of one has the cause, such as another trust domain"
        }
    };
    let passed = daemons.is_none_or(|daemons| daemons.iter().any(pod::is_ready));
    Finding::new(
        CheckId::NodeDaemonsReady,
        passed,
        good.to_owned(),
        bad.to_owned(),
    )
}

/// `daemons` is `None` if the node mode is not enabled.
fn unenrolled(pods: &[&Pod], namespaces: &[Namespace], daemons: Option<&[Pod]>) -> Finding {
    let served_nodes: Option<BTreeSet<&str>> = daemons.map(|daemons| {
        let ready = daemons.iter().filter(|daemon| pod::is_ready(daemon));
        ready.filter_map(pod::node_name).collect()
    });
    let reason = |it: &Pod| {
        let Some(served_nodes) = &served_nodes else {
            return Some("node.enabled is not set in the chart maille".to_owned());
        };
        let node = pod::node_name(it)?;
        if !served_nodes.contains(node) {
            return Some(format!("no node daemon is ready on {node}"));
        }
        if let Some(error) = it.annotation(ERROR_ANNOTATION) {
            return Some(error.to_owned());
        }
        let step = pod::enrolment(it);
        let is_unfinished = step != Some(Enrolment::Enrolled) && is_selected(it, namespaces);
        let is_late = is_unfinished && !super::readiness::is_starting(it, jiff::Timestamp::now());
        is_late.then(|| format!("its step is {}", step.map_or("none", Enrolment::label)))
    };
    Finding::from_offenders(
        CheckId::PodsEnrolled,
        &offenders(pods, reason),
        "every pod of the node mode is enrolled",
        "the node daemon cannot do what these pods ask for, or has not finished; see `maille proxy logs --pod POD` and docs/guides/node-mode.md",
    )
}

fn incomplete(pods: &[&Pod]) -> Finding {
    let reason = |it: &Pod| {
        pod::enrolment(it).filter(|step| *step == Enrolment::Enrolled)?;
        let count = it.annotation(PLAINTEXT_ANNOTATION).unwrap_or_default();
        if !count.is_empty() {
            return Some(format!("plaintext connections: {count}"));
        }
        let has_gate = pod::containers(it).any(|container| container.name == GATE_CONTAINER);
        (!has_gate).then(|| "can start before its proxy after a reboot".to_owned())
    };
    Finding::from_offenders(
        CheckId::EnrolmentComplete,
        &offenders(pods, reason),
        "no pod predates its enrolment",
        "these pods were enrolled while running; restart them when convenient, or close their plaintext connections with `kubectl annotate pod POD maille.dev/close-plaintext=true`",
    )
    .or_warning()
}

fn lost_rules(pods: &[&Pod]) -> Finding {
    let reason = |it: &Pod| {
        let time = it.annotation(RULES_LOST_ANNOTATION)?;
        Some(format!("at {time}"))
    };
    Finding::from_offenders(
        CheckId::NodeRulesIntact,
        &offenders(pods, reason),
        "no enrolled pod has recently lost its rules",
        "a program changed or removed the redirection rules, so traffic could bypass all policies until the node daemon restored them; look for a container with NET_ADMIN that resets the pod's firewall",
    )
}

fn oom_kills(pods: &[&Pod]) -> Finding {
    let reason = |it: &Pod| it.annotation(OOM_KILL_ANNOTATION).map(str::to_owned);
    Finding::from_offenders(
        CheckId::NodeProxiesFit,
        &offenders(pods, reason),
        "no proxy of the node mode has recently run out of memory",
        "each kill closes the pod's connections",
    )
    .or_warning()
}

fn lowered_requests(daemons: &[Pod]) -> Finding {
    let reason = |it: &Pod| {
        let lowered = it.annotation(LOWERED_REQUESTS_ANNOTATION)?;
        it.metadata
            .deletion_timestamp
            .is_none()
            .then(|| lowered.to_owned())
    };
    Finding::from_offenders(
        CheckId::NodeDaemonsFit,
        &offenders(&Vec::from_iter(daemons), reason),
        "every node daemon has its configured requests",
        "their nodes were full during an upgrade, so their proxies get less CPU under contention; once a node has capacity, delete its daemon's pod, which hands over to a new one",
    )
    .or_warning()
}

fn offenders(pods: &[&Pod], reason: impl Fn(&Pod) -> Option<String>) -> Vec<String> {
    let describe = |it: &&Pod| Some(format!("{} ({})", it.qualified_name(), reason(it)?));
    pods.iter().filter_map(describe).collect()
}
