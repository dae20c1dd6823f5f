//! Pods as data: what they become, why they stay as they are, and that nothing is lost on the way.
#![allow(clippy::unwrap_used)]

mod native_settings;
mod reinvocation;
mod resources;
mod arbitrary;
mod updates;

use std::collections::BTreeMap;

use insta::assert_snapshot;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::config::{Injection, PullPolicy};
use crate::model::kinds::mesh_settings::VipRange;

fn injection() -> Injection {
    Injection {
        proxy_image: "maille-proxy:1".to_owned(),
        init_image: "maille-init:1".to_owned(),
        envoy_image: None,
        image_pull_policy: PullPolicy::IfNotPresent,
        controllers: vec!["maille.maille-system.svc.cluster.local:4700".to_owned()],
        resolvers: Vec::new(),
        native_sidecars: true,
        cni: false,
        linkerd_compat: false,
        defaults: BTreeMap::new(),
    }
}

fn injector(change: impl FnOnce(&mut Injection)) -> Injector {
    let mut injection = injection();
    change(&mut injection);
    Injector::new(&injection, "test.mesh").unwrap()
}

/// In a namespace that asks for sidecars.
fn inject(injector: &Injector, pod: &Value) -> Outcome {
    let namespace = json!({"labels": {"maille.dev/inject": "enabled"}});
    let around = Surroundings {
        namespace: &namespace,
        is_file: false,
        vip_range: None,
        resource_policy: None,
    };
    injector.inject(pod, around)
}

fn injected(injector: &Injector, pod: &Value) -> (Value, Vec<String>) {
    match inject(injector, pod) {
        Outcome::Injected {
            pod: done,
            patch,
            warnings,
        } => {
            let mut patched = pod.clone();
            json_patch::patch(&mut patched, &patch).unwrap();
            assert_eq!(patched, done, "the patch says something else");
            (done, warnings)
        }
        other => panic!("{other:?}"),
    }
}

/// As the API server has it after its own plugins and defaults.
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
fn a_pod_gets_a_native_sidecar_that_knows_its_probes_and_ports() {
    let (pod, warnings) = injected(&injector(|_| ()), &web());
    assert!(warnings.is_empty());
    assert_snapshot!(serde_saphyr::to_string(&pod).unwrap());
}

#[test]
fn the_application_starts_when_the_sidecar_is_ready_unless_it_is_not_to_wait() {
    let check = |annotations: Value, waits: bool| {
        let mut pod = web();
        pod["metadata"]["annotations"] = annotations;
        pod["spec"]["initContainers"] = json!([{"name": "migrate"}]);
        let (done, _) = injected(&injector(|_| ()), &pod);
        let inits = done["spec"]["initContainers"].as_array().unwrap();
        let names = inits.iter().map(|one| one["name"].as_str().unwrap());
        let expected = ["maille-proxy", "maille-init", "migrate"];
        assert_eq!(names.collect::<Vec<_>>(), expected);
        let arguments = inits[1]["args"].as_array().unwrap();
        assert_eq!(arguments.contains(&json!("--await-proxy")), waits);
        assert_eq!(inits[0]["lifecycle"], Value::Null);
        assert_eq!(uninject(&done).unwrap().0, pod);
    };
    check(json!({}), true);
    let at_once = json!({"config.maille.dev/proxy-await": "disabled"});
    check(at_once, false);
}

#[test]
fn a_classic_sidecar_stands_first_and_redirection_begins_last() {
    let mut pod = web();
    pod["spec"]["initContainers"] = json!([{"name": "migrate"}]);
    pod["metadata"]["annotations"] = json!({
        "config.maille.dev/native-sidecar": "disabled",
        "config.maille.dev/proxy-wait-before-exit-seconds": "3",
    });
    let (done, _) = injected(&injector(|_| ()), &pod);
    let names = |list: &str| -> Vec<String> {
        let items = done["spec"][list].as_array().unwrap().iter();
        items
            .map(|one| one["name"].as_str().unwrap().to_owned())
            .collect()
    };
    assert_eq!(names("initContainers"), ["migrate", "maille-init"]);
    assert_eq!(names("containers"), ["maille-proxy", "app"]);
    // The sidecar starts after it.
    let redirection = json!(["--mode=pod", "--proxy-uid=2740"]);
    assert_eq!(done["spec"]["initContainers"][1]["args"], redirection);
    let hook = &done["spec"]["containers"][0]["lifecycle"]["postStart"];
    let command = json!(["/usr/bin/maille-proxy", "await"]);
    assert_eq!(hook["exec"]["command"], command);
    let annotations = &done["metadata"]["annotations"];
    assert_eq!(
        annotations["kubectl.kubernetes.io/default-container"],
        "app"
    );
    let pause = &done["spec"]["containers"][0]["lifecycle"]["preStop"];
    assert_eq!(*pause, json!({"sleep": {"seconds": 3}}));
    let configuration = done["spec"]["containers"][0]["args"][2].as_str().unwrap();
    assert!(
        configuration.contains(r#"drainDelay: "5s""#),
        "{configuration}"
    );
    assert_eq!(uninject(&done).unwrap().0, pod);
}

#[test]
fn an_application_is_told_to_stop_after_its_callers_unless_it_waits_by_itself() {
    let check = |spec: Value, lifecycles: Value, grace: Value| {
        let mut pod = web();
        for (field, value) in spec.as_object().unwrap() {
            pod["spec"][field] = value.clone();
        }
        let (done, _) = injected(&injector(|_| ()), &pod);
        let containers = done["spec"]["containers"].as_array().unwrap().iter();
        let found: Vec<&Value> = containers.map(|one| &one["lifecycle"]).collect();
        assert_eq!(json!(found), lifecycles, "{spec}");
        let now = &done["spec"]["terminationGracePeriodSeconds"];
        assert_eq!(*now, grace, "{spec}");
        assert_eq!(uninject(&done).unwrap().0, pod);
        let mut changed = done;
        changed["spec"]["terminationGracePeriodSeconds"] = json!(50);
        let back = uninject(&changed).unwrap().0;
        assert_eq!(back["spec"]["terminationGracePeriodSeconds"], 50, "{spec}");
    };
    let own = json!({"preStop": {"exec": {"command": ["sleep", "9"]}}});
    let started = json!({"postStart": {"exec": {"command": ["true"]}}});
    let pause = json!({"sleep": {"seconds": 6}});
    let containers = json!([
        {"name": "plain"}, {"name": "own", "lifecycle": own}, {"name": "started", "lifecycle": started}, {"name": "empty", "lifecycle": {}},
    ]);
    let both = json!({"postStart": started["postStart"], "preStop": pause});
    let paused = json!([{"preStop": pause}, own, both, {"preStop": pause}]);
    // The time that it had before is still its own, however short it is.
    for (said, longer) in [(json!(2), 8), (json!(60), 66), (Value::Null, 36)] {
        let spec = json!({"containers": containers, "terminationGracePeriodSeconds": said});
        check(spec, paused.clone(), json!(longer));
    }
    check(json!({"containers": containers}), paused, json!(36));
    check(
        json!({"containers": containers, "terminationGracePeriodSeconds": 0}),
        json!([null, own, started, {}]),
        json!(0),
    );
    let alone = json!({"name": "own", "lifecycle": own});
    check(json!({"containers": [alone]}), json!([own]), Value::Null);
}

#[test]
fn a_classic_sidecar_is_told_to_end_when_its_application_is() {
    let check = |own: Value, pause: Value| {
        let mut pod = web();
        pod["metadata"]["annotations"] = json!({"config.maille.dev/native-sidecar": "disabled"});
        pod["spec"]["containers"][0]["lifecycle"] = own;
        let (done, _) = injected(&injector(|_| ()), &pod);
        let sidecar = &done["spec"]["containers"][0];
        assert_eq!(sidecar["name"], "maille-proxy");
        assert_eq!(sidecar["lifecycle"]["preStop"], pause);
        assert_eq!(uninject(&done).unwrap().0, pod);
    };
    check(json!({}), json!({"sleep": {"seconds": 6}}));
    // Nobody knows how long a pause of its own is.
    let own = json!({"preStop": {"exec": {"command": ["sleep", "9"]}}});
    check(own, Value::Null);
}

#[test]
fn a_pod_has_longer_to_end_where_its_sidecar_waits() {
    let check = |seconds: &str, said: Value, own: Value, paused: Value, grace: Value| {
        let mut pod = web();
        pod["metadata"]["annotations"] = json!({
            "config.maille.dev/native-sidecar": "disabled",
            "config.maille.dev/proxy-wait-before-exit-seconds": seconds,
        });
        pod["spec"]["terminationGracePeriodSeconds"] = said;
        pod["spec"]["containers"][0]["lifecycle"] = own;
        let (done, _) = injected(&injector(|_| ()), &pod);
        let containers = &done["spec"]["containers"];
        assert_eq!(containers[0]["name"], "maille-proxy");
        assert_eq!(containers[0]["lifecycle"]["preStop"], paused);
        assert_eq!(done["spec"]["terminationGracePeriodSeconds"], grace);
        assert_eq!(uninject(&done).unwrap().0, pod);
    };
    let sleep = |seconds: u32| json!({"sleep": {"seconds": seconds}});
    let own = json!({"preStop": {"exec": {"command": ["sleep", "9"]}}});
    check("40", Value::Null, own.clone(), sleep(40), json!(70));
    check("40", json!(10), json!({}), sleep(40), json!(50));
    // The application's own pause is the longer one.
    check("3", json!(10), json!({}), sleep(3), json!(16));
    check("40", json!(0), own, Value::Null, json!(0));
}

#[test]
fn a_sidecar_requests_what_it_needs_unless_something_is_said() {
    let check = |annotations: Value, whole: Value, expected: Value| {
        let mut pod = web();
        pod["metadata"]["annotations"] = annotations;
        pod["spec"]["resources"] = whole;
        let with_envoy = |all: &mut Injection| all.envoy_image = Some("envoy:1".to_owned());
        let (done, _) = injected(&injector(with_envoy), &pod);
        let all = done["spec"]["initContainers"].as_array().unwrap().iter();
        let all: Vec<&Value> = all.map(|one| &one["resources"]).collect();
        assert_eq!(json!(all), expected);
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
    let said = json!({"config.maille.dev/proxy-cpu-limit": "1", "config.maille.dev/proxy-memory-request": "1Gi"});
    let said_so = json!({"limits": {"cpu": "1"}, "requests": {"memory": "1Gi"}});
    check(said, Value::Null, json!([said_so, said_so]));
    let whole = json!({"requests": {"cpu": "1"}});
    check(json!({}), whole, json!([null, null]));
}

#[test]
fn a_limit_that_suits_a_native_sidecar_does_not_end_an_envoy() {
    let check = |limit: &str, of_envoy: &str| {
        let mut pod = web();
        pod["metadata"]["annotations"] = json!({
            "maille.dev/sidecar": "envoy",
            "config.maille.dev/proxy-memory-limit": limit,
        });
        let with_envoy = |all: &mut Injection| all.envoy_image = Some("envoy:1".to_owned());
        let (done, _) = injected(&injector(with_envoy), &pod);
        let all = done["spec"]["initContainers"].as_array().unwrap().iter();
        let limits: Vec<&Value> = all
            .map(|one| &one["resources"]["limits"]["memory"])
            .collect();
        assert_eq!(json!(limits), json!([limit, limit, of_envoy]));
    };
    check("32Mi", "96Mi");
    check("6e7", "96Mi");
    check("1Gi", "1Gi");
}

#[test]
fn a_pod_that_asks_other_name_servers_is_told_who_knows_the_controllers() {
    let check = |policy: &str, resolvers: &[&str], told: &str, warned: &str| {
        let mut pod = web();
        pod["spec"]["dnsPolicy"] = json!(policy);
        let resolvers = resolvers.iter().map(|one| one.parse().unwrap()).collect();
        let (done, warnings) = injected(&injector(|all| all.resolvers = resolvers), &pod);
        let configuration = &done["spec"]["initContainers"][0]["args"][2];
        let mut lines = configuration.as_str().unwrap().lines();
        let line = lines.find(|line| line.starts_with("controllerResolvers"));
        assert_eq!(line.unwrap_or_default(), told, "{policy}");
        assert_eq!(warnings.is_empty(), warned.is_empty(), "{warnings:?}");
        assert!(warnings.concat().contains(warned), "{warnings:?}");
    };
    let told = r#"controllerResolvers: ["10.96.0.10","fd00::a"]"#;
    check("Default", &["10.96.0.10", "fd00::a"], told, "");
    check("None", &["10.96.0.10", "fd00::a"], told, "");
    check("ClusterFirst", &["10.96.0.10"], "", "");
    check("ClusterFirst", &[], "", "");
    check("Default", &[], "", "`injection.resolvers`");
}

#[test]
fn a_pod_is_told_which_addresses_are_virtual_where_somebody_has_chosen_them() {
    let namespace = json!({"labels": {"maille.dev/inject": "enabled"}});
    let range = VipRange {
        v4: Some("10.9.0.0/16".parse().unwrap()),
        v6: None,
    };
    let around = Surroundings {
        namespace: &namespace,
        is_file: false,
        vip_range: Some(&range),
        resource_policy: None,
    };
    let outcome = injector(|_| ()).inject(&web(), around);
    let Outcome::Injected { pod, .. } = outcome else {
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
fn the_control_plane_is_told_of_a_pods_access_log_wherever_it_was_asked_for() {
    let mut pod = web();
    pod["metadata"]["annotations"] = json!({"config.maille.dev/access-log": "json"});
    let (done, _) = injected(&injector(|_| ()), &pod);
    assert_eq!(
        done["metadata"]["annotations"]["maille.dev/access-log"],
        "json"
    );
    assert_eq!(uninject(&done).unwrap().0, pod);
    let namespace = json!({"annotations": {"maille.dev/inject": "enabled", "config.maille.dev/access-log": "loud"}});
    check(
        namespace,
        |_| (),
        "refused: config.maille.dev/access-log of the namespace",
    );
}

#[test]
fn a_pod_that_is_to_end_has_a_native_sidecar_whatever_is_said() {
    let mut pod = web();
    pod["spec"]["restartPolicy"] = json!("Never");
    pod["metadata"]["annotations"] = json!({"config.maille.dev/native-sidecar": "disabled"});
    let (done, warnings) = injected(&injector(|_| ()), &pod);
    assert_eq!(done["spec"]["initContainers"][0]["restartPolicy"], "Always");
    assert!(warnings.is_empty());
    let (done, warnings) = injected(&injector(|all| all.native_sidecars = false), &pod);
    assert_eq!(done["spec"]["containers"][0]["name"], "maille-proxy");
    assert!(
        warnings[0].contains("will not terminate by itself"),
        "{warnings:?}"
    );
}

#[test]
fn an_envoy_stands_beside_its_agent() {
    let mut pod = web();
    pod["metadata"]["annotations"] = json!({"maille.dev/sidecar": "envoy"});
    let refused = inject(&injector(|_| ()), &pod);
    assert!(
        matches!(refused, Outcome::Refused(problems) if problems[0].text.contains("envoyImage"))
    );
    let (done, _) = injected(
        &injector(|all| all.envoy_image = Some("envoy:1".to_owned())),
        &pod,
    );
    assert_eq!(
        done["metadata"]["annotations"]["maille.dev/injected"],
        "envoy"
    );
    assert_eq!(uninject(&done).unwrap().0, pod);
    assert_snapshot!(serde_saphyr::to_string(&done["spec"]["initContainers"]).unwrap());
}

/// `metadata` of the namespace, what changes in the pod, and what is said.
fn check(namespace: Value, change: impl FnOnce(&mut Value), expected: &str) {
    let mut pod = web();
    change(&mut pod);
    let around = Surroundings {
        namespace: &namespace,
        is_file: false,
        vip_range: None,
        resource_policy: None,
    };
    let said = match injector(|_| ()).inject(&pod, around) {
        Outcome::Injected { warnings, .. } => format!("injected {}", warnings.join("; ")),
        Outcome::Skipped(skip) => format!("skipped: {skip}"),
        Outcome::Refused(problems) => {
            let texts: Vec<String> = problems.iter().map(ToString::to_string).collect();
            format!("refused: {}", texts.join("; "))
        }
    };
    assert!(said.contains(expected), "`{expected}` is not in `{said}`");
}

#[test]
fn a_pods_own_word_counts_before_its_namespaces() {
    let enabled = json!({"annotations": {"maille.dev/inject": "enabled"}});
    let disabled = json!({"labels": {"maille.dev/inject": "disabled"}});
    let says = |said: &'static str| {
        move |pod: &mut Value| pod["metadata"]["labels"]["maille.dev/inject"] = json!(said)
    };
    check(Value::Null, |_| (), "neither the pod nor its namespace");
    check(enabled.clone(), |_| (), "injected");
    check(disabled.clone(), |_| (), "is disabled");
    check(disabled, says("enabled"), "injected");
    check(enabled.clone(), says("disabled"), "is disabled");
    check(
        enabled,
        says("yes"),
        "refused: maille.dev/inject of the pod: `yes` is not valid",
    );
}

#[tokio::test]
async fn a_namespace_that_was_marked_a_moment_ago_counts() {
    let marked = json!({"labels": {"maille.dev/inject": "enabled"}});
    let (injector, pod) = (injector(|_| ()), web());
    let policy = crate::k8s::ResourcePolicy::default();
    for stale in [
        json!({}),
        json!({"labels": {"maille.dev/inject": "disabled"}}),
    ] {
        let now = std::future::ready(Ok(marked.clone()));
        let outcome = server::decide(&injector, &pod, None, &policy, Ok(stale), now).await;
        assert!(
            matches!(outcome, Ok(Outcome::Injected { .. })),
            "{outcome:?}"
        );
    }
    // Nobody is asked where that changes nothing.
    let away = std::future::ready(Err("away".to_owned()));
    let outcome = server::decide(&injector, &pod, None, &policy, Ok(marked), away).await;
    assert!(
        matches!(outcome, Ok(Outcome::Injected { .. })),
        "{outcome:?}"
    );
}

#[test]
fn what_cannot_be_in_the_mesh_is_left_alone_with_the_reason() {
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
fn what_has_no_room_for_a_sidecar_is_refused_with_every_reason() {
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
fn what_is_no_pod_is_refused_with_the_place() {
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
    // As the API server has one without containers, before it refuses it.
    check(
        enabled(),
        |pod| pod["spec"]["containers"] = Value::Null,
        "refused: spec.containers of the pod: must be a list",
    );
    // Who writes down what a pod was before may write anything.
    let (mut spoilt, _) = injected(&injector(|_| ()), &web());
    spoilt["metadata"]["annotations"]["maille.dev/original"] =
        json!(r#"{"empty": {"spec.volumes": "none"}}"#);
    spoilt["spec"]["containers"][0]["livenessProbe"] = json!({"tcpSocket": {"port": 8080}});
    check(
        enabled(),
        |pod| *pod = spoilt,
        "refused: spec.volumes of the pod: must be a list",
    );
}

#[test]
fn a_namespace_that_forbids_redirection_is_named_with_the_way_out() {
    let labels =
        json!({"maille.dev/inject": "enabled", "pod-security.kubernetes.io/enforce": "restricted"});
    check(
        json!({"labels": labels}),
        |_| (),
        "pod-security.kubernetes.io/enforce=privileged",
    );
}

/// The pod security level `restricted` takes such a pod: see the Kubernetes tests.
#[test]
fn where_nodes_redirect_a_pod_says_how_and_looks_whether_it_is_done() {
    let mut pod = web();
    pod["metadata"]["annotations"] = json!({"config.maille.dev/skip-inbound-ports": "22, 80-90"});
    let injector = injector(|all| all.cni = true);
    let labels =
        json!({"maille.dev/inject": "enabled", "pod-security.kubernetes.io/enforce": "restricted"});
    let around = Surroundings {
        namespace: &json!({"labels": labels}),
        is_file: false,
        vip_range: None,
        resource_policy: None,
    };
    let Outcome::Injected {
        pod: done,
        warnings,
        ..
    } = injector.inject(&pod, around)
    else {
        panic!("it is not injected");
    };
    assert!(warnings.is_empty(), "{warnings:?}");
    assert_eq!(
        done["metadata"]["annotations"]["maille.dev/redirection"],
        "--mode=pod --proxy-uid=2740 --skip-inbound-ports=22,80-90"
    );
    let inits = done["spec"]["initContainers"].as_array().unwrap();
    assert_eq!(inits.len(), 2);
    assert_eq!(inits[0]["name"], "maille-init");
    assert_eq!(inits[1]["name"], "maille-proxy");
    let configuration = inits[1]["args"][2].as_str().unwrap();
    assert!(
        configuration.contains("redirection: \"required\"\n"),
        "{configuration}"
    );
    assert_eq!(uninject(&done).unwrap().0, pod);
}

/// The rules of a node are not those of a kernel that the pod brings itself.
#[test]
fn where_nodes_redirect_a_pod_may_still_do_so_itself() {
    let mut pod = web();
    pod["metadata"]["annotations"] = json!({"config.maille.dev/node-redirection": "disabled"});
    let elsewhere = injected(&injector(|_| ()), &pod);
    assert_eq!(injected(&injector(|all| all.cni = true), &pod), elsewhere);
    assert_eq!(
        elsewhere.0["spec"]["initContainers"][1]["name"],
        "maille-init"
    );
    // Where no node does, none is asked to.
    pod["metadata"]["annotations"] = json!({"config.maille.dev/node-redirection": "enabled"});
    let (done, _) = injected(&injector(|_| ()), &pod);
    assert_eq!(
        done["spec"]["initContainers"],
        elsewhere.0["spec"]["initContainers"]
    );
}

/// On a node whose kernel cannot redirect IPv6 it would not start otherwise. What looks for redirection and the sidecar have to agree on that.
#[test]
fn a_pod_may_leave_ipv6_alone() {
    let mut pod = web();
    pod["metadata"]["annotations"] = json!({"config.maille.dev/ipv6": "off"});
    for cni in [false, true] {
        let (done, _) = injected(&injector(|all| all.cni = cni), &pod);
        let inits = done["spec"]["initContainers"].as_array().unwrap();
        let arguments = |name: &str| {
            let container = inits.iter().find(|one| one["name"] == name).unwrap();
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

/// The kubelet lets nothing pass an init container that fails, and anything pass a sidecar that has run once.
#[test]
fn nothing_starts_before_an_init_container_has_seen_that_the_node_redirects() {
    let injector = injector(|all| all.cni = true);
    let check = |annotations: Value, restart: &str, expected: &[&str]| {
        let mut pod = web();
        pod["metadata"]["annotations"] = annotations;
        pod["spec"]["restartPolicy"] = json!(restart);
        pod["spec"]["initContainers"] = json!([{"name": "migrate"}]);
        let (done, warnings) = injected(&injector, &pod);
        assert_eq!(uninject(&done).unwrap().0, pod);
        let inits = done["spec"]["initContainers"].as_array().unwrap();
        let names = inits.iter().map(|one| one["name"].as_str().unwrap());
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
    let at_once = json!({"config.maille.dev/proxy-await": "disabled", "config.maille.dev/proxy-uid": "65534"});
    let (init, _) = check(at_once, "Always", &before);
    assert_snapshot!(serde_saphyr::to_string(&init).unwrap());
}

#[test]
fn linkerds_annotations_count_where_they_are_asked_for() {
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
    let around = Surroundings {
        namespace: &Value::Null,
        is_file: false,
        vip_range: None,
        resource_policy: None,
    };
    assert_eq!(
        injector(|_| ()).inject(&pod, around),
        Outcome::Skipped(Skip::NotAsked)
    );
    let (done, warnings) = injected(&injector(|all| all.linkerd_compat = true), &pod);
    let arguments = &done["spec"]["initContainers"][1]["args"];
    assert_eq!(
        *arguments,
        json!([
            "--mode=pod",
            "--proxy-uid=2740",
            "--skip-outbound-ports=3306",
            "--await-proxy"
        ])
    );
    assert_eq!(done["spec"]["initContainers"][0]["image"], "maille-proxy:1");
    // One for each that has no counterpart, and none for what is not Linkerd's.
    let reasons = [
        "keep-alive",
        "`TrafficPolicy`",
        "appProtocol: tcp",
        "use `config.maille.dev/proxy-image`",
        "do not emit traces",
    ];
    let is_said = |reason: &&str| warnings.iter().any(|one| one.contains(*reason));
    assert!(reasons.iter().all(is_said), "{warnings:?}");
    assert_eq!(warnings.len(), reasons.len(), "{warnings:?}");
}

#[test]
fn what_comes_in_after_the_sidecar_is_taken_into_it() {
    let injector = injector(|_| ());
    let (mut done, _) = injected(&injector, &web());
    assert_eq!(inject(&injector, &done), Outcome::Skipped(Skip::Injected));
    let late = json!({"name": "vault", "livenessProbe": {"tcpSocket": {"port": 8200}}});
    done["spec"]["containers"]
        .as_array_mut()
        .unwrap()
        .push(late.clone());
    let (again, _) = injected(&injector, &done);
    let mut both = web();
    both["spec"]["containers"]
        .as_array_mut()
        .unwrap()
        .push(late);
    assert_eq!(again, injected(&injector, &both).0);
}

/// `kubectl debug --copy-to` leaves out labels, annotations and the containers' probes, and init containers where it is told to. Volumes stay.
#[test]
fn a_copy_for_debugging_gets_a_sidecar_of_its_own() {
    let injector = injector(|_| ());
    let mut pod = web();
    pod["spec"]["containers"] = json!([{"name": "app", "image": "web:7"}]);
    let (done, _) = injected(&injector, &pod);
    let mut copy = done.clone();
    copy["metadata"] = json!({"name": "web-debug"});
    let mut bare = copy.clone();
    bare["spec"]["initContainers"] = Value::Null;
    for copy in [copy, bare] {
        let (again, _) = injected(&injector, &copy);
        assert_eq!(again["spec"], done["spec"]);
        let annotations = &again["metadata"]["annotations"];
        assert_eq!(annotations["maille.dev/injected"], "native");
    }
}

#[test]
fn a_pod_that_says_of_itself_what_never_was_ends_no_controller() {
    // Whoever reaches the webhook can write it. `a~1b` is how a path has `a/b`, and no field's name here.
    let kept = json!({"probes": {"app": {"a~1b": {}}}});
    let asked = json!({"httpGet": {"port": 4791}});
    let mut pod = web();
    pod["metadata"]["annotations"] =
        json!({"maille.dev/injected": "native", "maille.dev/original": kept.to_string()});
    let containers = pod["spec"]["containers"].as_array_mut().unwrap();
    containers[0]["a/b"] = asked.clone();
    containers.push(json!({"name": "maille-proxy"}));
    let (done, _) = injected(&injector(|_| ()), &pod);
    assert_eq!(done["spec"]["containers"][0]["a/b"], asked);
}

#[test]
fn workloads_in_files_are_injected_and_come_back_as_they_were() {
    let text = "# Kept as it is.\nkind: Service\nmetadata: {name: web}\n---\nkind: Deployment\nmetadata: {name: web}\nspec:\n  template:\n    spec:\n      containers:\n      - name: app\n        env: [{name: A, value: \"yes\"}, {name: B, value: \"0644\"}]\n      volumes: [{name: c, configMap: {name: c, defaultMode: 0644}}]\n---\nkind: Pod\nmetadata: {name: node, annotations: {maille.dev/inject: disabled}}\nspec: {containers: [{name: a}]}\n";
    let (done, reports) = inject_file(text, &injector(|_| ())).unwrap();
    let reports: Vec<String> = reports.iter().map(ToString::to_string).collect();
    assert_eq!(
        reports,
        [
            "deployment web: injected",
            "pod node: skipped: maille.dev/inject is disabled"
        ]
    );
    assert!(
        done.starts_with("# Kept as it is.\nkind: Service\n"),
        "{done}"
    );
    assert!(
        done.contains("defaultMode: 420") && done.contains("maille-proxy"),
        "{done}"
    );
    let (back, _) = uninject_file(&done).unwrap();
    let read = |text: &str| -> Vec<Value> {
        let options = serde_saphyr::options! { legacy_octal_numbers: true };
        serde_saphyr::from_multiple_with_options(text, options).unwrap()
    };
    assert_eq!(read(&back), read(text), "{back}");
    let (again, _) = inject_file(&done, &injector(|_| ())).unwrap();
    assert_eq!(again, done);
}

#[test]
fn manual_injection_follows_merge_keys_and_any_separator() {
    let text = "--- # first\nkind: Rollout\nmetadata: &m {name: a, annotations: {team: shop}}\nspec:\n  template:\n    metadata: {<<: *m}\n    spec: {containers: [{name: a}]}\n...\n--- {kind: Pod, metadata: {name: b}, spec: {containers: [{name: b}]}}\n---\nkind: Service\n";
    let (done, reports) = inject_file(text, &injector(|_| ())).unwrap();
    let reports: Vec<String> = reports.iter().map(ToString::to_string).collect();
    assert_eq!(reports, ["rollout a: injected", "pod b: injected"]);
    let documents: Vec<Value> = serde_saphyr::from_str_multiple(&done).unwrap();
    let annotations = &documents[0]["spec"]["template"]["metadata"]["annotations"];
    assert_eq!(annotations["team"], "shop", "{done}");
    assert_eq!(
        documents[0]["metadata"]["annotations"],
        json!({"team": "shop"})
    );
    assert!(documents[1].to_string().contains("maille-proxy"), "{done}");
    assert_eq!(documents[2], json!({"kind": "Service"}));
}

#[test]
fn what_a_namespace_says_anew_is_refused_where_its_pods_would_be() {
    let namespace = |label: &str, annotation: &str| {
        let metadata =
            json!({"labels": {"maille.dev/inject": label}, "annotations": {annotation: "64Mi"}});
        json!({"kind": "Namespace", "metadata": metadata})
    };
    let check = |before: &Value, now: &Value, errors: &[&str], warnings: &[&str]| {
        let told = server::validate_namespace(&injector(|_| ()), before, now);
        let begin = |texts: &[String], wanted: &[&str]| {
            let mut fit = texts.iter().zip(wanted);
            texts.len() == wanted.len() && fit.all(|(text, start)| text.starts_with(start))
        };
        assert!(
            begin(&told.errors, errors) && begin(&told.warnings, warnings),
            "{told:?}"
        );
    };
    let good = namespace("enabled", "config.maille.dev/proxy-memory-limit");
    check(&Value::Null, &good, &[], &[]);
    let typo = namespace("enabled", "config.maille.dev/proxy-memory-limt");
    let setting = "config.maille.dev/proxy-memory-limt of the namespace: unknown setting";
    check(&good, &typo, &[setting], &[]);
    check(&typo, &typo, &[], &[setting]);
    let label = namespace("true", "example.com/size");
    let mark =
        "maille.dev/inject of the namespace: `true` is not valid; use `enabled` or `disabled`";
    check(&Value::Null, &label, &[mark], &[]);
}

#[test]
fn a_file_with_a_wrong_setting_gives_nothing_but_the_reason() {
    let text = "kind: Pod\nmetadata: {name: a, annotations: {config.maille.dev/egress: never}}\nspec: {containers: [{name: a}]}\n";
    let refused = inject_file(text, &injector(|_| ()))
        .unwrap_err()
        .to_string();
    assert_eq!(
        refused,
        "pod a: config.maille.dev/egress of the pod: `never` is not valid; use one of allow, deny"
    );
    let refused = inject_file("a: 1\n---\na: [", &injector(|_| ()))
        .unwrap_err()
        .to_string();
    assert!(
        refused.contains("document 2 is not valid YAML or JSON"),
        "{refused}"
    );
}

proptest! {
    #[test]
    fn whatever_a_pod_looks_like_it_is_injected_once_and_comes_back_as_it_was(pod in arbitrary::pod(), native in any::<bool>(), cni in any::<bool>()) {
        let injector = injector(|all| (all.native_sidecars, all.cni) = (native, cni));
        let (done, _) = injected(&injector, &pod);
        prop_assert_eq!(inject(&injector, &done), Outcome::Skipped(Skip::Injected));
        let (back, patch) = uninject(&done).unwrap();
        prop_assert_eq!(&back, &pod);
        let mut patched = done;
        json_patch::patch(&mut patched, &patch).unwrap();
        prop_assert_eq!(patched, pod);
    }
}
