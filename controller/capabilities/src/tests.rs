//! Tests of the client support warnings, and the generator of the reference page.
#![allow(clippy::unwrap_used)]

use std::fmt::Write;

use super::*;
use controller_model::testing::{TestLog, instance};
use controller_model::{Command, MeshMode};

const PAGE_HEADER: &str = "\
<!-- Generated from controller/capabilities/src/table.rs. Do not edit; run the tests with UPDATE_DOCS=1. -->

# Client support

Maille configures three kinds of xDS client: its own `maille-proxy`, [Envoy](../guides/envoy.md) and
[proxyless gRPC](../guides/proxyless-grpc.md) applications. The table shows how each of them handles
each feature. A Gateway is always served by `maille-proxy`, so the routes and policies that only
Gateways use have no such differences.

- **supported**: the feature works as documented.
- **ignored**: the setting is not sent to the client.
- **rejected**: affected requests fail, because ignoring the setting would misroute them.
- Any other text describes how the client's behaviour differs.

If a resource uses a feature that differs for a kind of client present in the mesh, `maille apply`
prints a warning. The warning also appears in `maille get -o wide` and in the resource's
`PartiallySupported` condition.

| Feature | maille-proxy | Envoy | Proxyless gRPC |
|---|---|---|---|
";

const GAPS_HEADER: &str = "
## Policies that a proxy cannot enforce

A proxy that cannot enforce a security policy denies the traffic. A proxy that cannot enforce
another policy serves the traffic without it. While such a proxy is connected, `maille diff`,
`maille apply`, `kubectl apply` and the resource's `Enforced` condition name it, and so does the
check `proxies-enforce`.

| Feature | Clients | Consequence | `maille check` |
|---|---|---|---|
";

/// Generates `docs/reference/client-support.md`.
fn page() -> String {
    let mut page = String::from(PAGE_HEADER);
    for row in &TABLE {
        let [native, envoy, grpc] = Dialect::ALL.map(|dialect| row.support(dialect));
        writeln!(page, "| {} | {native} | {envoy} | {grpc} |", row.label).unwrap();
    }
    page.push_str(GAPS_HEADER);
    for rule in gaps::GAP_RULES {
        let clients = rule
            .clients
            .iter()
            .filter(|client| rule.reported_as(**client) == Some(**client));
        let clients = clients.map(|client| client.name()).collect::<Vec<_>>();
        let (label, clients, consequence) = (rule.label, clients.join(", "), rule.consequence);
        let result = if rule.denies { "fails" } else { "warns" };
        writeln!(
            page,
            "| {label} | {clients} | They {consequence}. | {result} |"
        )
        .unwrap();
    }
    page
}

fn warning_paths(log: &TestLog, spec: &str) -> Vec<String> {
    let text = format!(
        "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {{name: p, namespace: shop}}\nspec: {{targetRef: {{name: web}}, {spec}}}\n"
    );
    let parsed = controller_model::manifest::read([("p.yaml", text.as_str())]);
    assert!(parsed.problems.is_empty(), "{:?}", parsed.problems);
    let found = warnings(log.state.mesh(), &parsed.objects[0].object);
    found.into_iter().map(|(path, _)| path).collect()
}

#[test]
fn envoy_differences_are_reported_only_if_the_mesh_has_envoys() {
    let mut log = TestLog::new();
    let reset = "retries: {attempts: 1, on: [reset]}";
    let peak = "balancer: {type: peakEwma}";
    assert!(warning_paths(&log, reset).is_empty());
    let mut envoy = instance("web-1", 1);
    envoy.mesh = 2;
    log.run(Command::Register(envoy)).into_result().unwrap();
    assert_eq!(warning_paths(&log, reset), ["spec.retries.on"]);
    assert_eq!(warning_paths(&log, peak), ["spec.balancer.type"]);
    assert!(
        warning_paths(
            &log,
            "retries: {attempts: 1, on: [gateway-error]}, balancer: {type: maglev}"
        )
        .is_empty()
    );
}

#[test]
fn grpc_differences_are_reported_only_if_the_mesh_has_grpc_apps() {
    let mut log = TestLog::new();
    let check = |log: &TestLog, spec: &str, expected: &[&str]| {
        assert_eq!(warning_paths(log, spec), expected, "{spec}");
    };
    check(&log, "connectTimeout: 2s", &[]);
    let mut grpc_app = instance("web-1", 1);
    grpc_app.mesh = MeshMode::Grpc as i32;
    log.run(Command::Register(grpc_app)).into_result().unwrap();
    check(&log, "connectTimeout: 2s", &["spec.connectTimeout"]);
    check(&log, "limits: {maxRequests: 3}", &[]);
    check(&log, "limits: {maxConnections: 3}", &["spec.limits"]);
    check(&log, "ejection: {consecutiveErrors: 3}", &["spec.ejection"]);
    check(&log, "timeout: 1s", &[]);
    let retries = |on: &str| format!("retries: {{attempts: 1, on: [{on}]}}");
    check(&log, &retries("unavailable"), &[]);
    check(&log, &retries("gateway-error"), &["spec.retries.on"]);
    check(&log, &retries("503"), &["spec.retries.on"]);
    let attempts = |count: u32| format!("retries: {{attempts: {count}, on: [unavailable]}}");
    check(&log, &attempts(4), &[]);
    check(&log, &attempts(5), &["spec.retries.attempts"]);
    check(
        &log,
        "retries: {attempts: 1, on: [unavailable], perTryTimeout: 1s}",
        &["spec.retries.perTryTimeout"],
    );
    check(&log, "balancer: {type: ringHash, hashHeader: x-user}", &[]);
    check(
        &log,
        "balancer: {type: leastRequest}",
        &["spec.balancer.type"],
    );
    check(&log, "balancer: {type: peakEwma}", &["spec.balancer.type"]);
    check(&log, "balancer: {}", &[]);
}

#[test]
fn unsupported_regex_is_reported_with_its_field_path() {
    let text = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: r}\nspec: {parentRefs: [{kind: Service, name: web}], rules: [{matches: [{path: {type: RegularExpression, value: '/a{1001}'}}]}]}\n";
    let parsed = controller_model::manifest::read([("r.yaml", text)]);
    assert!(parsed.problems.is_empty(), "{:?}", parsed.problems);
    let mut log = TestLog::new();
    let get_warnings = |log: &TestLog| warnings(log.state.mesh(), &parsed.objects[0].object);
    assert_eq!(get_warnings(&log), []);
    let mut grpc_app = instance("web-1", 1);
    grpc_app.mesh = 3;
    log.run(Command::Register(grpc_app)).into_result().unwrap();
    let [(path, text)] = &get_warnings(&log)[..] else {
        panic!("{:?}", get_warnings(&log));
    };
    assert_eq!(path, "spec.rules[0].matches[0].path.value");
    assert!(
        text.ends_with("(this mesh has proxyless gRPC applications)"),
        "{text}"
    );
}

#[test]
fn client_support_page_is_up_to_date() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/client-support.md"
    );
    let generated = page();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &generated).unwrap();
    }
    assert!(
        generated == std::fs::read_to_string(path).unwrap_or_default(),
        "docs/reference/client-support.md is out of date; run this test with UPDATE_DOCS=1 to rewrite it"
    );
}
