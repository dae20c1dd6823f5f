//! What is shown of an object that not all clients keep.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::model::Command;
use crate::model::tests::{Log, instance, observe::own_settings, service};

const POLICY: &str = "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {name: web}\nspec: {targetRef: {name: web}, connectTimeout: 2s}\n";
const ROUTE: &str = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: web}\nspec: {parentRefs: [{kind: Service, name: web}], rules: [{filters: [{type: URLRewrite, urlRewrite: {hostname: other.test}}], backendRefs: [{name: web, port: 80}]}]}\n";

#[test]
fn what_some_clients_do_otherwise_is_shown() {
    let mut log = Log::new();
    let text = format!("{}{POLICY}---\n{ROUTE}", service("web"));
    log.put(&text).accepted().unwrap();
    let mut program = instance("web-1", 1);
    program.mesh = MeshMode::Grpc as i32;
    let check = |log: &Log, kind: Kind, conditions: &str, expected: &str| {
        let request = api::GetRequest {
            kind: kind.name().to_owned(),
            name: "web".to_owned(),
            ..Default::default()
        };
        let [shown] = &list(log.state.mesh(), &request).unwrap()[..] else {
            panic!("there is one {kind}");
        };
        let warnings = shown.columns.iter().position(|one| one == "warnings");
        let warnings = &shown.cells[warnings.unwrap()];
        assert!(warnings.starts_with(expected), "{warnings}");
        let text: Value = serde_json::from_str(&shown.json).unwrap();
        let all = text.pointer(conditions).unwrap().as_array().unwrap();
        let condition = all.iter().find(|one| one["type"] == "PartiallyKept");
        let message = condition.map_or("", |one| one["message"].as_str().unwrap());
        assert_eq!(message, warnings);
    };
    let of_route = "/status/parents/0/conditions";
    check(&log, Kind::TrafficPolicy, "/status/conditions", "");
    check(&log, Kind::HttpRoute, of_route, "");
    log.run(Command::Register(program)).accepted().unwrap();
    let told = "spec.connectTimeout: `TrafficPolicy.connectTimeout`: ignored";
    check(&log, Kind::TrafficPolicy, "/status/conditions", told);
    let told = "spec.rules[0].filters[0]: `URLRewrite`: rejected";
    check(&log, Kind::HttpRoute, of_route, told);
}

#[test]
fn a_service_says_where_plain_text_is_taken() {
    let mut log = Log::new();
    log.put(&service("web")).accepted().unwrap();
    let sidecar = Command::Register(instance("web-1", 1));
    log.run(sidecar).accepted().unwrap();
    let mut check = |mtls: &str, expected: &str| {
        let settings = own_settings(&format!("{{mtls: {mtls}}}"));
        log.run(settings).accepted().unwrap();
        let request = api::GetRequest {
            kind: "Service".to_owned(),
            ..Default::default()
        };
        let shown = list(log.state.mesh(), &request).unwrap();
        let text: Value = serde_json::from_str(&shown[0].json).unwrap();
        assert_eq!(text["status"]["endpoints"][0]["mtls"], expected, "{mtls}");
    };
    check("{mode: Permissive}", "Permissive");
    check("{mode: Strict}", "Strict");
    // The Service's own port is another one.
    let of = |port: u16| {
        format!(
            "{{mode: Strict, overrides: [{{namespace: default, ports: [{port}], mode: Permissive}}]}}"
        )
    };
    check(&of(8080), "Permissive");
    check(&of(80), "Strict");
}
