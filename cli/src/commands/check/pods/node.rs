//! Checks of the pods that the node daemon meshes.

use cli_core::cluster::Cluster;
use cli_core::kubernetes::{Kubernetes, pod};
use cli_core::util::json::ValueExt;
use serde_json::Value;
use xds_api::enrolment::{
    DAEMON_NAME, ERROR_ANNOTATION, GATE_CONTAINER, LOWERED_REQUESTS_ANNOTATION, MODE_LABEL,
    NODE_MODE, OOM_KILL_ANNOTATION, PLAINTEXT_ANNOTATION, RULES_LOST_ANNOTATION,
};
use xds_api::maille::v1::{Enrolment, StatusRequest};

use super::{INJECT_KEY, inject_mode};
use crate::commands::check::{CheckId, Finding};

/// `settings` is the controllers' `injection` section.
pub(super) async fn findings(
    kubernetes: &Kubernetes,
    cluster: Option<&Cluster>,
    settings: &Value,
    namespaces: &[Value],
    pods: &[Value],
) -> [Finding; 5] {
    let is_relevant = |it: &&Value| pod::enrolment(it).is_some() || is_selected(it, namespaces);
    let pods: Vec<&Value> = pods.iter().filter(is_relevant).collect();
    let daemons = match settings["nodeDaemon"]["namespace"].as_str() {
        Some(namespace) if !pods.is_empty() => {
            let selector = format!("labelSelector=app.kubernetes.io%2Fname%3D{DAEMON_NAME}");
            let path = format!("/api/v1/namespaces/{namespace}/pods?{selector}");
            kubernetes.list(&path).await.map(Some)
        }
        _ => Ok(None),
    };
    let lowered = match &daemons {
        Ok(daemons) => lowered_requests(daemons.as_deref().unwrap_or_default()),
        Err(failure) => Finding::from_failure(CheckId::NodeDaemonsFit, failure),
    };
    let enrolled = daemons.map(|daemons| unenrolled(&pods, namespaces, daemons.as_deref()));
    [
        Finding::from_result(CheckId::PodsEnrolled, enrolled),
        incomplete(&pods),
        lost_rules(&pods, cluster).await,
        oom_kills(&pods),
        lowered,
    ]
}

fn is_selected(object: &Value, namespaces: &[Value]) -> bool {
    // As an annotation, it is a mistake that must be reported.
    let has_label = |it: &Value| {
        ["labels", "annotations"]
            .iter()
            .any(|field| it["metadata"][field][MODE_LABEL] == NODE_MODE)
    };
    let is_own = |it: &&Value| it["metadata"]["name"] == object["metadata"]["namespace"];
    let has_sidecar = pod::containers(object).any(|it| it["name"] == "maille-proxy");
    let is_chosen = match inject_mode(object, &[INJECT_KEY]) {
        Some("disabled") => false,
        Some(_) => has_label(object),
        None => has_label(object) || namespaces.iter().find(is_own).is_some_and(has_label),
    };
    is_chosen && !has_sidecar && pod::can_have_sidecar(object)
}

/// `daemons` is `None` if the node mode is not enabled.
fn unenrolled(pods: &[&Value], namespaces: &[Value], daemons: Option<&[Value]>) -> Finding {
    let reason = |it: &Value| {
        let Some(daemons) = daemons else {
            return Some("node.enabled is not set in the chart maille".to_owned());
        };
        let node = it["spec"]["nodeName"].as_str()?;
        if !daemons
            .iter()
            .any(|daemon| daemon["spec"]["nodeName"] == node && pod::is_ready(daemon))
        {
            return Some(format!("no node daemon is ready on {node}"));
        }
        if let Some(error) = it["metadata"]["annotations"][ERROR_ANNOTATION].as_str() {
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

fn incomplete(pods: &[&Value]) -> Finding {
    let reason = |it: &Value| {
        pod::enrolment(it).filter(|step| *step == Enrolment::Enrolled)?;
        let count = it["metadata"]["annotations"][PLAINTEXT_ANNOTATION].text();
        if !count.is_empty() {
            return Some(format!("plaintext connections: {count}"));
        }
        let has_gate = pod::containers(it).any(|container| container["name"] == GATE_CONTAINER);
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

async fn lost_rules(pods: &[&Value], cluster: Option<&Cluster>) -> Finding {
    let reason = |it: &Value| {
        let time = it["metadata"]["annotations"][RULES_LOST_ANNOTATION].as_str()?;
        Some(format!("at {time}"))
    };
    let finding = Finding::from_offenders(
        CheckId::NodeRulesIntact,
        &offenders(pods, reason),
        "no enrolled pod has recently lost its rules",
        "a program changed or removed the redirection rules, so traffic could bypass all policies until the node daemon restored them; look for a container with NET_ADMIN that resets the pod's firewall",
    );
    let Some(cluster) = cluster.filter(|_| finding.is_failed()) else {
        return finding;
    };
    let status = cluster.call(async |mut client| client.status(StatusRequest {}).await);
    match status.await {
        Ok(status) => finding.or_warning_until_finalized(status.get_ref().feature_level),
        Err(_) => finding,
    }
}

fn oom_kills(pods: &[&Value]) -> Finding {
    let reason = |it: &Value| {
        Some(
            it["metadata"]["annotations"][OOM_KILL_ANNOTATION]
                .as_str()?
                .to_owned(),
        )
    };
    Finding::from_offenders(
        CheckId::NodeProxiesFit,
        &offenders(pods, reason),
        "no proxy of the node mode has recently run out of memory",
        "each kill closes the pod's connections",
    )
    .or_warning()
}

fn lowered_requests(daemons: &[Value]) -> Finding {
    let reason = |it: &Value| {
        let lowered = it["metadata"]["annotations"][LOWERED_REQUESTS_ANNOTATION].as_str()?;
        it["metadata"]["deletionTimestamp"]
            .is_null()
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

fn offenders(pods: &[&Value], reason: impl Fn(&Value) -> Option<String>) -> Vec<String> {
    let describe = |it: &&Value| Some(format!("{} ({})", pod::name(it), reason(it)?));
    pods.iter().filter_map(describe).collect()
}
