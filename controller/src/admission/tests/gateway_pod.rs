//! The pod of an ingress gateway.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{InjectOutcome, SkipReason};
use super::{inject, injector};
use crate::k8s::GatewayPods;

fn template(setting: &str, value: &str) -> Result<Value, String> {
    let annotation = (format!("config.maille.dev/{setting}"), value.to_owned());
    injector(|_| ()).template("edge", &BTreeMap::from([annotation]))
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
fn gateway_cannot_choose_its_image() {
    let error = template("proxy-image", "other:1").unwrap_err();
    assert!(error.contains("supports only these settings"), "{error}");
}
