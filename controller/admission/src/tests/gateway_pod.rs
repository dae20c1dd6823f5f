//! The pod of an ingress gateway.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{InjectOutcome, SkipReason};
use super::{inject, injector};
use controller_k8s::{GatewayPods, ResourcePolicy};

fn template(setting: &str, value: &str) -> Result<Value, String> {
    let annotation = (format!("config.maille.dev/{setting}"), value.to_owned());
    injector(|_| ()).template("edge", &BTreeMap::from([annotation]), &Value::Null)
}

#[test]
fn gateway_pod_is_meshed_and_never_injected() {
    let pod = template("shutdown-grace-period", "90500ms").unwrap();
    let outcome = inject(&injector(|_| ()), &pod);
    assert_eq!(outcome, InjectOutcome::Skipped(SkipReason::Disabled));
    assert_eq!(
        pod["metadata"]["annotations"]["maille.dev/injected"],
        "native"
    );
    assert_eq!(pod["spec"]["serviceAccountName"], "edge-maille");
    assert_eq!(pod["spec"]["terminationGracePeriodSeconds"], 101);
    let proxy = &pod["spec"]["containers"][0];
    assert_eq!(proxy["args"][0], "gateway");
    assert!(proxy["restartPolicy"].is_null());
    let configuration: Value = serde_saphyr::from_str(proxy["args"][2].as_str().unwrap()).unwrap();
    assert_eq!(configuration["gateway"]["name"], "edge");
    assert!(configuration["drainDelay"].is_null());
}

#[test]
fn a_slow_proxy_is_not_restarted_for_five_minutes() {
    let pod = template("proxy-workers", "1").unwrap();
    let probe = &pod["spec"]["containers"][0]["livenessProbe"];
    let fields = ["periodSeconds", "timeoutSeconds", "failureThreshold"];
    assert_eq!(fields.map(|field| &probe[field]), [10, 10, 30]);
}

#[test]
fn a_gateway_can_be_pinned_only_to_a_tag_of_the_installed_repository() {
    let repository = "registry.test:5000/mesh/maille-proxy";
    let injector = injector(|config| config.proxy_image = format!("{repository}:2@sha256:ab"));
    let pin = |image: &str| {
        let annotation = ("config.maille.dev/proxy-image".to_owned(), image.to_owned());
        injector.template("edge", &BTreeMap::from([annotation]), &Value::Null)
    };
    for tag in ["1.2.3", "1@sha256:cd"] {
        let image = format!("{repository}:{tag}");
        assert_eq!(
            pin(&image).unwrap()["spec"]["containers"][0]["image"],
            image
        );
    }
    for suffix in ["", ":", "-fork:1", ":5000/other:1", "/other:1"] {
        assert!(pin(&format!("{repository}{suffix}")).is_err(), "{suffix}");
    }
    assert!(
        pin("other.test/maille-proxy:1")
            .unwrap_err()
            .contains("installation's image")
    );
}

#[test]
fn gateway_has_the_timeouts_for_lost_peers_but_no_other_limit_of_sidecars() {
    let injector = injector(|config| {
        for (name, value) in [("tcp-dead-peer-timeout", "1m"), ("http-max-headers", "100")] {
            config.defaults.insert(name.to_owned(), value.to_owned());
        }
    });
    let name = "config.maille.dev/http-unreachable-timeout".to_owned();
    let annotations = BTreeMap::from([(name, "30s".to_owned())]);
    let pod = injector
        .template("edge", &annotations, &Value::Null)
        .unwrap();
    let text = pod["spec"]["containers"][0]["args"][2].as_str().unwrap();
    let config: Value = serde_saphyr::from_str(text).unwrap();
    assert_eq!(config["http"], json!({"unreachableTimeout": "30000ms"}));
    assert_eq!(config["tcp"], json!({"deadPeerTimeout": "60000ms"}));
}

#[test]
fn gateway_cannot_choose_its_image() {
    let error = template("proxy-image", "other:1").unwrap_err();
    assert!(error.contains("only the installation's image"), "{error}");
}

#[test]
fn gateway_resources_satisfy_the_namespace() {
    let check = |configured: Value, quota: &[&str], ranges: Value, expected: Value| {
        let policy = ResourcePolicy {
            limit_ranges: serde_json::from_value(ranges).unwrap(),
            quota_resources: quota.iter().map(|name| (*name).to_owned()).collect(),
        };
        let configured = serde_json::from_value(configured).unwrap();
        assert_eq!(injector(|_| ()).resources(&configured, &policy), expected);
    };
    let idle = json!({"cpu": "20m", "memory": "32Mi"});
    check(
        json!({}),
        &[],
        json!([]),
        json!({"requests": idle, "limits": {}}),
    );
    let limited = json!({"requests": idle, "limits": {"cpu": "500m", "memory": "512Mi"}});
    check(
        json!({}),
        &["limits.cpu", "limits.memory"],
        json!([]),
        limited,
    );
    check(
        json!({"requests": {"cpu": "2"}}),
        &["limits.cpu"],
        json!([{"type": "Container", "min": {"memory": "64Mi"}, "default": {"memory": "2Gi"}}]),
        json!({"requests": {"cpu": "2", "memory": "64Mi"}, "limits": {"cpu": "2", "memory": "2Gi"}}),
    );
}
