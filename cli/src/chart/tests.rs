#![allow(clippy::unwrap_used)]

use super::*;

fn render(given: &Value) -> Outcome<Vec<Manifest>> {
    Chart::control_plane().render(given, "maille-system")
}

/// `<kind> "<name>"` of all that these values install.
fn installed(given: &Value) -> Vec<String> {
    let manifests = render(given).unwrap();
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
fn a_nodes_plugin_has_no_rights_but_in_its_two_directories() {
    let given = json!({"binDir": "/a", "confDir": "/b", "remove": true});
    let manifests = Chart::cni().render(&given, "maille-cni").unwrap();
    let mut kinds: Vec<&str> = manifests.iter().map(Manifest::kind).collect();
    kinds.sort_unstable();
    assert_eq!(kinds, ["DaemonSet", "ResourceQuota", "ServiceAccount"]);
    let mut found = manifests.iter();
    let plugin = found.find(|one| one.kind() == "DaemonSet").unwrap();
    let pod = &plugin.object["spec"]["template"]["spec"];
    assert_eq!(pod["automountServiceAccountToken"], false);
    for (list, last) in [("initContainers", "--once"), ("containers", "--remove")] {
        let container = &pod[list][0];
        let rights = &container["securityContext"];
        assert_eq!(rights["capabilities"], json!({"drop": ["ALL"]}));
        assert_eq!(rights["allowPrivilegeEscalation"], false);
        let mounts = container["volumeMounts"].as_array().unwrap().iter();
        let mounts: Vec<&Value> = mounts.map(|mount| &mount["mountPath"]).collect();
        assert_eq!(mounts, ["/a", "/b"]);
        let arguments = container["args"].as_array().unwrap();
        assert!(arguments.contains(&json!("--remove")), "{arguments:?}");
        assert_eq!(arguments.last(), Some(&json!(last)));
    }
}

/// Whoever waits for the DaemonSet would wait for ever.
#[test]
fn no_plugin_is_brought_to_nodes_that_have_no_directories() {
    let manifests = Chart::cni().render(&json!({}), "maille-cni").unwrap();
    let mut found = manifests.iter();
    let plugin = found.find(|one| one.kind() == "DaemonSet").unwrap();
    let nodes = &plugin.object["spec"]["template"]["spec"]["affinity"]["nodeAffinity"];
    let nodes = nodes["requiredDuringSchedulingIgnoredDuringExecution"].to_string();
    for kind in ["fargate", "virtual-kubelet"] {
        assert!(nodes.contains(kind), "{nodes}");
    }
}

/// `helm test` has one that is not installed.
#[test]
fn every_pod_is_pulled_by_the_secrets_that_are_given() {
    let mut pods = 0;
    for chart in [Chart::control_plane(), Chart::cni()] {
        for (path, text) in &chart.files {
            if text.contains("containers:\n") {
                assert!(text.contains("with .Values.image.pullSecrets"), "{path}");
                pods += 1;
            }
        }
    }
    assert_eq!(pods, 3);
}

/// Quotas and policies refuse pods with a container that does not, and `helm test` has one, too.
#[test]
fn every_container_of_the_controllers_image_says_what_it_needs() {
    let all = Chart::control_plane().files;
    let count = |what: &str| -> usize {
        let texts = all.iter().map(|(_, text)| text.matches(what).count());
        texts.sum()
    };
    let containers = count("/maille-controller:{{");
    assert_eq!(containers, 3);
    assert_eq!(count("{{- toYaml .Values.resources |"), containers);
}

#[test]
fn what_is_off_until_somebody_wants_it_comes_with_its_value() {
    let usual = installed(&json!({}));
    let check = |given: Value, expected: &[&str]| {
        let mut more = installed(&given);
        more.retain(|one| !usual.contains(one));
        assert_eq!(more, expected, "{given}");
    };
    check(
        json!({"priorityClassName": "system-cluster-critical"}),
        &["ResourceQuota \"maille-controller\""],
    );
    check(
        json!({"people": {"groups": ["shop", "bank"]}}),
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
}

/// Whether controllers that are installed so may do more to this than look at it, in all namespaces.
fn may_write(given: &Value, resource: &str) -> bool {
    let all = render(given).unwrap();
    let role = all.iter().find(|one| one.kind() == "ClusterRole").unwrap();
    let mut rules = role.object["rules"].as_array().unwrap().iter();
    rules.any(|rule| {
        let verbs = rule["verbs"].as_array().unwrap();
        let reads = |verb: &Value| verb == "get" || verb == "list" || verb == "watch";
        let resources = rule["resources"].as_array().unwrap();
        resources.iter().any(|one| one == resource) && !verbs.iter().all(reads)
    })
}

/// With these it could have every new pod changed, and take a namespace's security level away.
#[test]
fn without_an_injector_the_controllers_have_none_of_its_rights() {
    let rights = |enabled: bool| {
        let given = json!({"injector": {"enabled": enabled}});
        let written = ["namespaces", "mutatingwebhookconfigurations", "events"];
        written.map(|resource| may_write(&given, resource))
    };
    assert_eq!(rights(true), [true; 3]);
    assert_eq!(rights(false), [false; 3]);
}

#[test]
fn controllers_may_evict_pods_only_where_nodes_redirect_them() {
    let may_evict = |cni: bool| may_write(&json!({"cni": {"enabled": cni}}), "pods/eviction");
    assert_eq!([true, false].map(may_evict), [true, false]);
}

/// A key that stands there twice would keep the controllers from starting.
#[test]
fn what_the_chart_writes_into_the_configuration_is_refused_from_others() {
    let all = render(&json!({})).unwrap();
    let maps = all.iter().filter(|one| one.kind() == "ConfigMap");
    let mut text = maps.filter_map(|one| one.object["data"]["controller.yaml"].as_str());
    let written = values::read(text.next_back().unwrap(), "controller.yaml").unwrap();
    for key in written.as_object().unwrap().keys() {
        let refused = render(&json!({"configuration": {key: {}}}));
        let refused = refused.unwrap_err().to_string();
        let expected = format!("configuration.{key}: unknown value; valid keys are accept");
        assert!(refused.contains(&expected), "{refused}");
        assert!(refused.contains("use the top-level values"), "{refused}");
    }
    render(&json!({"configuration": {"leafLifetime": "12h"}})).unwrap();
}

/// Controllers whose configuration names files that are not there found no mesh.
#[test]
fn a_root_of_ones_own_is_mounted_where_the_configuration_has_it() {
    let all = render(&json!({"rootSecret": "own"})).unwrap();
    let object = |kind: &str| {
        let found = all.iter().find(|one| one.kind() == kind);
        &found.unwrap().object
    };
    let text = object("ConfigMap")["data"]["controller.yaml"].as_str();
    let written = values::read(text.unwrap(), "controller.yaml").unwrap();
    let pod = &object("StatefulSet")["spec"]["template"]["spec"];
    let named = |list: &Value| {
        let mut all = list.as_array().unwrap().iter();
        all.find(|one| one["name"] == "root").unwrap().clone()
    };
    assert_eq!(named(&pod["volumes"])["secret"]["secretName"], "own");
    let mount = named(&pod["containers"][0]["volumeMounts"]);
    let mount = mount["mountPath"].as_str().unwrap();
    let root =
        json!({"certificate": format!("{mount}/tls.crt"), "key": format!("{mount}/tls.key")});
    assert_eq!(written["root"], root);
}

#[test]
fn annotations_of_ones_own_count_more_than_the_charts() {
    let given = json!({"podAnnotations": {"prometheus.io/scrape": "false"}});
    let all = render(&given).unwrap();
    let set = all.iter().find(|one| one.kind() == "StatefulSet").unwrap();
    let annotations = &set.object["spec"]["template"]["metadata"]["annotations"];
    assert_eq!(annotations["prometheus.io/scrape"], "false");
    assert_eq!(annotations["prometheus.io/port"], "4704");
    // Flux takes no text in which a key stands twice.
    assert_eq!(set.text.matches("prometheus.io/scrape").count(), 1);
}

/// Argo CD compares with what Kubernetes has made of it.
#[test]
fn the_controllers_claims_say_what_kubernetes_would_fill_in() {
    let all = render(&json!({})).unwrap();
    let set = all.iter().find(|one| one.kind() == "StatefulSet").unwrap();
    let claim = &set.object["spec"]["volumeClaimTemplates"][0];
    assert_eq!(claim["apiVersion"], "v1");
    assert_eq!(claim["kind"], "PersistentVolumeClaim");
}

/// There the host's name is the node's, and the node's name servers know no services.
#[test]
fn in_its_nodes_network_a_controller_knows_its_name_and_finds_the_others() {
    for is_there in [false, true] {
        let all = render(&json!({"hostNetwork": is_there})).unwrap();
        let set = all.iter().find(|one| one.kind() == "StatefulSet");
        let pod = &set.unwrap().object["spec"]["template"]["spec"];
        let name = &pod["containers"][0]["env"][0];
        assert_eq!(pod["hostNetwork"] == true, is_there);
        assert_eq!(pod["dnsPolicy"] == "ClusterFirstWithHostNet", is_there);
        assert_eq!(name["name"] == "POD_NAME", is_there);
    }
}

/// Where no controller answers, only pods wait that are to have a sidecar. All others that ask for one are still told why they get none.
#[test]
fn no_pod_that_can_have_no_sidecar_waits_for_a_controller() {
    let manifests = render(&json!({})).unwrap();
    let mut found = manifests.iter().map(|manifest| &manifest.object);
    let injector = found.find(|one| one["kind"] == "MutatingWebhookConfiguration");
    let webhooks = injector.unwrap()["webhooks"].as_array().unwrap();
    let of = |policy: &str| -> Vec<(&Value, &Value, &str)> {
        let all = webhooks.iter().filter(|one| one["failurePolicy"] == policy);
        // No update of a pod may wait for a controller, so only `Ignore` skips these webhooks.
        let all =
            all.filter(|one| policy == "Fail" || one["rules"][0]["operations"][0] == "CREATE");
        let parts = all.map(|one| {
            let [wanted, last] = one["matchConditions"].as_array().unwrap().as_slice() else {
                panic!("{one}");
            };
            let last = last["expression"].as_str().unwrap();
            (&one["namespaceSelector"], wanted, last)
        });
        parts.collect()
    };
    let (waiting, told) = (of("Fail"), of("Ignore"));
    assert_eq!((waiting.len(), told.len()), (2, 2));
    for (waiting, told) in waiting.into_iter().zip(told) {
        assert_eq!((waiting.0, waiting.1), (told.0, told.1));
        assert_eq!(waiting.2, format!("!( {} )", told.2));
        for reason in ["hostNetwork", "'windows'", "'fargate-scheduler'"] {
            assert!(told.2.contains(reason), "{}", told.2);
        }
    }
}

#[test]
fn the_purposes_of_values_fit_the_schema() {
    let chart = Chart::control_plane();
    let values = chart.values("values-ha.yaml").unwrap();
    assert_ne!(values, json!({}));
    chart.render(&values, "x").unwrap();
}

#[test]
fn a_wrong_value_is_refused_with_its_path_and_what_is_allowed() {
    let check = |given: Value, expected: &str| {
        let failure = render(&given).unwrap_err().to_string();
        let (_, place) = failure.split_once('\n').unwrap();
        assert!(place.starts_with(&format!("values: {expected}")), "{place}");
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

/// A rule that is not known would be broken without a word.
#[test]
fn every_rule_of_the_schemas_is_known() {
    fn walk(schema: &Value, path: &str) {
        for (rule, asked) in schema.as_object().into_iter().flatten() {
            assert!(schema::KNOWN.contains(&rule.as_str()), "{path}: {rule}");
            let path = format!("{path}/{rule}");
            match rule.as_str() {
                "properties" => asked
                    .as_object()
                    .unwrap()
                    .values()
                    .for_each(|one| walk(one, &path)),
                "items" | "not" | "additionalProperties" => walk(asked, &path),
                "pattern" => assert!(regex::Regex::new(asked.as_str().unwrap()).is_ok(), "{path}"),
                _ => {}
            }
        }
    }
    for chart in [Chart::kinds(), Chart::control_plane(), Chart::cni()] {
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
