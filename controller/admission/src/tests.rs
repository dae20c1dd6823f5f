//! Injection tests: the resulting pods, the reasons to skip or reject, and lossless uninjection.
#![allow(clippy::unwrap_used)]

mod gateway_pod;
mod hooks;
mod native_settings;
mod openshift;
mod reinvocation;
mod resources;
mod arbitrary;
mod unknown_fields;
mod updates;

use super::inject::{InjectOutcome, InjectionContext};
use super::skip::SkipReason;
use std::collections::BTreeMap;

use insta::assert_snapshot;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use controller_core::config::{InjectionConfig, PullPolicy};
use controller_model::kinds::mesh_settings::VipRange;

fn injection() -> InjectionConfig {
    InjectionConfig {
        proxy_image: "maille-proxy:1".to_owned(),
        init_image: "maille-init:1".to_owned(),
        envoy_image: None,
        image_pull_policy: PullPolicy::IfNotPresent,
        controllers: vec!["maille.maille-system.svc.cluster.local:4700".to_owned()],
        resolvers: Vec::new(),
        native_sidecars: true,
        cni: false,
        linkerd_compat: false,
        linkerd_identity_domain: None,
        node_daemon: None,
        defaults: BTreeMap::new(),
    }
}

pub(super) fn injector(change: impl FnOnce(&mut InjectionConfig)) -> Injector {
    let mut injection = injection();
    change(&mut injection);
    let mut injector = Injector::new(&injection, "test.mesh").unwrap();
    injector.new_secret = || "0123456789abcdef".repeat(2);
    injector
}

/// Injects a pod in a namespace that opts in.
fn inject(injector: &Injector, pod: &Value) -> InjectOutcome {
    let namespace = json!({"labels": {"maille.dev/inject": "enabled"}});
    let context = InjectionContext {
        namespace: &namespace,
        is_file: false,
        vip_range: None,
        resource_policy: None,
    };
    injector.inject(pod, context)
}

fn injected(injector: &Injector, pod: &Value) -> (Value, Vec<String>) {
    match inject(injector, pod) {
        InjectOutcome::Injected {
            pod: output,
            patch,
            warnings,
        } => {
            let mut patched = pod.clone();
            json_patch::patch(&mut patched, &patch).unwrap();
            assert_eq!(
                patched, output,
                "the patch does not produce the injected pod"
            );
            (output, warnings)
        }
        other => panic!("{other:?}"),
    }
}

/// Returns a pod as it looks after the API server's admission plugins and defaulting.
fn web() -> Value {
    json!({
        "metadata": {"generateName": "web-", "labels": {"app": "web"}},
        "spec": {
            "serviceAccountName": "web",
            "restartPolicy": "Always",
            "containers": [{
                "name": "app",
                "image": "web:7",
                "resources": {"requests": {"cpu": "100m"}},
                "ports": [{"name": "http", "containerPort": 8080, "protocol": "TCP"}, {"name": "dns", "containerPort": 53, "protocol": "UDP"}],
                "readinessProbe": {"httpGet": {"path": "/healthz", "port": "http", "scheme": "HTTP"}, "periodSeconds": 2, "timeoutSeconds": 3},
                "livenessProbe": {"exec": {"command": ["true"]}},
                "startupProbe": {"grpc": {"port": 9000, "service": ""}},
                "lifecycle": {"preStop": {"httpGet": {"path": "/bye", "port": "http"}}, "postStart": {"exec": {"command": ["true"]}}},
            }],
        },
    })
}

#[test]
fn pod_gets_a_native_sidecar_with_its_probes_and_ports() {
    let (pod, warnings) = injected(&injector(|_| ()), &web());
    assert!(warnings.is_empty());
    assert_snapshot!(serde_saphyr::to_string(&pod).unwrap());
}

#[test]
fn application_waits_for_the_sidecar_unless_proxy_await_is_disabled() {
    let check = |annotations: Value, waits: bool| {
        let mut pod = web();
        pod["metadata"]["annotations"] = annotations;
        pod["spec"]["initContainers"] = json!([{"name": "migrate"}]);
        let (output, _) = injected(&injector(|_| ()), &pod);
        let inits = output["spec"]["initContainers"].as_array().unwrap();
        let names = inits.iter().map(|item| item["name"].as_str().unwrap());
        let expected = ["maille-proxy", "maille-init", "migrate"];
        assert_eq!(names.collect::<Vec<_>>(), expected);
        let arguments = inits[1]["args"].as_array().unwrap();
        assert_eq!(arguments.contains(&json!("--await-proxy")), waits);
        assert_eq!(inits[0]["lifecycle"], Value::Null);
        assert_eq!(uninject(&output).unwrap().0, pod);
    };
    check(json!({}), true);
    let no_await = json!({"config.maille.dev/proxy-await": "disabled"});
    check(no_await, false);
}

#[test]
fn classic_sidecar_is_first_and_its_init_container_is_last() {
    let mut pod = web();
    pod["spec"]["initContainers"] = json!([{"name": "migrate"}]);
    pod["metadata"]["annotations"] = json!({
        "config.maille.dev/native-sidecar": "disabled",
        "config.maille.dev/proxy-wait-before-exit-seconds": "3",
    });
    let (output, _) = injected(&injector(|_| ()), &pod);
    let names = |list: &str| -> Vec<String> {
        let items = output["spec"][list].as_array().unwrap().iter();
        items
            .map(|item| item["name"].as_str().unwrap().to_owned())
            .collect()
    };
    assert_eq!(names("initContainers"), ["migrate", "maille-init"]);
    assert_eq!(names("containers"), ["maille-proxy", "app"]);
    // No `--await-proxy`: the sidecar starts after the init container.
    let redirection = json!(["--mode=pod", "--proxy-uid=2740"]);
    assert_eq!(output["spec"]["initContainers"][1]["args"], redirection);
    let hook = &output["spec"]["containers"][0]["lifecycle"]["postStart"];
    let command = json!(["/usr/bin/maille-proxy", "await"]);
    assert_eq!(hook["exec"]["command"], command);
    let annotations = &output["metadata"]["annotations"];
    assert_eq!(
        annotations["kubectl.kubernetes.io/default-container"],
        "app"
    );
    let sleep = &output["spec"]["containers"][0]["lifecycle"]["preStop"];
    assert_eq!(*sleep, json!({"sleep": {"seconds": 3}}));
    let configuration = output["spec"]["containers"][0]["args"][2].as_str().unwrap();
    assert!(
        configuration.contains(r#"drainDelay: "5s""#),
        "{configuration}"
    );
    assert_eq!(uninject(&output).unwrap().0, pod);
}

#[test]
fn application_gets_a_pre_stop_sleep_unless_it_has_its_own_hook() {
    let check = |spec: Value, lifecycles: Value, grace: Value| {
        let mut pod = web();
        for (field, value) in spec.as_object().unwrap() {
            pod["spec"][field] = value.clone();
        }
        let (output, _) = injected(&injector(|_| ()), &pod);
        let containers = output["spec"]["containers"].as_array().unwrap().iter();
        let actual: Vec<&Value> = containers.map(|item| &item["lifecycle"]).collect();
        assert_eq!(json!(actual), lifecycles, "{spec}");
        let actual_grace = &output["spec"]["terminationGracePeriodSeconds"];
        assert_eq!(*actual_grace, grace, "{spec}");
        assert_eq!(uninject(&output).unwrap().0, pod);
        let mut changed = output;
        changed["spec"]["terminationGracePeriodSeconds"] = json!(50);
        let restored = uninject(&changed).unwrap().0;
        assert_eq!(
            restored["spec"]["terminationGracePeriodSeconds"], 50,
            "{spec}"
        );
    };
    let own_hook = json!({"preStop": {"exec": {"command": ["sleep", "9"]}}});
    let started = json!({"postStart": {"exec": {"command": ["true"]}}});
    let sleep = json!({"sleep": {"seconds": 6}});
    let containers = json!([
        {"name": "plain"}, {"name": "own", "lifecycle": own_hook}, {"name": "started", "lifecycle": started}, {"name": "empty", "lifecycle": {}},
    ]);
    let both = json!({"postStart": started["postStart"], "preStop": sleep});
    let with_sleep = json!([{"preStop": sleep}, own_hook, both, {"preStop": sleep}]);
    // The application keeps its original grace period, however short.
    for (input, extended) in [(json!(2), 8), (json!(60), 66), (Value::Null, 36)] {
        let spec = json!({"containers": containers, "terminationGracePeriodSeconds": input});
        check(spec, with_sleep.clone(), json!(extended));
    }
    check(json!({"containers": containers}), with_sleep, json!(36));
    check(
        json!({"containers": containers, "terminationGracePeriodSeconds": 0}),
        json!([null, own_hook, started, {}]),
        json!(0),
    );
    let single = json!({"name": "own", "lifecycle": own_hook});
    check(
        json!({"containers": [single]}),
        json!([own_hook]),
        Value::Null,
    );
}

#[test]
fn classic_sidecar_stops_together_with_its_application() {
    let check = |own_hook: Value, sleep: Value| {
        let mut pod = web();
        pod["metadata"]["annotations"] = json!({"config.maille.dev/native-sidecar": "disabled"});
        pod["spec"]["containers"][0]["lifecycle"] = own_hook;
        let (output, _) = injected(&injector(|_| ()), &pod);
        let sidecar = &output["spec"]["containers"][0];
        assert_eq!(sidecar["name"], "maille-proxy");
        assert_eq!(sidecar["lifecycle"]["preStop"], sleep);
        assert_eq!(uninject(&output).unwrap().0, pod);
    };
    check(json!({}), json!({"sleep": {"seconds": 6}}));
    // The duration of the application's own hook is unknown.
    let own_hook = json!({"preStop": {"exec": {"command": ["sleep", "9"]}}});
    check(own_hook, Value::Null);
}

#[test]
fn grace_period_is_extended_by_the_sidecars_wait() {
    let check = |seconds: &str, input: Value, own_hook: Value, with_sleep: Value, grace: Value| {
        let mut pod = web();
        pod["metadata"]["annotations"] = json!({
            "config.maille.dev/native-sidecar": "disabled",
            "config.maille.dev/proxy-wait-before-exit-seconds": seconds,
        });
        pod["spec"]["terminationGracePeriodSeconds"] = input;
        pod["spec"]["containers"][0]["lifecycle"] = own_hook;
        let (output, _) = injected(&injector(|_| ()), &pod);
        let containers = &output["spec"]["containers"];
        assert_eq!(containers[0]["name"], "maille-proxy");
        assert_eq!(containers[0]["lifecycle"]["preStop"], with_sleep);
        assert_eq!(output["spec"]["terminationGracePeriodSeconds"], grace);
        assert_eq!(uninject(&output).unwrap().0, pod);
    };
    let sleep = |seconds: u32| json!({"sleep": {"seconds": seconds}});
    let own_hook = json!({"preStop": {"exec": {"command": ["sleep", "9"]}}});
    check("40", Value::Null, own_hook.clone(), sleep(40), json!(70));
    check("40", json!(10), json!({}), sleep(40), json!(50));
    // The application's sleep is the longer one.
    check("3", json!(10), json!({}), sleep(3), json!(16));
    check("40", json!(0), own_hook, Value::Null, json!(0));
}

#[test]
fn sidecar_has_default_requests_unless_they_are_overridden() {
    let check = |annotations: Value, pod_level: Value, expected: Value| {
        let mut pod = web();
        pod["metadata"]["annotations"] = annotations;
        pod["spec"]["resources"] = pod_level;
        let with_envoy =
            |items: &mut InjectionConfig| items.envoy_image = Some("envoy:1".to_owned());
        let (output, _) = injected(&injector(with_envoy), &pod);
        let items = output["spec"]["initContainers"].as_array().unwrap().iter();
        let items: Vec<&Value> = items.map(|item| &item["resources"]).collect();
        assert_eq!(json!(items), expected);
    };
    let small = json!({"requests": {"cpu": "20m", "memory": "24Mi"}});
    check(json!({}), Value::Null, json!([small, small]));
    let large = json!({"requests": {"cpu": "50m", "memory": "96Mi"}});
    check(
        json!({"maille.dev/sidecar": "envoy"}),
        Value::Null,
        json!([small, small, large]),
    );
    // Kubernetes defaults the missing request to the limit.
    let input = json!({"config.maille.dev/proxy-cpu-limit": "1", "config.maille.dev/proxy-memory-request": "1Gi"});
    let explicit = json!({"limits": {"cpu": "1"}, "requests": {"memory": "1Gi"}});
    check(input, Value::Null, json!([explicit, explicit]));
    let pod_level = json!({"requests": {"cpu": "1"}});
    check(json!({}), pod_level, json!([null, null]));
}

#[test]
fn memory_limit_is_raised_to_envoys_minimum() {
    let check = |limit: &str, envoy_limit: &str| {
        let mut pod = web();
        pod["metadata"]["annotations"] = json!({
            "maille.dev/sidecar": "envoy",
            "config.maille.dev/proxy-memory-limit": limit,
        });
        let with_envoy =
            |items: &mut InjectionConfig| items.envoy_image = Some("envoy:1".to_owned());
        let (output, _) = injected(&injector(with_envoy), &pod);
        let items = output["spec"]["initContainers"].as_array().unwrap().iter();
        let limits: Vec<&Value> = items
            .map(|item| &item["resources"]["limits"]["memory"])
            .collect();
        assert_eq!(json!(limits), json!([limit, limit, envoy_limit]));
    };
    check("32Mi", "96Mi");
    check("6e7", "96Mi");
    check("1Gi", "1Gi");
}

#[test]
fn pod_that_bypasses_cluster_dns_gets_controller_resolvers() {
    let check = |policy: &str, resolvers: &[&str], resolver_line: &str, warning: &str| {
        let mut pod = web();
        pod["spec"]["dnsPolicy"] = json!(policy);
        let resolvers = resolvers.iter().map(|item| item.parse().unwrap()).collect();
        let (output, warnings) = injected(&injector(|config| config.resolvers = resolvers), &pod);
        let configuration = &output["spec"]["initContainers"][0]["args"][2];
        let mut lines = configuration.as_str().unwrap().lines();
        let line = lines.find(|line| line.starts_with("controllerResolvers"));
        assert_eq!(line.unwrap_or_default(), resolver_line, "{policy}");
        assert_eq!(warnings.is_empty(), warning.is_empty(), "{warnings:?}");
        assert!(warnings.concat().contains(warning), "{warnings:?}");
    };
    let resolver_line = r#"controllerResolvers: ["10.96.0.10","fd00::a"]"#;
    check("Default", &["10.96.0.10", "fd00::a"], resolver_line, "");
    check("None", &["10.96.0.10", "fd00::a"], resolver_line, "");
    check("ClusterFirst", &["10.96.0.10"], "", "");
    check("ClusterFirst", &[], "", "");
    check("Default", &[], "", "`injection.resolvers`");
}

#[test]
fn custom_virtual_ranges_are_passed_to_the_pod() {
    let namespace = json!({"labels": {"maille.dev/inject": "enabled"}});
    let range = VipRange {
        v4: Some("10.9.0.0/16".parse().unwrap()),
        v6: None,
    };
    let context = InjectionContext {
        namespace: &namespace,
        is_file: false,
        vip_range: Some(&range),
        resource_policy: None,
    };
    let outcome = injector(|_| ()).inject(&web(), context);
    let InjectOutcome::Injected { pod, .. } = outcome else {
        panic!("{outcome:?}");
    };
    let inits = &pod["spec"]["initContainers"];
    let redirection = inits[1]["args"].to_string();
    let expected = r#""--virtual-range=10.9.0.0/16,fd4d:6169:6c6c:65::/64""#;
    assert!(redirection.contains(expected), "{redirection}");
    let configuration = inits[0]["args"][2].as_str().unwrap();
    let expected = r#"virtualRanges: ["10.9.0.0/16","fd4d:6169:6c6c:65::/64"]"#;
    assert!(configuration.contains(expected), "{configuration}");
}

#[test]
fn access_log_setting_is_exposed_to_the_control_plane() {
    let mut pod = web();
    pod["metadata"]["annotations"] = json!({"config.maille.dev/access-log": "json"});
    let (output, _) = injected(&injector(|_| ()), &pod);
    assert_eq!(
        output["metadata"]["annotations"]["maille.dev/access-log"],
        "json"
    );
    assert_eq!(uninject(&output).unwrap().0, pod);
    let namespace = json!({"annotations": {"maille.dev/inject": "enabled", "config.maille.dev/access-log": "loud"}});
    check(
        namespace,
        |_| (),
        "refused: config.maille.dev/access-log of the namespace",
    );
}

#[test]
fn the_scope_of_an_envoy_is_exposed_to_the_control_plane() {
    let mut pod = web();
    pod["metadata"]["annotations"] =
        json!({"maille.dev/sidecar": "envoy", "config.maille.dev/scope": "./*, pay/ledger"});
    let with_envoy = |items: &mut InjectionConfig| items.envoy_image = Some("envoy:1".to_owned());
    let (output, _) = injected(&injector(with_envoy), &pod);
    let scope = &output["metadata"]["annotations"]["maille.dev/scope"];
    assert_eq!(scope, "./*, pay/ledger");
    assert_eq!(uninject(&output).unwrap().0, pod);
    let namespace = json!({"annotations": {"maille.dev/inject": "enabled", "config.maille.dev/scope": "api.shop"}});
    let refusal = "refused: config.maille.dev/scope of the namespace";
    check(namespace, |_| (), refusal);
}

#[test]
fn run_to_completion_pod_gets_a_native_sidecar_if_supported() {
    let mut pod = web();
    pod["spec"]["restartPolicy"] = json!("Never");
    pod["metadata"]["annotations"] = json!({"config.maille.dev/native-sidecar": "disabled"});
    let (output, warnings) = injected(&injector(|_| ()), &pod);
    assert_eq!(
        output["spec"]["initContainers"][0]["restartPolicy"],
        "Always"
    );
    assert!(warnings.is_empty());
    let (output, warnings) = injected(&injector(|config| config.native_sidecars = false), &pod);
    assert_eq!(output["spec"]["containers"][0]["name"], "maille-proxy");
    assert!(
        warnings[0].contains("will not terminate by itself"),
        "{warnings:?}"
    );
}

#[test]
fn envoy_is_injected_with_its_agent() {
    let mut pod = web();
    pod["metadata"]["annotations"] = json!({"maille.dev/sidecar": "envoy"});
    let rejected = inject(&injector(|_| ()), &pod);
    assert!(
        matches!(rejected, InjectOutcome::Rejected(problems) if problems[0].text.contains("envoyImage"))
    );
    let (output, _) = injected(
        &injector(|config| config.envoy_image = Some("envoy:1".to_owned())),
        &pod,
    );
    assert_eq!(
        output["metadata"]["annotations"]["maille.dev/injected"],
        "envoy"
    );
    assert_eq!(uninject(&output).unwrap().0, pod);
    assert_snapshot!(serde_saphyr::to_string(&output["spec"]["initContainers"]).unwrap());
}

/// Injects a modified pod in a namespace with this `metadata`, and checks the outcome's text.
fn check(namespace: Value, change: impl FnOnce(&mut Value), expected: &str) {
    let mut pod = web();
    change(&mut pod);
    let context = InjectionContext {
        namespace: &namespace,
        is_file: false,
        vip_range: None,
        resource_policy: None,
    };
    let outcome = match injector(|_| ()).inject(&pod, context) {
        InjectOutcome::Injected { warnings, .. } => format!("injected {}", warnings.join("; ")),
        InjectOutcome::Skipped(skip) => format!("skipped: {skip}"),
        InjectOutcome::Rejected(problems) => {
            let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
            format!("refused: {}", texts.join("; "))
        }
    };
    assert!(
        outcome.contains(expected),
        "`{expected}` is not in `{outcome}`"
    );
}

#[test]
fn pod_opt_in_takes_precedence_over_the_namespace() {
    let enabled = json!({"annotations": {"maille.dev/inject": "enabled"}});
    let disabled = json!({"labels": {"maille.dev/inject": "disabled"}});
    let with_label = |input: &'static str| {
        move |pod: &mut Value| pod["metadata"]["labels"]["maille.dev/inject"] = json!(input)
    };
    check(Value::Null, |_| (), "neither the pod nor its namespace");
    check(enabled.clone(), |_| (), "injected");
    check(disabled.clone(), |_| (), "is disabled");
    check(disabled, with_label("enabled"), "injected");
    check(enabled.clone(), with_label("disabled"), "is disabled");
    check(
        enabled,
        with_label("yes"),
        "refused: maille.dev/inject of the pod: `yes` is not valid",
    );
}

#[tokio::test]
async fn stale_namespace_cache_falls_back_to_a_fresh_lookup() {
    let labelled = json!({"labels": {"maille.dev/inject": "enabled"}});
    let (injector, pod) = (injector(|_| ()), web());
    let policy = controller_k8s::ResourcePolicy::default();
    for stale in [
        json!({}),
        json!({"labels": {"maille.dev/inject": "disabled"}}),
    ] {
        let fresh = std::future::ready(Ok(labelled.clone()));
        let outcome =
            server::inject_with_fallback(&injector, &pod, None, &policy, Ok(stale), fresh).await;
        assert!(
            matches!(outcome, Ok(InjectOutcome::Injected { .. })),
            "{outcome:?}"
        );
    }
    // No lookup is needed if the cached namespace opts in.
    let unreachable = std::future::ready(Err("away".to_owned()));
    let outcome =
        server::inject_with_fallback(&injector, &pod, None, &policy, Ok(labelled), unreachable)
            .await;
    assert!(
        matches!(outcome, Ok(InjectOutcome::Injected { .. })),
        "{outcome:?}"
    );
}

#[test]
fn ineligible_pod_is_skipped_with_a_reason() {
    let enabled = || json!({"annotations": {"maille.dev/inject": "enabled"}});
    let spec =
        |field: &'static str, value: Value| move |pod: &mut Value| pod["spec"][field] = value;
    check(
        enabled(),
        spec("hostNetwork", json!(true)),
        "all of the node's traffic",
    );
    check(enabled(), spec("os", json!({"name": "windows"})), "Windows");
    let fargate = json!("fargate-scheduler");
    check(enabled(), spec("schedulerName", fargate), "Fargate");
    check(
        enabled(),
        spec("serviceAccountName", json!("")),
        "no service account",
    );
    let istio = json!([{"name": "istio-proxy"}]);
    check(
        enabled(),
        spec("initContainers", istio),
        "a sidecar from Istio",
    );
    let mirror = |pod: &mut Value| {
        pod["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "a"});
    };
    check(enabled(), mirror, "a static pod");
}

#[test]
fn conflicting_pod_is_rejected_with_every_reason() {
    let enabled = json!({"annotations": {"maille.dev/inject": "enabled", "config.maille.dev/proxy-uid": "0"}});
    let change = |pod: &mut Value| {
        pod["spec"]["volumes"] = json!([{"name": "maille-data"}]);
        pod["spec"]["containers"][0]["ports"][0]["containerPort"] = json!(4743);
        pod["spec"]["securityContext"] = json!({"runAsUser": 2740});
        pod["metadata"]["annotations"] = json!({"config.maille.dev/skip-ports": "1"});
    };
    for expected in [
        "config.maille.dev/proxy-uid of the namespace: `0` is not an ID",
        "config.maille.dev/skip-ports of the pod: unknown setting; valid settings: proxy-image",
        "volume maille-data of the pod: this name is reserved for the sidecar",
        "container app of the pod: port 4743 is reserved for the sidecar",
        "runs as user 2740",
    ] {
        check(enabled.clone(), change, expected);
    }
}

#[test]
fn malformed_pod_is_rejected_with_the_field_path() {
    let enabled = || json!({"annotations": {"maille.dev/inject": "enabled"}});
    check(
        enabled(),
        |pod| pod["metadata"] = json!("web"),
        "refused: metadata of the pod: must be a map",
    );
    check(
        enabled(),
        |pod| pod["metadata"]["annotations"] = json!([]),
        "refused: metadata.annotations of the pod: must be a map",
    );
    // The API server passes a pod without containers this way, before it rejects it.
    check(
        enabled(),
        |pod| pod["spec"]["containers"] = Value::Null,
        "refused: spec.containers of the pod: must be a list",
    );
    // The undo annotation is user-controlled.
    let (mut tampered, _) = injected(&injector(|_| ()), &web());
    tampered["metadata"]["annotations"]["maille.dev/original"] =
        json!(r#"{"empty": {"spec.volumes": "none"}}"#);
    tampered["spec"]["containers"][0]["livenessProbe"] = json!({"tcpSocket": {"port": 8080}});
    check(
        enabled(),
        |pod| *pod = tampered,
        "refused: spec.volumes of the pod: must be a list",
    );
}

#[test]
fn pod_security_level_that_denies_net_admin_causes_a_warning() {
    let labels =
        json!({"maille.dev/inject": "enabled", "pod-security.kubernetes.io/enforce": "restricted"});
    check(
        json!({"labels": labels}),
        |_| (),
        "pod-security.kubernetes.io/enforce=privileged",
    );
}

/// The Kubernetes suite checks that the Pod Security level `restricted` admits such a pod.
#[test]
fn with_cni_pod_gets_a_redirection_annotation_and_a_verifier() {
    let mut pod = web();
    pod["metadata"]["annotations"] = json!({"config.maille.dev/skip-inbound-ports": "22, 80-90"});
    let injector = injector(|config| config.cni = true);
    let labels =
        json!({"maille.dev/inject": "enabled", "pod-security.kubernetes.io/enforce": "restricted"});
    let context = InjectionContext {
        namespace: &json!({"labels": labels}),
        is_file: false,
        vip_range: None,
        resource_policy: None,
    };
    let InjectOutcome::Injected {
        pod: output,
        warnings,
        ..
    } = injector.inject(&pod, context)
    else {
        panic!("the pod is not injected");
    };
    assert!(warnings.is_empty(), "{warnings:?}");
    assert_eq!(
        output["metadata"]["annotations"]["maille.dev/redirection"],
        "--mode=pod --proxy-uid=2740 --skip-inbound-ports=22,80-90"
    );
    let inits = output["spec"]["initContainers"].as_array().unwrap();
    assert_eq!(inits.len(), 2);
    assert_eq!(inits[0]["name"], "maille-init");
    assert_eq!(inits[1]["name"], "maille-proxy");
    let configuration = inits[1]["args"][2].as_str().unwrap();
    assert!(
        configuration.contains("redirection: \"required\"\n"),
        "{configuration}"
    );
    assert_eq!(uninject(&output).unwrap().0, pod);
}

/// A node's rules do not apply to a pod that has its own kernel.
#[test]
fn pod_can_opt_out_of_cni_redirection() {
    let mut pod = web();
    pod["metadata"]["annotations"] = json!({"config.maille.dev/node-redirection": "disabled"});
    let without_cni = injected(&injector(|_| ()), &pod);
    assert_eq!(
        injected(&injector(|config| config.cni = true), &pod),
        without_cni
    );
    assert_eq!(
        without_cni.0["spec"]["initContainers"][1]["name"],
        "maille-init"
    );
    // Without the CNI plugin, enabling it has no effect.
    pod["metadata"]["annotations"] = json!({"config.maille.dev/node-redirection": "enabled"});
    let (output, _) = injected(&injector(|_| ()), &pod);
    assert_eq!(
        output["spec"]["initContainers"],
        without_cni.0["spec"]["initContainers"]
    );
}

/// Needed on nodes whose kernel cannot redirect IPv6. The verifier and the sidecar must agree.
#[test]
fn ipv6_redirection_can_be_disabled() {
    let mut pod = web();
    pod["metadata"]["annotations"] = json!({"config.maille.dev/ipv6": "off"});
    for cni in [false, true] {
        let (output, _) = injected(&injector(|config| config.cni = cni), &pod);
        let inits = output["spec"]["initContainers"].as_array().unwrap();
        let arguments = |name: &str| {
            let container = inits.iter().find(|item| item["name"] == name).unwrap();
            container["args"].as_array().unwrap().clone()
        };
        let init = arguments("maille-init");
        assert!(init.contains(&json!("--ipv6=off")), "{init:?}");
        let proxy = arguments("maille-proxy");
        let configuration = proxy[2].as_str().unwrap();
        let expected = "virtualRanges: [\"240.0.0.0/4\"]\n";
        assert!(configuration.contains(expected), "{configuration}");
    }
}

/// A failing init container blocks the pod, but a sidecar that has run once does not.
#[test]
fn cni_verifier_runs_before_all_other_containers() {
    let injector = injector(|config| config.cni = true);
    let check = |annotations: Value, restart: &str, expected: &[&str]| {
        let mut pod = web();
        pod["metadata"]["annotations"] = annotations;
        pod["spec"]["restartPolicy"] = json!(restart);
        pod["spec"]["initContainers"] = json!([{"name": "migrate"}]);
        let (output, warnings) = injected(&injector, &pod);
        assert_eq!(uninject(&output).unwrap().0, pod);
        let inits = output["spec"]["initContainers"].as_array().unwrap();
        let names = inits.iter().map(|item| item["name"].as_str().unwrap());
        assert_eq!(names.collect::<Vec<_>>(), expected);
        (inits[0].clone(), warnings)
    };
    let before = ["maille-init", "maille-proxy", "migrate"];
    for restart in ["Always", "OnFailure", "Never"] {
        check(json!({}), restart, &before);
    }
    let classic = json!({"config.maille.dev/native-sidecar": "disabled"});
    let (_, warnings) = check(classic, "Always", &["maille-init", "migrate"]);
    assert!(
        warnings[0].contains("cannot open TCP connections"),
        "{warnings:?}"
    );
    let no_await = json!({"config.maille.dev/proxy-await": "disabled", "config.maille.dev/proxy-uid": "65534"});
    let (init, _) = check(no_await, "Always", &before);
    assert_snapshot!(serde_saphyr::to_string(&init).unwrap());
}

#[test]
fn linkerd_annotations_apply_only_in_compatibility_mode() {
    let mut pod = web();
    pod["metadata"]["annotations"] = json!({
        "linkerd.io/inject": "ingress",
        "config.linkerd.io/skip-outbound-ports": "3306",
        "config.linkerd.io/proxy-image": "linkerd/proxy",
        "config.linkerd.io/opaque-ports": "25",
        "config.alpha.linkerd.io/close-wait-timeout": "1s",
        "balancer.linkerd.io/failure-accrual": "consecutive",
        "resource.opentelemetry.io/service.name": "web",
        "prometheus.io/scrape": "true",
    });
    let context = InjectionContext {
        namespace: &Value::Null,
        is_file: false,
        vip_range: None,
        resource_policy: None,
    };
    assert_eq!(
        injector(|_| ()).inject(&pod, context),
        InjectOutcome::Skipped(SkipReason::NotRequested)
    );
    let (output, warnings) = injected(&injector(|config| config.linkerd_compat = true), &pod);
    let arguments = &output["spec"]["initContainers"][1]["args"];
    assert_eq!(
        *arguments,
        json!([
            "--mode=pod",
            "--proxy-uid=2740",
            "--skip-outbound-ports=3306",
            "--await-proxy"
        ])
    );
    assert_eq!(
        output["spec"]["initContainers"][0]["image"],
        "maille-proxy:1"
    );
    // One warning per Linkerd annotation without an equivalent, and none for unrelated ones.
    let reasons = [
        "keep-alive",
        "`TrafficPolicy`",
        "appProtocol: tcp",
        "use `config.maille.dev/proxy-image`",
        "named after the workload",
        "no ingress mode",
    ];
    let is_warned = |reason: &&str| warnings.iter().any(|item| item.contains(*reason));
    assert!(reasons.iter().all(is_warned), "{warnings:?}");
    assert_eq!(warnings.len(), reasons.len(), "{warnings:?}");
}

#[test]
fn settings_of_other_meshes_cause_warnings_without_compatibility_mode() {
    let injector = injector(|_| ());
    let policy = "config.linkerd.io/default-inbound-policy";
    let mut pod = web();
    pod["metadata"]["annotations"] = json!({policy: "deny", "sidecar.istio.io/inject": "false"});
    let (_, warnings) = injected(&injector, &pod);
    assert!(warnings[0].contains("security policy"), "{warnings:?}");
    assert!(warnings[1].contains("to opt out"), "{warnings:?}");

    let ambient = json!({"labels": {"istio.io/dataplane-mode": "ambient"}});
    let namespace = json!({"metadata": ambient});
    let result = super::server::validation::validate_namespace(&injector, &Value::Null, &namespace);
    assert!(result.errors.is_empty() && result.warnings[0].contains("ztunnel"));
    // A pod's own value replaces its namespace's.
    let own = json!({"labels": {"istio.io/dataplane-mode": "none"}});
    assert_eq!(injector.other_mesh_warnings(&own, &ambient), [""; 0]);
}

#[test]
fn probes_added_after_injection_are_rewritten() {
    let injector = injector(|_| ());
    let (mut output, _) = injected(&injector, &web());
    assert_eq!(
        inject(&injector, &output),
        InjectOutcome::Skipped(SkipReason::Injected)
    );
    let late = json!({"name": "vault", "livenessProbe": {"tcpSocket": {"port": 8200}}});
    output["spec"]["containers"]
        .as_array_mut()
        .unwrap()
        .push(late.clone());
    let (again, _) = injected(&injector, &output);
    let mut both = web();
    both["spec"]["containers"]
        .as_array_mut()
        .unwrap()
        .push(late);
    assert_eq!(again, injected(&injector, &both).0);
}

/// `kubectl debug --copy-to` drops labels, annotations, probes and optionally init containers, but
/// keeps volumes.
#[test]
fn debug_copy_is_injected_again() {
    let injector = injector(|_| ());
    let mut pod = web();
    pod["spec"]["containers"] = json!([{"name": "app", "image": "web:7"}]);
    let (output, _) = injected(&injector, &pod);
    let mut copy = output.clone();
    copy["metadata"] = json!({"name": "web-debug"});
    let mut bare = copy.clone();
    bare["spec"]["initContainers"] = Value::Null;
    for copy in [copy, bare] {
        let (again, _) = injected(&injector, &copy);
        assert_eq!(again["spec"], output["spec"]);
        let annotations = &again["metadata"]["annotations"];
        assert_eq!(annotations["maille.dev/injected"], "native");
    }
}

#[test]
fn forged_undo_annotation_does_not_cause_a_panic() {
    // Any caller of the webhook can forge it. In a JSON pointer `a~1b` means `a/b`, but here it is
    // a literal field name.
    let undo_record = json!({"probes": {"app": {"a~1b": {}}}});
    let handler = json!({"httpGet": {"port": 4791}});
    let mut pod = web();
    pod["metadata"]["annotations"] =
        json!({"maille.dev/injected": "native", "maille.dev/original": undo_record.to_string()});
    let containers = pod["spec"]["containers"].as_array_mut().unwrap();
    containers[0]["a/b"] = handler.clone();
    containers.push(json!({"name": "maille-proxy"}));
    let (output, _) = injected(&injector(|_| ()), &pod);
    assert_eq!(output["spec"]["containers"][0]["a/b"], handler);
}

#[test]
fn manifests_round_trip_through_inject_and_uninject() {
    let text = "# Kept as it is.\nkind: Service\nmetadata: {name: web}\n---\nkind: Deployment\nmetadata: {name: web}\nspec:\n  template:\n    spec:\n      containers:\n      - name: app\n        env: [{name: A, value: \"yes\"}, {name: B, value: \"0644\"}]\n      volumes: [{name: c, configMap: {name: c, defaultMode: 0644}}]\n---\nkind: Pod\nmetadata: {name: node, annotations: {maille.dev/inject: disabled}}\nspec: {containers: [{name: a}]}\n";
    let (output, reports) = inject_file(text, &injector(|_| ())).unwrap();
    let reports: Vec<String> = reports.iter().map(ToString::to_string).collect();
    assert_eq!(
        reports,
        [
            "deployment web: injected",
            "pod node: skipped: maille.dev/inject is disabled"
        ]
    );
    assert!(
        output.starts_with("# Kept as it is.\nkind: Service\n"),
        "{output}"
    );
    assert!(
        output.contains("defaultMode: 420") && output.contains("maille-proxy"),
        "{output}"
    );
    let (restored, _) = uninject_file(&output).unwrap();
    let read = |text: &str| -> Vec<Value> {
        let options = serde_saphyr::options! { legacy_octal_numbers: true };
        serde_saphyr::from_multiple_with_options(text, options).unwrap()
    };
    assert_eq!(read(&restored), read(text), "{restored}");
    let (again, _) = inject_file(&output, &injector(|_| ())).unwrap();
    assert_eq!(again, output);
}

#[test]
fn manual_injection_follows_merge_keys_and_any_separator() {
    let text = "--- # first\nkind: Rollout\nmetadata: &m {name: a, annotations: {team: shop}}\nspec:\n  template:\n    metadata: {<<: *m}\n    spec: {containers: [{name: a}]}\n...\n--- {kind: Pod, metadata: {name: b}, spec: {containers: [{name: b}]}}\n---\nkind: Service\n";
    let (output, reports) = inject_file(text, &injector(|_| ())).unwrap();
    let reports: Vec<String> = reports.iter().map(ToString::to_string).collect();
    assert_eq!(reports, ["rollout a: injected", "pod b: injected"]);
    let documents: Vec<Value> = serde_saphyr::from_str_multiple(&output).unwrap();
    let annotations = &documents[0]["spec"]["template"]["metadata"]["annotations"];
    assert_eq!(annotations["team"], "shop", "{output}");
    assert_eq!(
        documents[0]["metadata"]["annotations"],
        json!({"team": "shop"})
    );
    assert!(
        documents[1].to_string().contains("maille-proxy"),
        "{output}"
    );
    assert_eq!(documents[2], json!({"kind": "Service"}));
}

#[test]
fn namespace_update_is_denied_only_for_new_errors() {
    let namespace = |label: &str, annotation: &str| {
        let metadata =
            json!({"labels": {"maille.dev/inject": label}, "annotations": {annotation: "64Mi"}});
        json!({"kind": "Namespace", "metadata": metadata})
    };
    let check = |before: &Value, after: &Value, errors: &[&str], warnings: &[&str]| {
        let validation = server::validation::validate_namespace(&injector(|_| ()), before, after);
        let all_start_with = |texts: &[String], prefixes: &[&str]| {
            let mut pairs = texts.iter().zip(prefixes);
            texts.len() == prefixes.len() && pairs.all(|(text, start)| text.starts_with(start))
        };
        assert!(
            all_start_with(&validation.errors, errors)
                && all_start_with(&validation.warnings, warnings),
            "{validation:?}"
        );
    };
    let good = namespace("enabled", "config.maille.dev/proxy-memory-limit");
    check(&Value::Null, &good, &[], &[]);
    let typo = namespace("enabled", "config.maille.dev/proxy-memory-limt");
    let setting = "config.maille.dev/proxy-memory-limt of the namespace: unknown setting";
    check(&good, &typo, &[setting], &[]);
    check(&typo, &typo, &[], &[setting]);
    let label = namespace("true", "example.com/size");
    let label_error =
        "maille.dev/inject of the namespace: `true` is not valid; use `enabled` or `disabled`";
    check(&Value::Null, &label, &[label_error], &[]);
}

#[test]
fn file_with_an_invalid_setting_yields_only_the_error() {
    let text = "kind: Pod\nmetadata: {name: a, annotations: {config.maille.dev/egress: never}}\nspec: {containers: [{name: a}]}\n";
    let rejected = inject_file(text, &injector(|_| ()))
        .unwrap_err()
        .to_string();
    assert_eq!(
        rejected,
        "pod a: config.maille.dev/egress of the pod: `never` is not valid; use one of allow, deny"
    );
    let rejected = inject_file("a: 1\n---\na: [", &injector(|_| ()))
        .unwrap_err()
        .to_string();
    assert!(
        rejected.contains("document 2 is not valid YAML or JSON"),
        "{rejected}"
    );
}

proptest! {
    #[test]
    fn injection_is_idempotent_and_reversible_for_any_pod(pod in arbitrary::pod(), native in any::<bool>(), cni in any::<bool>()) {
        let injector = injector(|config| (config.native_sidecars, config.cni) = (native, cni));
        let (output, _) = injected(&injector, &pod);
        prop_assert_eq!(inject(&injector, &output), InjectOutcome::Skipped(SkipReason::Injected));
        let (restored, patch) = uninject(&output).unwrap();
        prop_assert_eq!(&restored, &pod);
        let mut patched = output;
        json_patch::patch(&mut patched, &patch).unwrap();
        prop_assert_eq!(patched, pod);
    }
}

#[test]
fn the_workload_api_reaches_every_application_container_and_can_be_removed() {
    let own = json!([{"name": "SPIFFE_ENDPOINT_SOCKET", "value": "unix:///spire/agent.sock"}]);
    let mut pod = web();
    pod["spec"]["initContainers"] = json!([{"name": "migrate", "image": "web:7", "env": own}]);
    pod["metadata"]["annotations"] = json!({
        "config.maille.dev/workload-api": "enabled",
        "config.maille.dev/workload-api-lifetime": "10m",
        "config.maille.dev/workload-api-external-chain": "enabled",
    });
    let (output, _) = injected(&injector(|_| ()), &pod);
    let (app, inits) = (
        &output["spec"]["containers"][0],
        &output["spec"]["initContainers"],
    );
    let named = |name: &str| {
        inits
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it["name"] == name)
            .unwrap()
    };
    let socket = "/var/run/maille/spiffe/workload.sock";
    assert_eq!(app["env"][0]["value"], format!("unix://{socket}"));
    assert_eq!(named("migrate")["env"], own);
    for container in [app, named("migrate")] {
        assert_eq!(
            container["volumeMounts"],
            json!([workload_api::mount(true)])
        );
    }
    let configuration = named("maille-proxy")["args"][2].as_str().unwrap();
    assert!(
        [socket, "600s", "externalChain"]
            .iter()
            .all(|it| configuration.contains(it)),
        "{configuration}"
    );
    assert_eq!(uninject::uninject(&output).unwrap().0, pod);
}
