//! Checks that the CNI plugin runs on every node that needs it, and that nothing removes it.

use std::collections::BTreeSet;

use cli_charts::Chart;
use cli_core::failure::Outcome;
use cli_core::kubernetes::objects::{ConfigMap, Node, ObjectExt, Pod, entry};
use cli_core::kubernetes::{Kubernetes, node, pod};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::balancing::plugins::cilium_configs;
use super::balancing::settings::is_true;
use super::control_plane::configuration;
use super::finding::list_names;
use super::{CheckId, Finding, Verdict};
use xds_api::network_policy::selects;

/// API path of the CNI plugin's pods, in all namespaces.
const PLUGIN_PODS: &str = "/api/v1/pods?labelSelector=app.kubernetes.io%2Fname%3Dmaille-cni";
/// The argument that makes a plugin pod uninstall the plugin.
const REMOVE_FLAG: &str = "--remove";
/// The start of the installer's log messages.
const LOG_PREFIX: &str = "maille-init: ";
/// The installer's exit code after an error.
const EXIT_FAILURE: i32 = 6;
/// A restarted installer takes up to this long to notice a conflict again.
const RECOVERY_TIME: SignedDuration = SignedDuration::from_secs(25);

/// Runs the checks, if injection uses the CNI plugin.
pub(super) async fn findings(kubernetes: &Kubernetes, namespace: &str) -> Vec<Finding> {
    match configuration(kubernetes, namespace).await {
        Err(failure) => return vec![Finding::from_failure(CheckId::NodesRedirect, &failure)],
        Ok(configuration) if configuration["injection"]["cni"] != true => return Vec::new(),
        Ok(_) => {}
    }
    let nodes = Finding::from_result(CheckId::NodesRedirect, coverage(kubernetes).await);
    let chaining = chaining(kubernetes).await.transpose();
    let chaining = chaining.map(|result| Finding::from_result(CheckId::CniChaining, result));
    [nodes].into_iter().chain(chaining).collect()
}

/// Checks chaining before the installation. Fails if the plugin is installed, or if the `earlier`
/// findings show that pods need it. Otherwise it only warns, because the init container works.
pub(super) async fn preflight(
    kubernetes: &Kubernetes,
    earlier: &[Finding],
) -> Outcome<Option<Finding>> {
    let Some(finding) = chaining(kubernetes).await? else {
        return Ok(None);
    };
    let needs_plugin = |it: &Finding| {
        let is_rejected = it.id == CheckId::SidecarsAllowed && it.detail.contains("PodSecurity");
        it.verdict == Verdict::Warning && (is_rejected || it.id == CheckId::OpenShift)
    };
    let is_used = earlier.iter().any(needs_plugin)
        || !kubernetes
            .list_as::<Pod>(PLUGIN_PODS)
            .await?
            .iter()
            .all(is_uninstaller);
    Ok(Some(if is_used {
        finding
    } else {
        finding.or_warning()
    }))
}

/// Returns `None` if the cluster has no Cilium.
async fn chaining(kubernetes: &Kubernetes) -> Outcome<Option<Finding>> {
    let maps = cilium_configs(kubernetes).await?;
    Ok(maps
        .iter()
        .map(check_cilium)
        .max_by_key(|it| (it.is_failed(), it.verdict != Verdict::Ok)))
}

/// An exclusive Cilium reverts every change of the file that it writes.
fn check_cilium(map: &ConfigMap) -> Finding {
    let namespace = map.namespace();
    let is_set = |key: &str| entry(&map.data, key).is_some_and(|value| !value.is_empty());
    let mut finding = Finding::new(
        CheckId::CniChaining,
        !(is_true(entry(&map.data, "cni-exclusive")) && is_set("write-cni-conf-when-ready")),
        "Cilium accepts chained CNI plugins".to_owned(),
        format!(
            "Cilium removes other plugins from the CNI configuration, so Maille's CNI plugin cannot work; set `cni.exclusive=false` in its Helm values, or `cni-exclusive` in ConfigMap {namespace}/cilium-config, and restart its agents"
        ),
    );
    if finding.is_failed() && is_set("read-cni-conf") {
        finding.detail += ", unless its custom CNI configuration lists maille-cni";
        return finding.or_warning();
    }
    finding
}

async fn coverage(kubernetes: &Kubernetes) -> Outcome<Finding> {
    let nodes = kubernetes.list_in(None).await?;
    let plugins = kubernetes.list_as::<Pod>(PLUGIN_PODS).await?;
    let failing = plugins.iter().filter_map(|pod| {
        let error = installer_error(pod, Timestamp::now())?;
        Some((pod::node_name(pod).unwrap_or_default().to_owned(), error))
    });
    let (names, errors): (Vec<String>, Vec<String>) = failing.unzip();
    let Some(error) = errors.first() else {
        return Ok(evaluate(&nodes, &plugins, &plugin_pod_spec()?));
    };
    let detail = format!(
        "{}: the CNI plugin's installer fails: {error}",
        list_names(&names)
    );
    Ok(Finding::failed(CheckId::NodesRedirect, detail))
}

/// Returns the error with which a pod's installer has exited, unless it has recovered.
fn installer_error(pod: &Pod, now: Timestamp) -> Option<String> {
    pod::container_statuses(pod).find_map(|container| {
        let started = pod::running_since(container);
        let has_recovered = started.is_some_and(|time| now.duration_since(time) > RECOVERY_TIME);
        let mut states = container.state.iter().chain(&container.last_state);
        let exit = states.find_map(|state| state.terminated.as_ref())?;
        let (_, error) = exit.message.as_ref()?.rsplit_once(LOG_PREFIX)?;
        (exit.exit_code == EXIT_FAILURE && !has_recovered).then(|| error.trim().replace('\n', "; "))
    })
}

/// Returns the pod spec of the chart's DaemonSet, which selects the eligible nodes.
fn plugin_pod_spec() -> Outcome<Value> {
    // Node selection does not depend on the namespace.
    let manifests = Chart::cni().render(&Value::Null, "")?;
    let set = manifests.into_iter().find(|one| one.kind() == "DaemonSet");
    let spec = set.map(|mut set| set.object["spec"]["template"]["spec"].take());
    Ok(spec.unwrap_or_default())
}

/// Fails only if no node runs the plugin, and otherwise warns: on a single node, the plugin may be
/// about to start, or may keep working while its pod is replaced.
fn evaluate(nodes: &[Node], plugins: &[Pod], pod_spec: &Value) -> Finding {
    let covered = plugins
        .iter()
        .filter(|pod| pod::is_ready(pod) && !is_uninstaller(pod))
        .filter_map(pod::node_name);
    let covered: BTreeSet<&str> = covered.collect();
    // No pods start on an unreachable node.
    let eligible = nodes
        .iter()
        .filter(|node| node::is_ready(node) && is_schedulable(pod_spec, &node.labels_json()))
        .map(Node::name);
    let missing = eligible.filter(|name| !covered.contains(name));
    let finding = Finding::from_offenders(
        CheckId::NodesRedirect,
        &missing.map(str::to_owned).collect::<Vec<_>>(),
        "every node runs the CNI plugin",
        "the CNI plugin is not ready on these nodes, so new pods with sidecars cannot start there; check it with `kubectl get pods -A -o wide -l app.kubernetes.io/name=maille-cni`, or install it with `maille install-cni | kubectl apply -f -` and your values (see docs/guides/cni.md)",
    );
    if covered.is_empty() {
        finding
    } else {
        finding.or_warning()
    }
}

fn is_uninstaller(pod: &Pod) -> bool {
    let mut arguments = pod::app_containers(pod).flat_map(|one| &one.args).flatten();
    arguments.any(|one| one == REMOVE_FLAG)
}

/// Returns whether a pod may run on a node with these labels. Affinity terms are ORed.
fn is_schedulable(pod: &Value, labels: &Value) -> bool {
    let affinity = &pod["affinity"]["nodeAffinity"];
    let terms = &affinity["requiredDuringSchedulingIgnoredDuringExecution"]["nodeSelectorTerms"];
    let matches_any = |terms: &Vec<Value>| terms.iter().any(|term| selects(term, labels));
    selects(&json!({"matchLabels": pod["nodeSelector"]}), labels)
        && terms.as_array().is_none_or(matches_any)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::commands::check::testing::{typed, typed_list};

    fn node(name: &str, labels: Value) -> Value {
        let ready = json!([{"type": "Ready", "status": "True"}]);
        json!({"metadata": {"name": name, "labels": labels}, "status": {"conditions": ready}})
    }

    fn linux(name: &str) -> Value {
        node(name, json!({"kubernetes.io/os": "linux"}))
    }

    fn plugin(node: &str, ready: bool, arguments: Value) -> Value {
        let status = if ready { "True" } else { "False" };
        json!({
            "spec": {"nodeName": node, "containers": [{"args": arguments}]},
            "status": {"conditions": [{"type": "Ready", "status": status}]},
        })
    }

    #[test]
    fn nodes_without_the_plugin_are_reported() {
        let planned = plugin_pod_spec().unwrap();
        let check = |plugins: &[Value], expected: (bool, bool), start: &str| {
            let finding = evaluate(
                &typed_list(&[linux("a"), linux("b")]),
                &typed_list(plugins),
                &planned,
            );
            assert_eq!(
                (finding.passed(), finding.is_warning()),
                expected,
                "{finding:?}"
            );
            assert!(finding.detail.starts_with(start), "{finding:?}");
        };
        let on = |node: &str| plugin(node, true, json!(["cni"]));
        check(&[on("a"), on("b")], (true, false), "every node");
        check(&[on("a")], (true, true), "b: ");
        let waiting = plugin("b", false, json!(["cni"]));
        check(&[on("a"), waiting], (true, true), "b: ");
        check(&[], (false, false), "a, b: ");
        let removes = ["a", "b"].map(|node| plugin(node, true, json!(["cni", REMOVE_FLAG])));
        check(&removes, (false, false), "a, b: ");
    }

    #[test]
    fn an_installers_error_is_reported_until_it_recovers() {
        let log = "maille-init: added\nmaille-init: conflict\nremedy\n";
        let exit = |code: i64| json!({"terminated": {"exitCode": code, "message": log}});
        let running = |time: &str| json!({"running": {"startedAt": time}});
        for (state, last, is_failing) in [
            (exit(6), json!({}), true),
            (json!({"waiting": {}}), exit(6), true),
            (running("2026-01-01T00:00:58Z"), exit(6), true),
            (running("2026-01-01T00:00:00Z"), exit(6), false),
            (exit(0), exit(6), false),
            (json!({"waiting": {}}), exit(143), false),
        ] {
            let pod =
                json!({"status": {"containerStatuses": [{"state": state, "lastState": last}]}});
            let error = installer_error(&typed(&pod), "2026-01-01T00:01:00Z".parse().unwrap());
            assert_eq!(
                error.as_deref(),
                is_failing.then_some("conflict; remedy"),
                "{pod}"
            );
        }
    }

    #[test]
    fn cilium_conflicts_only_if_it_enforces_its_own_file() {
        for (exclusive, written, custom, expected) in [
            ("True", "a", "", Verdict::Failed),
            ("true", "a", "b", Verdict::Warning),
            ("true", "", "", Verdict::Ok),
            ("false", "a", "b", Verdict::Ok),
        ] {
            let map = json!({"data": {
                "cni-exclusive": exclusive, "write-cni-conf-when-ready": written, "read-cni-conf": custom,
            }});
            assert_eq!(check_cilium(&typed(&map)).verdict, expected, "{map}");
        }
    }

    #[test]
    fn ineligible_nodes_need_no_plugin() {
        let planned = plugin_pod_spec().unwrap();
        let check = |node: Value, expected: bool| {
            let finding = evaluate(&[typed(&node)], &[], &planned);
            assert_eq!(finding.passed(), expected, "{node}");
        };
        let mut unreachable = linux("a");
        unreachable["status"]["conditions"][0]["status"] = json!("Unknown");
        check(linux("a"), false);
        check(unreachable, true);
        check(node("a", json!({"kubernetes.io/os": "windows"})), true);
        let remote = |label: &str, value: &str| {
            node("a", json!({"kubernetes.io/os": "linux", label: value}))
        };
        check(remote("eks.amazonaws.com/compute-type", "fargate"), true);
        check(remote("type", "virtual-kubelet"), true);
        check(remote("type", "large"), false);
    }
}
