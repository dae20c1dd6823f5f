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

#[test]
fn a_listing_for_one_resource_omits_the_objects_of_others() {
    let mut log = TestLog::new();
    let web = format!("{}{POLICY}---\n{ROUTE}", service("web"));
    let text = format!("{web}---\n{}", web.replace("web", "api"));
    log.put(&text).into_result().unwrap();
    let sidecar = Command::Register(instance("web-1", 1));
    log.run(sidecar).into_result().unwrap();
    let check = |kind: &str, name: &str, expected: &[&str]| {
        for listed_kind in [Kind::HttpRoute, Kind::TrafficPolicy] {
            let request = api::GetRequest {
                kind: listed_kind.name().to_owned(),
                related_to: Some(api::TrafficSelector {
                    namespace: "default".to_owned(),
                    kind: kind.to_owned(),
                    name: name.to_owned(),
                }),
                ..Default::default()
            };
            let listed = list(log.state.mesh(), &LimitedProxies::default(), &request).unwrap();
            let names = Vec::from_iter(listed.iter().map(|it| it.name.as_str()));
            assert_eq!(names, expected, "{listed_kind} of {kind} {name}");
        }
    };
    check("Service", "api", &["api"]);
    check("Workload", "web-1", &["web"]);
    check("Deployment", "other", &[]);
}

#[test]
fn a_listing_for_one_resource_has_the_policies_of_its_whole_namespace() {
    let mut log = TestLog::new();
    let policy = "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {name: all}\nspec: {rules: [{from: [{namespaces: [edge]}]}]}\n";
    let text = format!("{}{policy}", service("web"));
    log.put(&text).into_result().unwrap();
    let request = api::GetRequest {
        kind: Kind::AuthorizationPolicy.name().to_owned(),
        related_to: Some(api::TrafficSelector {
            namespace: "default".to_owned(),
            kind: "Service".to_owned(),
            name: "web".to_owned(),
        }),
        ..Default::default()
    };
    let listed = list(log.state.mesh(), &LimitedProxies::default(), &request).unwrap();
    let names = Vec::from_iter(listed.iter().map(|object| object.name.as_str()));
    assert_eq!(names, ["all"]);
}
