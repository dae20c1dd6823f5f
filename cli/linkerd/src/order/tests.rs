#![allow(clippy::unwrap_used)]

use serde_json::json;

use super::*;
use crate::{testing, translate};

/// An application `app` whose Namespace has these annotations.
fn application(namespace: &str, annotations: &str, address: &str) -> String {
    format!(
        "
{{apiVersion: v1, kind: Namespace, metadata: {{name: {namespace}, annotations: {{{annotations}}}}}}}
---
apiVersion: v1
kind: Service
metadata: {{name: app, namespace: {namespace}}}
spec: {{selector: {{app: app}}, ports: [{{port: 80, targetPort: 8080}}, {{port: 90}}]}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: app, namespace: {namespace}}}
spec:
  template:
    metadata: {{labels: {{app: app}}}}
    spec: {{containers: [{{name: app, env: [{{name: URL, value: '{address}'}}]}}]}}
---"
    )
}

const MESHED: &str = "linkerd.io/inject: enabled";
const STRICT: &str =
    "linkerd.io/inject: enabled, config.linkerd.io/default-inbound-policy: all-authenticated";
const ONLY_B: &str = "
apiVersion: policy.linkerd.io/v1beta3
kind: Server
metadata: {name: app, namespace: c}
spec: {podSelector: {matchLabels: {app: app}}, port: 8080}
---
apiVersion: policy.linkerd.io/v1beta1
kind: ServerAuthorization
metadata: {name: app, namespace: c}
spec: {server: {name: app}, client: {meshTLS: {serviceAccounts: [{name: default, namespace: b}]}}}
";

#[track_caller]
fn check(documents: &[String], edges: &[ObservedEdge], audit: bool, expected: &[&str]) {
    let input = testing::input(&documents.concat());
    let describe = |step: &MigrationStep| {
        let calls = step.during_restart.iter().chain(&step.plaintext).map(|it| {
            let (evidence, denial) = (it.evidence.join("+"), it.denied_by.unwrap_or("-"));
            format!(", {}>{} {evidence} {denial}", it.client, it.server)
        });
        step.namespace.clone() + &calls.collect::<String>()
    };
    let steps = propose(&input, &translate(&input, false), edges, audit);
    assert_eq!(Vec::from_iter(steps.iter().map(describe)), expected);
}

#[test]
fn servers_move_first_and_only_ports_that_need_an_identity_deny() {
    let documents = [
        application("a", MESHED, "http://app.b.svc.cluster.local/x,app.c:90"),
        application("b", MESHED, "/srv/app.a"),
        application("c", MESHED, ""),
        application("unmeshed", "", "app.c"),
        application("linkerd", MESHED, "app.c"),
        ONLY_B.to_owned(),
    ];
    for (audit, denial) in [(false, "Maille"), (true, "-")] {
        let first = format!("c, a/app>c/app address -, b/app>c/app policy {denial}");
        check(
            &documents,
            &[],
            audit,
            &[
                &first,
                "b, a/app>b/app address -, a/app>c/app address -",
                "a",
            ],
        );
    }
}

#[test]
fn linkerd_denies_a_call_of_a_cycle_even_in_audit_mode() {
    let documents = [
        application("a", MESHED, "app.b"),
        application("b", STRICT, "app.a"),
    ];
    check(
        &documents,
        &[],
        true,
        &["a, a/app>b/app address Linkerd, b/app>a/app address -", "b"],
    );
}

#[test]
fn a_namespace_that_has_moved_gets_no_step() {
    let documents = [
        application("a", STRICT, "app.b"),
        application("b", "maille.dev/inject: enabled", ""),
    ];
    let edge = json!({"src": "cron", "src_namespace": "a", "dst": "app", "dst_namespace": "a"});
    check(
        &documents,
        &[serde_json::from_value(edge).unwrap()],
        false,
        &["a, a/cron>a/app edges Both"],
    );
}
