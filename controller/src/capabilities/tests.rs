//! What is said of objects, and the page.
#![allow(clippy::unwrap_used)]

use std::fmt::Write;

use super::*;
use crate::model::Command;
use crate::model::tests::{Log, instance};

const HEAD: &str = "\
<!-- Generated from controller/src/capabilities/table.rs. Do not edit; run the tests with UPDATE_DOCS=1. -->

# Client support

Maille configures three kinds of xDS client: its own `maille-proxy`, [Envoy](../guides/envoy.md) and
[proxyless gRPC](../guides/proxyless-grpc.md) applications. The table shows how each of them handles
each feature.

- **supported**: the feature works as documented.
- **ignored**: the setting is not sent to the client.
- **rejected**: affected requests fail, because ignoring the setting would misroute them.
- Any other text describes how the client's behaviour differs.

If a resource uses a feature that differs for a kind of client present in the mesh, `maille apply`
prints a warning. The warning also appears in `maille get -o wide` and in the resource's
`PartiallyKept` condition.

| Feature | maille-proxy | Envoy | Proxyless gRPC |
|---|---|---|---|
";

/// Generates `docs/reference/client-support.md`.
fn page() -> String {
    let mut page = String::from(HEAD);
    for row in &TABLE {
        let [native, envoy, grpc] = Dialect::ALL.map(|dialect| row.kept_by(dialect));
        writeln!(page, "| {} | {native} | {envoy} | {grpc} |", row.what).unwrap();
    }
    page
}

fn said(mesh: &Log, spec: &str) -> Vec<String> {
    let text = format!(
        "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {{name: p, namespace: shop}}\nspec: {{targetRef: {{name: web}}, {spec}}}\n"
    );
    let reading = crate::manifest::read([("p.yaml", text.as_str())]);
    assert!(reading.problems.is_empty(), "{:?}", reading.problems);
    let found = warnings(mesh.state.mesh(), &reading.objects[0].object);
    found.into_iter().map(|(path, _)| path).collect()
}

#[test]
fn what_an_envoy_does_otherwise_is_said_where_there_are_envoys() {
    let mut log = Log::new();
    let reset = "retries: {attempts: 1, on: [reset]}";
    let peak = "balancer: {type: peakEwma}";
    assert!(said(&log, reset).is_empty());
    let mut envoy = instance("web-1", 1);
    envoy.mesh = 2;
    log.run(Command::Register(envoy)).accepted().unwrap();
    assert_eq!(said(&log, reset), ["spec.retries.on"]);
    assert_eq!(said(&log, peak), ["spec.balancer.type"]);
    assert!(
        said(
            &log,
            "retries: {attempts: 1, on: [gateway-error]}, balancer: {type: maglev}"
        )
        .is_empty()
    );
}

#[test]
fn what_a_grpc_program_does_otherwise_is_said_where_there_are_some() {
    let mut log = Log::new();
    let check = |log: &Log, spec: &str, expected: &[&str]| {
        assert_eq!(said(log, spec), expected, "{spec}");
    };
    check(&log, "connectTimeout: 2s", &[]);
    let mut program = instance("web-1", 1);
    program.mesh = MeshMode::Grpc as i32;
    log.run(Command::Register(program)).accepted().unwrap();
    check(&log, "connectTimeout: 2s", &["spec.connectTimeout"]);
    check(&log, "limits: {maxRequests: 3}", &[]);
    check(&log, "limits: {maxConnections: 3}", &["spec.limits"]);
    check(&log, "ejection: {consecutiveErrors: 3}", &["spec.ejection"]);
    check(&log, "timeout: 1s", &[]);
    let retries = |on: &str| format!("retries: {{attempts: 1, on: [{on}]}}");
    check(&log, &retries("unavailable"), &[]);
    check(&log, &retries("gateway-error"), &["spec.retries.on"]);
    check(&log, &retries("503"), &["spec.retries.on"]);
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
}

#[test]
fn an_expression_that_others_read_otherwise_is_said_where_it_stands() {
    let text = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: r}\nspec: {parentRefs: [{kind: Service, name: web}], rules: [{matches: [{path: {type: RegularExpression, value: '/a{1001}'}}]}]}\n";
    let reading = crate::manifest::read([("r.yaml", text)]);
    assert!(reading.problems.is_empty(), "{:?}", reading.problems);
    let mut log = Log::new();
    let said = |log: &Log| warnings(log.state.mesh(), &reading.objects[0].object);
    assert_eq!(said(&log), []);
    let mut program = instance("web-1", 1);
    program.mesh = 3;
    log.run(Command::Register(program)).accepted().unwrap();
    let [(path, text)] = &said(&log)[..] else {
        panic!("{:?}", said(&log));
    };
    assert_eq!(path, "spec.rules[0].matches[0].path.value");
    assert!(
        text.ends_with("(this mesh has proxyless gRPC applications)"),
        "{text}"
    );
}

#[test]
fn the_page_is_made_from_the_table() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../docs/reference/client-support.md"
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
