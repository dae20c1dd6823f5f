#![allow(clippy::unwrap_used)]

use super::*;

fn render(overrides: &Value) -> Outcome<Vec<Manifest>> {
    Chart::control_plane().render(overrides, "maille-system")
}

/// Returns `<kind> "<name>"` for every object that these values install.
fn installed(overrides: &Value) -> Vec<String> {
    let manifests = render(overrides).unwrap();
    let named = |manifest: &Manifest| {
        let name = &manifest.object["metadata"]["name"];
        format!("{} {name}", manifest.kind())
    };
    manifests.iter().map(named).collect()
}

#[test]
fn the_charts_come_out_in_the_order_in_which_they_are_applied() {
    insta::assert_snapshot!(installed(&json!({})).join("\n"));
}

#[test]
fn the_cni_installer_can_access_only_its_two_directories() {
    let overrides = json!({"binDir": "/a", "confDir": "/b", "remove": true});
    let manifests = Chart::cni().render(&overrides, "maille-cni").unwrap();
    let mut kinds: Vec<&str> = manifests.iter().map(Manifest::kind).collect();
    kinds.sort_unstable();
    assert_eq!(kinds, ["DaemonSet", "ResourceQuota", "ServiceAccount"]);
    let mut found = manifests.iter();
    let plugin = found.find(|item| item.kind() == "DaemonSet").unwrap();
    let pod = &plugin.object["spec"]["template"]["spec"];
    assert_eq!(pod["automountServiceAccountToken"], false);
    for (list, last) in [("initContainers", "--once"), ("containers", "--remove")] {
        let container = &pod[list][0];
        let permissions = &container["securityContext"];
        let expected = json!({"add": ["DAC_OVERRIDE"], "drop": ["ALL"]});
        assert_eq!(permissions["capabilities"], expected);
        assert_eq!(permissions["allowPrivilegeEscalation"], false);
        let mounts = container["volumeMounts"].as_array().unwrap().iter();
        let mounts: Vec<&Value> = mounts.map(|mount| &mount["mountPath"]).collect();
        assert_eq!(mounts, ["/a", "/b"]);
        let arguments = container["args"].as_array().unwrap();
        assert!(arguments.contains(&json!("--remove")), "{arguments:?}");
        assert_eq!(arguments.last(), Some(&json!(last)));
    }
}

/// Otherwise, the DaemonSet would never become ready.
#[test]
fn the_cni_installer_skips_virtual_nodes() {
    let manifests = Chart::cni().render(&json!({}), "maille-cni").unwrap();
    let mut found = manifests.iter();
    let plugin = found.find(|item| item.kind() == "DaemonSet").unwrap();
    let nodes = &plugin.object["spec"]["template"]["spec"]["affinity"]["nodeAffinity"];
    let nodes = nodes["requiredDuringSchedulingIgnoredDuringExecution"].to_string();
    for kind in ["fargate", "virtual-kubelet"] {
        assert!(nodes.contains(kind), "{nodes}");
    }
}

/// Includes the `helm test` pod, which is not installed.
#[test]
fn every_pod_uses_the_image_pull_secrets() {
    let mut pods = 0;
    for chart in [Chart::control_plane(), Chart::cni()] {
        for (path, text) in &chart.files {
            if text.contains("containers:\n") {
                assert!(text.contains("with .Values.image.pullSecrets"), "{path}");
                pods += 1;
            }
        }
    }
    assert_eq!(pods, 4);
}

/// Quotas and policies reject a container without resources, including that of `helm test`.
#[test]
fn every_controller_container_declares_resources() {
    let items = Chart::control_plane().files;
    let count = |what: &str| -> usize {
        let texts = items.iter().map(|(_, text)| text.matches(what).count());
        texts.sum()
    };
    let containers = count("/maille-controller:{{");
    assert_eq!(containers, 4);
    assert_eq!(count("{{- toYaml .Values.resources |"), containers);
}

#[test]
fn the_groups_of_people_are_refused_with_their_replacement() {
    let values = json!({"users": {"groups": ["shop"]}, "people": {"groups": ["bank"]}});
    let failure = render(&values).unwrap_err();
    assert_eq!(failure.exit(), Exit::Refused);
    assert!(
        format!("{failure:?}").contains("users.groups"),
        "{failure:?}"
    );
}

#[test]
fn people_without_groups_changes_nothing() {
    let defaults = installed(&json!({}));
    for people in [
        json!({"groups": []}),
        json!({"groups": null}),
        json!({}),
        Value::Null,
    ] {
        assert_eq!(installed(&json!({"people": people})), defaults, "{people}");
    }
}

#[test]
fn optional_objects_are_enabled_by_their_values() {
    let defaults = installed(&json!({}));
    let check = |overrides: Value, expected: &[&str]| {
        let mut added = installed(&overrides);
        added.retain(|item| !defaults.contains(item));
        assert_eq!(added, expected, "{overrides}");
    };
    check(
        json!({"priorityClassName": "system-cluster-critical"}),
        &["ResourceQuota \"maille-controller\""],
    );
    check(
        json!({"users": {"groups": ["shop"]}}),
        &[
            "ClusterRoleBinding \"maille-connect\"",
            "RoleBinding \"maille-connect\"",
        ],
    );
    check(
        json!({"openshift": true}),
        &["RoleBinding \"maille-openshift\""],
    );
    check(
        json!({"openshift": true, "hostNetwork": true}),
        &[
            "RoleBinding \"maille-openshift\"",
            "RoleBinding \"maille-openshift-host-network\"",
        ],
    );
    let load_balancer = json!({"hosts": {"service": "LoadBalancer"}});
    check(load_balancer, &["Service \"maille-hosts\""]);
    let node_port = json!({"hosts": {"service": "NodePort"}});
    check(node_port, &["Service \"maille-hosts\""]);
    check(
        json!({"podMonitor": {"enabled": true}}),
        &[
            "PodMonitor \"maille-controller\"",
            "PodMonitor \"maille-proxy\"",
        ],
    );
    check(
        json!({"prometheusRule": {"enabled": true}}),
        &["PrometheusRule \"maille\""],
    );
    check(
        json!({"grafanaDashboards": {"enabled": true}}),
        &[
            "ConfigMap \"maille-control-plane-dashboard\"",
            "ConfigMap \"maille-overview-dashboard\"",
            "ConfigMap \"maille-service-dashboard\"",
            "ConfigMap \"maille-workload-dashboard\"",
        ],
    );
}

#[test]
fn pod_monitor_has_the_label_and_the_port_of_the_node_mode() {
    let enabled = json!({"enabled": true});
    let items = render(&json!({"podMonitor": enabled, "node": enabled})).unwrap();
    let monitor = items.iter().rfind(|item| item.kind() == "PodMonitor");
    let text = &monitor.unwrap().text;
    let label = xds_api::enrolment::STEP_LABEL.replace(['.', '/', '-'], "_");
    assert!(text.contains(&format!("_pod_label_{label}]")), "{text}");
    let port = xds_api::ports::PROXY_METRICS;
    assert!(text.contains(&format!("$1:{port}")), "{text}");
}

/// Both contain `{{ }}` for Prometheus and Grafana, which the chart must not evaluate.
#[test]
fn alert_rules_and_dashboards_are_installed_unchanged() {
    let chart = Chart::control_plane();
    let enabled = json!({"enabled": true});
    let items = render(&json!({"prometheusRule": enabled, "grafanaDashboards": enabled})).unwrap();
    let rule = items.iter().find(|item| item.kind() == "PrometheusRule");
    let rules = chart.values("rules/maille-alerts.yaml").unwrap();
    assert_eq!(rule.unwrap().object["spec"], rules);
    for &(path, text) in &chart.files {
        if let Some(name) = path.strip_prefix("dashboards/") {
            let found = items.iter().find(|item| item.object["data"][name] == text);
            let labels = &found.expect(path).object["metadata"]["labels"];
            assert_eq!(labels["grafana_dashboard"], "1");
        }
    }
}

#[test]
fn linkerds_metrics_are_recorded_only_on_request() {
    let rules = Chart::control_plane()
        .values("rules/maille-linkerd.yaml")
        .unwrap();
    for (values, expected) in [
        (json!({"enabled": true}), false),
        (json!({"linkerdMetrics": true}), true),
        (json!({"enabled": true, "linkerdMetrics": true}), true),
    ] {
        let items = render(&json!({"prometheusRule": values})).unwrap();
        assert_eq!(items.iter().any(|it| it.object["spec"] == rules), expected);
    }
}

/// Returns whether the controllers' ClusterRole allows more than reading this resource.
fn may_write(overrides: &Value, resource: &str) -> bool {
    let items = render(overrides).unwrap();
    let role = items
        .iter()
        .find(|item| item.kind() == "ClusterRole")
        .unwrap();
    let mut rules = role.object["rules"].as_array().unwrap().iter();
    rules.any(|rule| {
        let verbs = rule["verbs"].as_array().unwrap();
        let reads = |verb: &Value| verb == "get" || verb == "list" || verb == "watch";
        let resources = rule["resources"].as_array().unwrap();
        resources.iter().any(|item| item == resource) && !verbs.iter().all(reads)
    })
}

/// These permissions would allow mutating every new pod and lowering a Pod Security level.
#[test]
fn disabling_the_injector_removes_its_permissions() {
    let permissions = |enabled: bool| {
        let overrides = json!({"injector": {"enabled": enabled}});
        let written = ["namespaces", "mutatingwebhookconfigurations", "events"];
        written.map(|resource| may_write(&overrides, resource))
    };
    assert_eq!(permissions(true), [true; 3]);
    // Events also report detached policies.
    assert_eq!(permissions(false), [false, false, true]);
}

#[test]
fn controllers_may_evict_pods_only_with_the_cni_plugin() {
    let may_evict = |cni: bool| may_write(&json!({"cni": {"enabled": cni}}), "pods/eviction");
    assert_eq!([true, false].map(may_evict), [true, false]);
}

#[test]
fn controllers_may_create_workloads_only_with_gateways() {
    let permissions = |enabled: bool| {
        let gateways = json!({"enabled": enabled, "externalIPRanges": ["192.0.2.0/24"]});
        let overrides = json!({"gateways": gateways});
        let written = ["deployments", "services", "gateways/status"];
        written.map(|resource| may_write(&overrides, resource))
    };
    assert_eq!(permissions(true), [true; 3]);
    assert_eq!(permissions(false), [false; 3]);
}

/// A duplicate key would prevent the controllers from starting.
#[test]
fn config_keys_set_by_the_chart_cannot_be_overridden() {
    let items = render(&json!({})).unwrap();
    let maps = items.iter().filter(|item| item.kind() == "ConfigMap");
    let mut text = maps.filter_map(|item| item.object["data"]["controller.yaml"].as_str());
    let written = values::read(text.next_back().unwrap(), "controller.yaml").unwrap();
    for key in written.as_object().unwrap().keys() {
        let error = render(&json!({"configuration": {key: {}}}));
        let error = error.unwrap_err().to_string();
        let expected = format!("configuration.{key}: unknown value; valid keys are accept");
        assert!(error.contains(&expected), "{error}");
        assert!(error.contains("use the top-level values"), "{error}");
    }
    render(&json!({"configuration": {"leafLifetime": "12h"}})).unwrap();
}

/// Controllers cannot bootstrap a mesh if their configuration names missing files.
#[test]
fn a_custom_root_is_mounted_at_the_configured_path() {
    let items = render(&json!({"rootSecret": "own"})).unwrap();
    let object = |kind: &str| {
        let found = items.iter().find(|item| item.kind() == kind);
        &found.unwrap().object
    };
    let text = object("ConfigMap")["data"]["controller.yaml"].as_str();
    let written = values::read(text.unwrap(), "controller.yaml").unwrap();
    let pod = &object("StatefulSet")["spec"]["template"]["spec"];
    let named = |list: &Value| {
        let mut items = list.as_array().unwrap().iter();
        items.find(|item| item["name"] == "root").unwrap().clone()
    };
    assert_eq!(named(&pod["volumes"])["secret"]["secretName"], "own");
    let mount = named(&pod["containers"][0]["volumeMounts"]);
    let mount = mount["mountPath"].as_str().unwrap();
    let root =
        json!({"certificate": format!("{mount}/tls.crt"), "key": format!("{mount}/tls.key")});
    assert_eq!(written["root"], root);
}

#[test]
fn only_one_source_of_the_root_is_accepted() {
    let (issuer, vault) = (
        json!({"name": "company"}),
        json!({"address": "https://vault"}),
    );
    for values in [
        json!({"rootSecret": "own", "externalCA": {"certManager": issuer}}),
        json!({"rootSecret": "own", "externalCA": {"vault": vault}}),
        json!({"externalCA": {"certManager": issuer, "vault": vault}}),
    ] {
        let error = render(&values).unwrap_err().to_string();
        assert!(error.contains("cannot be combined"), "{error}");
    }
    render(&json!({"externalCA": {"vault": vault}})).unwrap();
}

#[test]
fn user_annotations_override_the_charts() {
    let overrides = json!({"podAnnotations": {"prometheus.io/scrape": "false"}});
    let items = render(&overrides).unwrap();
    let set = items
        .iter()
        .find(|item| item.kind() == "StatefulSet")
        .unwrap();
    let annotations = &set.object["spec"]["template"]["metadata"]["annotations"];
    assert_eq!(annotations["prometheus.io/scrape"], "false");
    assert_eq!(annotations["prometheus.io/port"], "4704");
    // Flux rejects YAML with a duplicate key.
    assert_eq!(set.text.matches("prometheus.io/scrape").count(), 1);
}

/// Argo CD compares the manifest with the object after Kubernetes has applied its defaults.
#[test]
fn volume_claim_templates_include_the_kubernetes_defaults() {
    let items = render(&json!({})).unwrap();
    let set = items
        .iter()
        .find(|item| item.kind() == "StatefulSet")
        .unwrap();
    let claim = &set.object["spec"]["volumeClaimTemplates"][0];
    assert_eq!(claim["apiVersion"], "v1");
    assert_eq!(claim["kind"], "PersistentVolumeClaim");
}

/// With `hostNetwork`, the hostname is the node's, and the node's DNS does not resolve Services.
#[test]
fn host_network_sets_the_pod_name_and_the_dns_policy() {
    for host_network in [false, true] {
        let items = render(&json!({"hostNetwork": host_network})).unwrap();
        let set = items.iter().find(|item| item.kind() == "StatefulSet");
        let pod = &set.unwrap().object["spec"]["template"]["spec"];
        let name = &pod["containers"][0]["env"][0];
        assert_eq!(pod["hostNetwork"] == true, host_network);
        assert_eq!(pod["dnsPolicy"] == "ClusterFirstWithHostNet", host_network);
        assert_eq!(name["name"] == "POD_NAME", host_network);
    }
}

/// Without a controller, only pods that need a sidecar are blocked. Other pods that request one
/// still get an explanation from a fail-open webhook.
#[test]
fn pods_that_cannot_have_a_sidecar_never_wait_for_a_controller() {
    let manifests = render(&json!({})).unwrap();
    let mut found = manifests.iter().map(|manifest| &manifest.object);
    let injector = found.find(|item| item["kind"] == "MutatingWebhookConfiguration");
    let webhooks = injector.unwrap()["webhooks"].as_array().unwrap();
    let with_policy = |policy: &str| -> Vec<(&Value, &Value, &str)> {
        let items = webhooks
            .iter()
            .filter(|item| item["failurePolicy"] == policy);
        // No update of a pod may wait for a controller, so only `Ignore` skips these webhooks.
        let items =
            items.filter(|item| policy == "Fail" || item["rules"][0]["operations"][0] == "CREATE");
        let parts = items.map(|item| {
            let [wanted, last] = item["matchConditions"].as_array().unwrap().as_slice() else {
                panic!("{item}");
            };
            let last = last["expression"].as_str().unwrap();
            (&item["namespaceSelector"], wanted, last)
        });
        parts.collect()
    };
    let (blocking, optional) = (with_policy("Fail"), with_policy("Ignore"));
    assert_eq!((blocking.len(), optional.len()), (2, 2));
    for (blocking, optional) in blocking.into_iter().zip(optional) {
        assert_eq!((blocking.0, blocking.1), (optional.0, optional.1));
        assert_eq!(blocking.2, format!("!( {} )", optional.2));
        for reason in ["hostNetwork", "'windows'", "'fargate-scheduler'"] {
            assert!(optional.2.contains(reason), "{}", optional.2);
        }
    }
}

#[test]
fn the_ha_values_match_the_schema() {
    let chart = Chart::control_plane();
    let values = chart.values("values-ha.yaml").unwrap();
    assert_ne!(values, json!({}));
    chart.render(&values, "x").unwrap();
}

#[test]
fn an_invalid_value_is_rejected_with_its_path_and_the_constraint() {
    let check = |overrides: Value, expected: &str| {
        let failure = render(&overrides).unwrap_err().to_string();
        let (_, detail) = failure.split_once('\n').unwrap();
        assert!(
            detail.starts_with(&format!("values: {expected}")),
            "{detail}"
        );
    };
    check(json!({"replicas": 2}), "replicas: 2 is not one of 1, 3, 5");
    check(json!({"log": {"level": "wraning"}}), "log.level: ");
    check(
        json!({"image": {"tga": "x"}}),
        "image.tga: unknown value; valid keys are pullPolicy, pullSecrets, registry, tag",
    );
    check(
        json!({"storage": {"memory": "yes"}}),
        "storage.memory: \"yes\" is not of type boolean",
    );
    check(
        json!({"storage": {"size": "many"}}),
        "storage.size: \"many\" does not match the pattern",
    );
    check(
        json!({"storage": {"memory": true, "existingClaim": "x"}}),
        "storage: these values cannot be combined: memory, existingClaim",
    );
    check(
        json!({"hosts": {"service": "NodePort", "sourceRanges": ["10.0.0.0/8"]}}),
        "hosts: these values cannot be combined: service, sourceRanges (`sourceRanges` requires",
    );
    check(
        json!({"nodeSelector": {"a": 1}}),
        "nodeSelector.a: 1 is not of type string",
    );
    check(
        json!({"image": {"pullSecrets": ["a", 1]}}),
        "image.pullSecrets[1]: 1 is not of type string",
    );
}

/// An unsupported keyword would be ignored silently.
#[test]
fn every_schema_keyword_is_supported() {
    fn walk(schema: &Value, path: &str) {
        for (rule, argument) in schema.as_object().into_iter().flatten() {
            assert!(
                schema::SUPPORTED_KEYWORDS.contains(&rule.as_str()),
                "{path}: {rule}"
            );
            let path = format!("{path}/{rule}");
            match rule.as_str() {
                "properties" => argument
                    .as_object()
                    .unwrap()
                    .values()
                    .for_each(|item| walk(item, &path)),
                "items" | "not" | "additionalProperties" => walk(argument, &path),
                "pattern" => assert!(
                    regex::Regex::new(argument.as_str().unwrap()).is_ok(),
                    "{path}"
                ),
                _ => {}
            }
        }
    }
    for chart in [Chart::crds(), Chart::control_plane(), Chart::cni()] {
        walk(&chart.values("values.schema.json").unwrap(), chart.name);
    }
}

#[test]
fn any_template_is_rendered_with_the_default_values() {
    let text = render_template(b"{{ .Release.Name }} {{ .Values.replicas }}").unwrap();
    assert_eq!(text, "maille 3");
}

proptest::proptest! {
    #[test]
    fn no_template_panics(
        bytes in proptest::prelude::any::<Vec<u8>>(),
        text in r#"(\{\{-? (if |range |with |end|else|\$a := |define "a"|include "a" |indent |printf "%s" |toYaml |quote )?([(|)] |\.Values |\. |\$a |-?[0-9]{1,12} |"é" ){0,3}-?\}\}|é){0,8}"#,
    ) {
        let _ = (render_template(&bytes), render_template(text.as_bytes()));
    }
}

#[test]
fn policy_kinds_are_read_from_the_crds() {
    let kinds = Chart::crds().policy_kinds();
    assert!(
        kinds.contains(&"JWTPolicy") && kinds.contains(&"TrafficPolicy"),
        "{kinds:?}"
    );
    assert!(!kinds.contains(&"Workload"), "{kinds:?}");
}

#[test]
fn only_injection_and_mailles_kinds_fail_closed_and_advice_waits_two_seconds() {
    let manifests = render(&json!({"gateways": {"enabled": true, "ingresses": true}})).unwrap();
    let mut found = Vec::new();
    for manifest in &manifests {
        for webhook in manifest.object["webhooks"].as_array().into_iter().flatten() {
            found.push((
                webhook["name"].as_str().unwrap(),
                webhook["failurePolicy"].as_str().unwrap(),
                webhook["timeoutSeconds"].as_u64().unwrap(),
            ));
        }
    }
    let expected = [
        ("namespace.inject.maille.dev", "Fail", 5),
        ("pod.inject.maille.dev", "Fail", 5),
        ("namespace.refrain.maille.dev", "Ignore", 2),
        ("pod.refrain.maille.dev", "Ignore", 2),
        ("update.inject.maille.dev", "Ignore", 5),
        ("kinds.validate.maille.dev", "Fail", 5),
        ("objects.validate.maille.dev", "Ignore", 2),
        ("objects.protection.maille.dev", "Ignore", 2),
    ];
    assert_eq!(found, expected);
}
