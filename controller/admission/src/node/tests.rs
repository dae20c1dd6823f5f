#![allow(clippy::unwrap_used)]

use super::*;
use crate::tests::injector;
use controller_core::config::NodeDaemonConfig;

fn with_daemon() -> Injector {
    injector(|config| {
        config.node_daemon = Some(NodeDaemonConfig {
            namespace: "maille-node".to_owned(),
            excluded_namespaces: vec!["kube-system".to_owned()],
        });
    })
}

fn context(namespace: &Value) -> InjectionContext<'_> {
    InjectionContext {
        namespace,
        is_file: false,
        vip_range: None,
        resource_policy: None,
    }
}

fn pod(metadata: Value) -> Value {
    let probe = json!({"tcpSocket": {"port": 5432}});
    let container = json!({"name": "db", "readinessProbe": probe});
    json!({"metadata": metadata, "spec": {"serviceAccountName": "db", "containers": [container]}})
}

fn labelled(name: &str) -> Value {
    json!({"name": name, "labels": {MODE_LABEL: NODE_MODE}})
}

/// Returns the pod's first init container, or why it has none.
fn admit(pod: &Value, namespace: &Value) -> String {
    match with_daemon().inject(pod, context(namespace)) {
        InjectOutcome::Injected { pod, .. } => pod["spec"]["initContainers"][0]["name"].to_string(),
        InjectOutcome::Skipped(reason) => reason.name().to_owned(),
        InjectOutcome::Rejected(problems) => problems[0].to_string(),
    }
}

#[test]
fn the_pods_choice_beats_its_namespaces() {
    let (shop, plain) = (labelled("shop"), json!({"name": "shop"}));
    let both = json!({"name": "shop", "labels": {MODE_LABEL: NODE_MODE, INJECT: "enabled"}});
    for (metadata, namespace, expected) in [
        (json!({}), &shop, "maille-gate"),
        (json!({}), &both, "maille-gate"),
        (json!({}), &plain, "not_asked"),
        (json!({}), &labelled("kube-system"), "not_asked"),
        (labelled("db"), &plain, "maille-gate"),
        (
            json!({"annotations": {INJECT: "enabled"}}),
            &shop,
            "maille-proxy",
        ),
        (
            json!({"annotations": {INJECT: "disabled"}}),
            &shop,
            "disabled",
        ),
        (
            json!({"labels": {MODE_LABEL: "nodes"}}),
            &plain,
            "`nodes` is not valid",
        ),
        (
            json!({"annotations": {SIDECAR: "node"}}),
            &shop,
            "must be a label",
        ),
        (
            json!({"annotations": {"config.maille.dev/dns": "all"}}),
            &shop,
            "needs a sidecar",
        ),
    ] {
        let outcome = admit(&pod(metadata.clone()), namespace);
        assert!(
            outcome.contains(expected),
            "{metadata} in {namespace}: {outcome}"
        );
    }
}

#[test]
fn the_gate_stays_first_and_probes_are_unchanged() {
    let (original, shop) = (pod(json!({})), labelled("shop"));
    let InjectOutcome::Injected { mut pod, .. } = with_daemon().inject(&original, context(&shop))
    else {
        panic!("the pod has no gate");
    };
    let probe = "/spec/containers/0/readinessProbe";
    assert_eq!(pod.pointer(probe), original.pointer(probe));
    assert_eq!(pod["metadata"]["labels"][STEP_LABEL], "enrolled");
    assert_eq!(admit(&pod, &shop), "injected");
    let inits = pod["spec"]["initContainers"].as_array_mut().unwrap();
    inits.insert(0, json!({"name": "vault-agent"}));
    assert_eq!(admit(&pod, &shop), "\"maille-gate\"");
}

#[test]
fn a_running_pod_gets_its_limits_and_probe_ports_or_a_reason() {
    let shop = labelled("shop");
    let plan = |pod: &Value| {
        with_daemon()
            .plan_node_proxy(pod, context(&shop))
            .unwrap()
            .proxy
    };
    let mut pod = pod(json!({"annotations": {"config.maille.dev/proxy-memory-limit": "64Mi"}}));
    let settings = plan(&pod).unwrap();
    assert_eq!(settings.memory_limit_bytes, 64 << 20);
    assert_eq!(settings.redirection.last().unwrap(), "--probe-ports=5432");
    pod["spec"]["runtimeClassName"] = json!("gvisor");
    assert!(plan(&pod).unwrap_err().contains("`gvisor`"));
}

#[test]
fn a_namespace_that_cannot_use_the_mode_is_rejected() {
    let mut shop = labelled("shop");
    assert!(
        injector(|_| {}).validate_namespace(&shop)[0]
            .text
            .contains("not enabled")
    );
    assert_eq!(with_daemon().validate_namespace(&shop), []);
    shop["annotations"] = json!({"config.maille.dev/dns": "all"});
    let problem = with_daemon().validate_namespace(&shop)[0].to_string();
    assert!(
        problem.contains("dns of the namespace: needs a sidecar"),
        "{problem}"
    );
}
