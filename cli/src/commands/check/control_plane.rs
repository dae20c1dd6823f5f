//! Checks of the control plane's Kubernetes objects: controller pods, webhooks and published roots.

use std::collections::BTreeSet;
use std::time::Duration;

use cli_core::cluster::Cluster;
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::kubernetes::objects::{
    ConfigMap, ObjectExt, ObjectMeta, Pod, StatefulSet, ValidatingWebhook, entry,
};
use cli_core::kubernetes::{Kubernetes, node, path, pod};
use cli_core::util::http_client::exchange_over;
use http::Method;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

use super::pods::DENIAL_PREFIX;
use super::{CheckId, Finding};
use crate::claims::ControllerClaims;

/// The paths of the webhook configurations.
pub(super) const INJECTOR: &str = "mutatingwebhookconfigurations/maille-injector";
pub(super) const VALIDATOR: &str = "validatingwebhookconfigurations/maille-validator";
/// The annotation that the chart sets on the controllers' ConfigMap: `true` or `false`.
const HAS_INJECTOR: &str = "maille.dev/injector";

/// The pod's node may be lost.
const READINESS_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of an installation.
pub(super) struct Installation {
    pub(super) checks: Vec<Finding>,
    /// When an object was last written or a controller pod was created. Failures soon after that
    /// may be transient.
    pub(super) changed_at: Timestamp,
}

/// The fields that mutating and validating webhook configurations have in common.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct WebhookConfiguration {
    metadata: ObjectMeta,
    pub(super) webhooks: Vec<ValidatingWebhook>,
}

/// Checks the installation. Returns `None` if there is none.
pub(super) async fn findings(
    kubernetes: &Kubernetes,
    namespace: &str,
) -> Outcome<Option<Installation>> {
    let set = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/maille-controller");
    let Some(set) = kubernetes.get_as::<StatefulSet>(&set).await? else {
        return Ok(None);
    };
    let pods = format!(
        "/api/v1/namespaces/{namespace}/pods?labelSelector=app.kubernetes.io%2Fname%3Dmaille-controller"
    );
    let pods = kubernetes.list_as::<Pod>(&pods).await;
    let webhooks = webhooks(kubernetes, namespace).await;
    let existing = webhooks.iter().flatten();
    let existing = existing.filter_map(|(_, webhook)| Some(&webhook.as_ref()?.metadata));
    let objects = pods.iter().flatten().map(|pod| &pod.metadata);
    let changed_at = last_change(objects.chain(existing).chain([&set.metadata]));
    let running = match pods {
        Ok(pods) => {
            let mut finding = running(
                &set,
                &pods,
                &unready_nodes(kubernetes, &pods).await,
                &ControllerClaims::list(kubernetes, namespace).await,
            );
            if let Some(reason) = why_not_a_member(kubernetes, namespace, &pods).await {
                finding.detail += &format!("; {reason}");
            }
            Ok(finding)
        }
        Err(failure) => Err(failure),
    };
    let mut checks = vec![
        Finding::from_result(CheckId::ControllersRun, running),
        Finding::from_result(
            CheckId::WebhooksRegistered,
            webhooks.map(|items| registered(&items)),
        ),
    ];
    // The call can only succeed with running controllers and registered webhooks.
    if !checks.iter().any(Finding::is_failed) {
        checks.push(probe_webhook(kubernetes).await);
    }
    Ok(Some(Installation { checks, changed_at }))
}

/// Asks a running controller what it is waiting for, if none is ready.
async fn why_not_a_member(
    kubernetes: &Kubernetes,
    namespace: &str,
    pods: &[Pod],
) -> Option<String> {
    if pods.iter().any(pod::is_ready) {
        return None;
    }
    let name = pods
        .iter()
        .find(|pod| pod::phase(pod) == Some("Running"))?
        .name();
    let request = async {
        let stream = kubernetes
            .port(namespace, name, xds_api::ports::CONTROLLER_HEALTH)
            .connect()
            .await
            .ok()?;
        exchange_over(stream, "localhost", Method::GET, "/ready", String::new())
            .await
            .ok()
    };
    let (_, reasons) = tokio::time::timeout(READINESS_TIMEOUT, request)
        .await
        .ok()??;
    let reason = reasons
        .lines()
        .find(|line| line.contains("not a cluster member"))?;
    Some(format!("{name} is {reason}"))
}

/// Returns when any of the objects was last created or written, ignoring status updates.
fn last_change<'a>(objects: impl Iterator<Item = &'a ObjectMeta>) -> Timestamp {
    let times = objects.flat_map(|metadata| {
        let writes = metadata.managed_fields.iter().flatten();
        let writes = writes.filter(|write| write.subresource.as_deref() != Some("status"));
        let written = writes.flat_map(|write| &write.time);
        written.chain(&metadata.creation_timestamp)
    });
    times.map(|time| time.0).max().unwrap_or_default()
}

/// Returns the unready nodes of unready pods. Skips nodes that the user may not read.
async fn unready_nodes(kubernetes: &Kubernetes, pods: &[Pod]) -> BTreeSet<String> {
    let mut lost = BTreeSet::new();
    for pod in pods.iter().filter(|pod| !pod::is_ready(pod)) {
        let name = pod::node_name(pod).unwrap_or_default();
        if name.is_empty() || lost.contains(name) {
            continue;
        }
        let node = kubernetes.get_as(&format!("/api/v1/nodes/{name}")).await;
        if let Ok(Some(node)) = node
            && !node::is_ready(&node)
        {
            lost.insert(name.to_owned());
        }
    }
    lost
}

/// Reads the controllers' configuration.
pub(in crate::commands) async fn configuration(
    kubernetes: &Kubernetes,
    namespace: &str,
) -> Outcome<Value> {
    let found = config_map(kubernetes, namespace).await?;
    let text = entry(&found.data, "controller.yaml");
    let parsed = text.and_then(|text| serde_saphyr::from_str(text).ok());
    parsed.ok_or_else(|| {
        let message = format!("ConfigMap {namespace}/maille-config is missing or invalid");
        Failure::new(Exit::NotFound, message)
    })
}

/// Reads the chart's `injector.excludedNamespaces`.
pub(super) async fn excluded_namespaces(
    kubernetes: &Kubernetes,
    namespace: &str,
) -> BTreeSet<String> {
    let found = config_map(kubernetes, namespace).await.unwrap_or_default();
    let names = found
        .annotation("maille.dev/excluded-namespaces")
        .unwrap_or_default();
    names.split_whitespace().map(str::to_owned).collect()
}

async fn config_map(kubernetes: &Kubernetes, namespace: &str) -> Outcome<ConfigMap> {
    let path = format!("/api/v1/namespaces/{namespace}/configmaps/maille-config");
    Ok(kubernetes.get_as(&path).await?.unwrap_or_default())
}

/// Returns the expected webhook configurations, each with the installed object, if any.
async fn webhooks(
    kubernetes: &Kubernetes,
    namespace: &str,
) -> Outcome<Vec<(&'static str, Option<WebhookConfiguration>)>> {
    let mut found = Vec::new();
    for path in expected_webhooks(&config_map(kubernetes, namespace).await?) {
        found.push((path, get_webhook(kubernetes, path).await?));
    }
    Ok(found)
}

pub(super) async fn get_webhook(
    kubernetes: &Kubernetes,
    path: &str,
) -> Outcome<Option<WebhookConfiguration>> {
    let url = format!("/apis/admissionregistration.k8s.io/v1/{path}");
    kubernetes.get_as(&url).await
}

/// Returns the expected webhooks. The validator is always installed, and the injector is optional.
fn expected_webhooks(config_map: &ConfigMap) -> Vec<&'static str> {
    match config_map.annotation(HAS_INJECTOR) {
        Some("false") => vec![VALIDATOR],
        _ => vec![INJECTOR, VALIDATOR],
    }
}

fn running(
    set: &StatefulSet,
    pods: &[Pod],
    unready_nodes: &BTreeSet<String>,
    claims: &ControllerClaims,
) -> Finding {
    let replicas = set.spec.as_ref().and_then(|spec| spec.replicas);
    let replicas = usize::try_from(replicas.unwrap_or(1)).unwrap_or_default();
    let ready = pods.iter().filter(|pod| pod::is_ready(pod)).count();
    let remedy = |pod: &str, message: &str| claims.remedy(pod, message, ready > replicas / 2);
    let waiting = pods
        .iter()
        .filter_map(|pod| why_not_ready(pod, unready_nodes, remedy));
    let mut waiting: Vec<String> = waiting.collect();
    let rolled_out = is_rolled_out(set);
    if waiting.is_empty() {
        let reason = if replicas == 0 {
            "the StatefulSet is scaled to zero"
        } else if rolled_out {
            "the controller pods have not been created yet"
        } else {
            "a rolling update is in progress"
        };
        waiting.push(reason.to_owned());
    }
    waiting.extend(stuck_update(set, pods, unready_nodes));
    Finding::new(
        CheckId::ControllersRun,
        ready >= replicas.max(1) && rolled_out,
        format!("{ready} of {replicas} ready"),
        format!(
            "{ready} of {replicas} ready; {}; for details, run `kubectl describe` and `kubectl logs` on the pod",
            waiting.join("; ")
        ),
    )
}

/// Returns the remedy for a rolling update that unready pods of an earlier revision hold up. An
/// updated controller deletes most of them itself, but Kubernetes does not always start one.
fn stuck_update(
    set: &StatefulSet,
    pods: &[Pod],
    unready_nodes: &BTreeSet<String>,
) -> Option<String> {
    let revision = set.status.as_ref()?.update_revision.as_deref()?;
    let stuck = pods.iter().filter(|pod| {
        let is_outdated = pod.label("controller-revision-hash") != Some(revision);
        // The controller of a lost node may still run.
        let is_lost = unready_nodes.contains(pod::node_name(pod).unwrap_or_default());
        is_outdated && pod::is_active(pod) && !pod::is_ready(pod) && !is_lost
    });
    let names = Vec::from_iter(stuck.map(Pod::name));
    let template = set.spec.iter().flat_map(|spec| &spec.template.spec);
    let mut volumes = template.flat_map(|spec| &spec.volumes).flatten();
    let is_in_memory = volumes.any(|one| one.name == "data" && one.empty_dir.is_some());
    let caution = if is_in_memory {
        ", which discards their state in `storage.memory`"
    } else {
        ""
    };
    (!names.is_empty()).then(|| {
        format!(
            "outdated pods hold up the update; if that lasts, run `kubectl -n {} delete pod {}`{caution}",
            set.namespace(),
            names.join(" ")
        )
    })
}

/// Returns whether all pods run the current revision. One is always down during a rolling update.
fn is_rolled_out(set: &StatefulSet) -> bool {
    let status = set.status.clone().unwrap_or_default();
    status.observed_generation >= set.metadata.generation
        && status.current_revision == status.update_revision
}

/// Returns why a pod is not ready, or `None` if it is. `remedy` may explain the scheduler's
/// message.
fn why_not_ready(
    pod: &Pod,
    unready_nodes: &BTreeSet<String>,
    remedy: impl Fn(&str, &str) -> Option<String>,
) -> Option<String> {
    if pod::is_ready(pod) {
        return None;
    }
    let name = pod.name();
    let node = pod::node_name(pod).unwrap_or_default();
    if unready_nodes.contains(node) {
        return Some(format!(
            "{name}: its node {node} is not ready; restore the node, or, if it is permanently lost, run `kubectl delete node {node}` to reschedule the pod, and then this check again"
        ));
    }
    let scheduled = pod::condition(pod, "PodScheduled").filter(|item| item.status == "False");
    let blocked = pod::container_statuses(pod).find_map(pod::start_error);
    let unscheduled = || {
        let message = scheduled?.message.as_deref()?;
        Some(remedy(name, message).unwrap_or_else(|| message.to_owned()))
    };
    let reason = blocked.or_else(unscheduled);
    let reason = reason.unwrap_or_else(|| "starting".to_owned());
    Some(format!("{name}: {}", reason.trim_end()))
}

/// Checks that the webhooks exist and have the CA bundle that the API server needs to call them.
fn registered(webhooks: &[(&'static str, Option<WebhookConfiguration>)]) -> Finding {
    let is_complete = |webhook: &Option<WebhookConfiguration>| {
        let items = webhook.as_ref().map_or(&[][..], |found| &found.webhooks);
        !items.is_empty() && items.iter().all(|it| it.client_config.ca_bundle.is_some())
    };
    let missing = webhooks.iter().filter(|(_, webhook)| !is_complete(webhook));
    let missing: Vec<String> = missing.map(|(path, _)| (*path).to_owned()).collect();
    Finding::from_offenders(
        CheckId::WebhooksRegistered,
        &missing,
        "the webhooks are registered with the API server",
        "missing, or has no caBundle; `maille upgrade | kubectl apply -f -` creates the webhook, and the leader writes its caBundle; if the caBundle stays empty, check the leader's log",
    )
}

/// Checks that the API server can call a controller, with a dry run of a policy that needs the
/// webhook's approval. Pod admission uses the same path.
async fn probe_webhook(kubernetes: &Kubernetes) -> Finding {
    let policy = json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "TrafficPolicy",
        "metadata": {"name": "maille-check"},
        "spec": {"targetRef": {"name": "maille-check"}},
    });
    let path = "/apis/maille.dev/v1alpha1/namespaces/default/trafficpolicies";
    match kubernetes.dry_run_rejection(path, &policy).await {
        Err(failure) if failure.exit() == Exit::NotFound => {
            Finding::unknown(CheckId::WebhooksCalled, "the TrafficPolicy CRD is missing")
        }
        result => Finding::from_result(CheckId::WebhooksCalled, result.map(evaluate_probe)),
    }
}

/// A rejection by a controller also proves the call. A rejection by anything else proves nothing.
fn evaluate_probe(rejection: Option<String>) -> Finding {
    let failure = rejection.filter(|text| !text.contains(DENIAL_PREFIX));
    if let Some(other) = &failure
        && !other.contains("failed calling webhook")
    {
        return Finding::unknown(CheckId::WebhooksCalled, other);
    }
    Finding::new(
        CheckId::WebhooksCalled,
        failure.is_none(),
        "the API server can call the webhooks".to_owned(),
        format!(
            "{}; pods that need a sidecar will be rejected; allow the API server to reach port 8443 on the controller pods (see docs/reference/platforms.md)",
            failure.unwrap_or_default()
        ),
    )
}

/// Checks that the webhooks, and each namespace's ConfigMap for new pods, have the current roots.
pub(super) async fn check_roots(
    kubernetes: &Kubernetes,
    namespace: &str,
    cluster: &Cluster,
    only: Option<&str>,
) -> Outcome<Finding> {
    let roots = match cluster.authority().await {
        Ok(authority) => authority
            .roots
            .iter()
            .map(|root| root.der.to_vec())
            .collect(),
        Err(status) => return Ok(Finding::from_status(CheckId::RootsSpread, &status)),
    };
    let mut bundles = Vec::new();
    for (location, webhook) in webhooks(kubernetes, namespace).await? {
        for item in webhook.unwrap_or_default().webhooks {
            let pem = item.client_config.ca_bundle.unwrap_or_default().0;
            bundles.push((location.to_owned(), pem));
        }
    }
    let maps = "configmaps?fieldSelector=metadata.name%3Dmaille-roots";
    let maps: Vec<ConfigMap> = kubernetes.list_as(&path("/api/v1", only, maps)).await?;
    for map in maps {
        let pem = entry(&map.data, "roots.pem").unwrap_or_default();
        let location = map.namespace();
        bundles.push((format!("configmap/maille-roots in {location}"), pem.into()));
    }
    Ok(compare_roots(&roots, &bundles))
}

fn compare_roots(roots: &BTreeSet<Vec<u8>>, bundles: &[(String, Vec<u8>)]) -> Finding {
    let certificates = |pem: &[u8]| -> BTreeSet<Vec<u8>> {
        let parsed = xds_api::runtime::pem::parse_certificates(pem).unwrap_or_default();
        parsed.iter().map(|der| der.to_vec()).collect()
    };
    let old = bundles
        .iter()
        .filter(|(_, pem)| certificates(pem) != *roots);
    let mut old: Vec<String> = old.map(|(location, _)| location.clone()).collect();
    old.dedup();
    Finding::from_offenders(
        CheckId::RootsSpread,
        &old,
        "webhooks and namespaces have the current root certificates",
        "the root certificates are out of date; the leader normally updates them within seconds; if this persists, check its log",
    )
}

#[cfg(test)]
mod tests {
    use cli_charts::Chart;
    use rcgen::{CertificateParams, KeyPair};
    use serde_json::json;

    use super::*;
    use crate::commands::check::testing::{typed, typed_list};

    fn pod(name: &str, status: Value) -> Value {
        json!({"metadata": {"name": name}, "status": status})
    }

    #[test]
    fn unready_controllers_are_reported_with_the_reason() {
        let ready = || {
            pod(
                "c-0",
                json!({"conditions": [{"type": "Ready", "status": "True"}]}),
            )
        };
        let check = |replicas: u64, pods: &[Value], passed: bool, words: &str| {
            let set = json!({"spec": {"replicas": replicas}});
            let lost = BTreeSet::from(["gone".to_owned()]);
            let finding = running(
                &typed(&set),
                &typed_list(pods),
                &lost,
                &ControllerClaims::default(),
            );
            assert_eq!(finding.passed(), passed);
            assert!(finding.detail.contains(words), "{}", finding.detail);
        };
        check(1, &[ready()], true, "1 of 1 ready");
        check(0, &[], false, "scaled to zero");
        check(
            3,
            &[],
            false,
            "0 of 3 ready; the controller pods have not been created yet",
        );
        let waiting = |reason: &str| json!({"containerStatuses": [{"state": {"waiting": {"reason": reason, "message": "x"}}}]});
        check(
            2,
            &[ready(), pod("c-1", waiting("ErrImagePull"))],
            false,
            "c-1: ErrImagePull x",
        );
        check(
            1,
            &[pod("c-1", waiting("PodInitializing"))],
            false,
            "c-1: starting",
        );
        let unscheduled = json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "no volume"}]});
        check(1, &[pod("c-1", unscheduled)], false, "c-1: no volume");
        // The node's kubelet last reported the container as running.
        let mut lost = pod("c-1", json!({}));
        lost["spec"]["nodeName"] = json!("gone");
        check(1, &[lost], false, "c-1: its node gone is not ready");
    }

    #[test]
    fn only_unready_outdated_pods_are_to_be_deleted() {
        let set = json!({"metadata": {"namespace": "mesh"}, "status": {"updateRevision": "new"}});
        let at = |name: &str, revision: &str, ready: &str| {
            let mut pod = pod(
                name,
                json!({"conditions": [{"type": "Ready", "status": ready}]}),
            );
            pod["metadata"]["labels"]["controller-revision-hash"] = json!(revision);
            pod
        };
        let pods = [
            at("c-0", "old", "False"),
            at("c-1", "old", "True"),
            at("c-2", "new", "False"),
        ];
        let set = typed(&set);
        let pods = typed_list(&pods);
        let remedy = stuck_update(&set, &pods, &BTreeSet::new()).unwrap_or_default();
        assert!(
            remedy.ends_with("`kubectl -n mesh delete pod c-0`"),
            "{remedy}"
        );
        assert_eq!(stuck_update(&set, &pods[1..], &BTreeSet::new()), None);
    }

    #[test]
    fn status_updates_do_not_count_as_changes() {
        let write = |hour: &str, subresource: &str| json!({"time": format!("2026-12-19T{hour}:00:00Z"), "subresource": subresource});
        let set = json!({"metadata": {
            "creationTimestamp": "2026-12-19T01:00:00Z",
            "managedFields": [write("03", "scale"), write("04", "status")],
        }});
        let pod = json!({"metadata": {"creationTimestamp": "2026-12-19T02:00:00Z"}});
        let found = last_change([&set, &pod].map(|it| typed(&it["metadata"])).iter());
        assert_eq!(found.to_string(), "2026-12-19T03:00:00Z");
        assert_eq!(
            last_change([ObjectMeta::default()].iter()),
            Timestamp::UNIX_EPOCH
        );
    }

    #[test]
    fn an_upgrade_is_waited_for() {
        let pod = pod(
            "c-0",
            json!({"conditions": [{"type": "Ready", "status": "True"}]}),
        );
        let check = |observed: u64, current: &str, passed: bool| {
            let status = json!({"observedGeneration": observed, "currentRevision": current, "updateRevision": "b"});
            let set =
                json!({"metadata": {"generation": 2}, "spec": {"replicas": 1}, "status": status});
            let finding = running(
                &typed(&set),
                &[typed(&pod)],
                &BTreeSet::new(),
                &ControllerClaims::default(),
            );
            assert_eq!(finding.passed(), passed, "{finding:?}");
        };
        check(2, "b", true);
        check(1, "b", false);
        check(2, "a", false);
    }

    #[test]
    fn the_injector_is_expected_only_if_the_chart_installs_it() {
        for (enabled, webhooks) in [(true, vec![INJECTOR, VALIDATOR]), (false, vec![VALIDATOR])] {
            let values = json!({"injector": {"enabled": enabled}});
            let installed = Chart::control_plane().render(&values, "x");
            let installed = installed.expect("the values are valid");
            let named = |name: &str| {
                let mut items = installed.iter().map(|manifest| &manifest.object);
                items.find(|item| item["metadata"]["name"] == name)
            };
            let config_map = named("maille-config").expect("the chart has a ConfigMap");
            assert_eq!(expected_webhooks(&typed(config_map)), webhooks);
            assert_eq!(named("maille-injector").is_some(), enabled);
        }
    }

    #[test]
    fn a_webhook_without_a_bundle_cannot_be_called() {
        let webhook = |bundle: Value| {
            Some(typed(
                &json!({"webhooks": [{"clientConfig": {"caBundle": bundle}}]}),
            ))
        };
        assert!(registered(&[("a", webhook(json!("eA==")))]).passed());
        for invalid in [None, webhook(Value::Null)] {
            let finding = registered(&[("a", webhook(json!("eA=="))), ("b", invalid)]);
            assert!(
                !finding.passed() && finding.detail.starts_with("b: "),
                "{finding:?}"
            );
        }
    }

    #[test]
    fn an_unreachable_webhook_is_distinguished_from_a_rejection() {
        assert!(evaluate_probe(None).passed());
        assert!(!evaluate_probe(Some("exceeded quota".to_owned())).passed());
        let denied =
            "admission webhook \"kinds.validate.maille.dev\" denied the request: maille: no";
        assert!(evaluate_probe(Some(denied.to_owned())).passed());
        let timeout = "Internal error occurred: failed calling webhook \"kinds.validate.maille.dev\": context deadline exceeded";
        let finding = evaluate_probe(Some(timeout.to_owned()));
        assert!(
            !finding.passed() && finding.detail.contains("port 8443"),
            "{finding:?}"
        );
    }

    #[test]
    fn outdated_root_bundles_are_reported() {
        let root = || {
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
            let params = CertificateParams::new(Vec::new()).expect("no names");
            params.self_signed(&key).expect("a certificate")
        };
        let (old, new) = (root(), root());
        let roots = BTreeSet::from([old.der().to_vec(), new.der().to_vec()]);
        let both = format!("{}{}", new.pem(), old.pem()).into_bytes();
        let bundles = [
            ("a".to_owned(), both),
            ("b".to_owned(), old.pem().into_bytes()),
        ];
        assert!(compare_roots(&roots, &bundles[..1]).passed());
        assert!(compare_roots(&roots, &bundles).detail.starts_with("b: "));
    }
}
