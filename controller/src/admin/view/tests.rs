//! Views of objects that some clients do not fully support, and of mTLS modes.
#![allow(clippy::unwrap_used)]

use super::*;
use controller_model::Command;
use controller_model::testing::{TestLog, instance, observe::user_settings, service};

const POLICY: &str = "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {name: web}\nspec: {targetRef: {name: web}, connectTimeout: 2s}\n";
const ROUTE: &str = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: web}\nspec: {parentRefs: [{kind: Service, name: web}], rules: [{filters: [{type: URLRewrite, urlRewrite: {hostname: other.test}}], backendRefs: [{name: web, port: 80}]}]}\n";

#[test]
fn settings_that_some_clients_do_not_support_are_reported() {
    let mut log = TestLog::new();
    let text = format!("{}{POLICY}---\n{ROUTE}", service("web"));
    log.put(&text).into_result().unwrap();
    let mut grpc_app = instance("web-1", 1);
    grpc_app.mesh = MeshMode::Grpc as i32;
    let check = |log: &TestLog, kind: Kind, conditions: &str, expected: &str| {
        let request = api::GetRequest {
            kind: kind.name().to_owned(),
            name: "web".to_owned(),
            ..Default::default()
        };
        let [listed] = &list(log.state.mesh(), &LimitedProxies::default(), &request).unwrap()[..]
        else {
            panic!("expected exactly one {kind}");
        };
        let warnings = listed.columns.iter().position(|item| item == "warnings");
        let warnings = &listed.cells[warnings.unwrap()];
        assert!(warnings.starts_with(expected), "{warnings}");
        let text: Value = serde_json::from_str(&listed.json).unwrap();
        let entries = text.pointer(conditions).unwrap().as_array().unwrap();
        let condition = entries.iter().find(|item| item["type"] == "PartiallyKept");
        let message = condition.map_or("", |item| item["message"].as_str().unwrap());
        assert_eq!(message, warnings);
    };
    let route_conditions = "/status/parents/0/conditions";
    check(&log, Kind::TrafficPolicy, "/status/conditions", "");
    check(&log, Kind::HttpRoute, route_conditions, "");
    log.run(Command::Register(grpc_app)).into_result().unwrap();
    let warning = "spec.connectTimeout: `TrafficPolicy.connectTimeout`: ignored";
    check(&log, Kind::TrafficPolicy, "/status/conditions", warning);
    let warning = "spec.rules[0].filters[0]: `URLRewrite`: rejected";
    check(&log, Kind::HttpRoute, route_conditions, warning);
}

#[test]
fn service_status_shows_which_endpoints_accept_plaintext() {
    let mut log = TestLog::new();
    log.put(&service("web")).into_result().unwrap();
    let sidecar = Command::Register(instance("web-1", 1));
    log.run(sidecar).into_result().unwrap();
    let mut check = |mtls: &str, expected: &str| {
        let settings = user_settings(&format!("{{mtls: {mtls}}}"));
        log.run(settings).into_result().unwrap();
        let request = api::GetRequest {
            kind: "Service".to_owned(),
            ..Default::default()
        };
        let listed = list(log.state.mesh(), &LimitedProxies::default(), &request).unwrap();
        let text: Value = serde_json::from_str(&listed[0].json).unwrap();
        assert_eq!(text["status"]["endpoints"][0]["mtls"], expected, "{mtls}");
    };
    check("{mode: Permissive}", "Permissive");
    check("{mode: Strict}", "Strict");
    // The override applies to the target port, not to the Service port.
    let permissive_port = |port: u16| {
        format!(
            "{{mode: Strict, overrides: [{{namespace: default, ports: [{port}], mode: Permissive}}]}}"
        )
    };
    check(&permissive_port(8080), "Permissive");
    check(&permissive_port(80), "Strict");
}
