//! Tests of the policies that are suggested for observed traffic.
#![allow(clippy::unwrap_used)]

use clap::Parser;
use serde_json::{Value, json};
use xds_api::maille::v1::flow::Protocol;
use xds_api::maille::v1::party::Kind;
use xds_api::maille::v1::{Flow, Mesh, Party, TrafficRow, TrafficStats, WorkloadSummary};

use super::suggest;
use crate::args::traffic::AuthzSuggest;

#[derive(Parser)]
struct SuggestCommand {
    #[command(flatten)]
    args: AuthzSuggest,
}

fn identity(account: &str) -> String {
    format!("spiffe://test.mesh/ns/shop/sa/{account}")
}

fn host(name: &str) -> Party {
    Party {
        kind: Kind::Workload.into(),
        namespace: "shop".to_owned(),
        name: name.to_owned(),
        mesh: Mesh::Native.into(),
        ..Party::default()
    }
}

fn pod(owner: &str, name: &str) -> Party {
    Party {
        owner_kind: "Deployment".to_owned(),
        owner_name: owner.to_owned(),
        ..host(name)
    }
}

fn deployment(name: &str) -> Party {
    pod(name, "")
}

/// Describes a workload whose labels are written as `key=value key=value`.
fn workload(party: Party, labels: &str) -> WorkloadSummary {
    let labels = labels.split(' ').map(|it| it.split_once('=').unwrap());
    WorkloadSummary {
        party: Some(party),
        labels: labels
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect(),
        ..WorkloadSummary::default()
    }
}

/// Returns five allowed requests over mTLS from the Deployment `client`.
fn call(client: &str, server: Party, operation: &str) -> TrafficRow {
    TrafficRow {
        flow: Some(Flow {
            client: Some(Party {
                identity: identity(client),
                ..deployment(client)
            }),
            server: Some(server),
            port: 8080,
            mtls: true,
            operation: operation.to_owned(),
            ..Flow::default()
        }),
        stats: Some(TrafficStats {
            requests: 5,
            ..TrafficStats::default()
        }),
        ..TrafficRow::default()
    }
}

/// Returns the rule that lets `clients` get a path. Without clients, it admits anyone.
fn rule(clients: &[&str], path: &str) -> Value {
    let to = json!([{"ports": [8080], "methods": ["GET"], "paths": [path]}]);
    let identities: Vec<String> = clients.iter().copied().map(identity).collect();
    if identities.is_empty() {
        json!({"to": to})
    } else {
        json!({"from": [{"identities": identities}], "to": to})
    }
}

/// Returns a policy that selects `app=api`.
fn policy(name: &str, rules: &[Value]) -> Value {
    json!({
        "apiVersion": "maille.dev/v1alpha1",
        "kind": "AuthorizationPolicy",
        "metadata": {"name": name, "namespace": "shop"},
        "spec": {"selector": {"matchLabels": {"app": "api"}}, "rules": rules},
    })
}

/// Checks the policies, and the start of each warning.
#[track_caller]
fn check(
    flags: &[&str],
    rows: &[TrafficRow],
    workloads: &[WorkloadSummary],
    policies: &[Value],
    warnings: &[&str],
) {
    let command = SuggestCommand::parse_from(["suggest"].iter().chain(flags).copied());
    let suggestion = suggest(&command.args, rows, workloads);
    assert_eq!(json!(suggestion.policies), json!(policies));
    let actual = suggestion.warnings;
    assert_eq!(actual.len(), warnings.len(), "{actual:?}");
    for (warning, start) in actual.iter().zip(warnings) {
        assert!(warning.starts_with(*start), "{warning}");
    }
}

#[test]
fn selector_omits_volatile_labels_and_those_that_differ_between_pods() {
    let shared = "app=api pod-template-hash=7d9f maille.dev/injected=true";
    let workloads = [
        workload(pod("api", "api-1"), &format!("{shared} track=stable")),
        workload(pod("api", "api-2"), &format!("{shared} track=canary")),
    ];
    let rows = [call("web", deployment("api"), "GET /cart")];
    let expected = [policy("allow-api", &[rule(&["web"], "/cart")])];
    check(&[], &rows, &workloads, &expected, &[]);
}

#[test]
fn server_with_only_volatile_labels_gets_no_policy() {
    let workloads = [workload(pod("api", "api-1"), "pod-template-hash=7d9f")];
    let rows = [call("web", deployment("api"), "GET /cart")];
    let warning = "no policy for shop/deploy/api";
    check(&[], &rows, &workloads, &[], &[warning]);
}

#[test]
fn replicas_on_hosts_share_a_policy() {
    let workloads = ["api-1", "api-2"].map(|name| workload(host(name), "app=api"));
    let rows = [
        call("web", host("api-1"), "GET /cart"),
        call("mail", host("api-2"), "GET /cart"),
    ];
    let rules = [rule(&["mail", "web"], "/cart")];
    let expected = [policy("allow-workload-api-1", &rules)];
    check(&[], &rows, &workloads, &expected, &[]);
}

#[test]
fn plaintext_is_omitted_with_a_warning_unless_allowed() {
    let workloads = [workload(pod("api", "api-1"), "app=api")];
    let mut plaintext = call("legacy", deployment("api"), "GET /status");
    let flow = plaintext.flow.as_mut().unwrap();
    (flow.mtls, flow.client) = (false, Some(deployment("legacy")));
    let rows = [call("web", deployment("api"), "GET /cart"), plaintext];
    let strict = [policy("allow-api", &[rule(&["web"], "/cart")])];
    let warning = "plaintext traffic from shop/deploy/legacy to shop/deploy/api is not admitted";
    check(&[], &rows, &workloads, &strict, &[warning]);
    let rules = [rule(&["web"], "/cart"), rule(&[], "/status")];
    let permissive = [policy("allow-api", &rules)];
    check(&["--allow-plaintext"], &rows, &workloads, &permissive, &[]);
}

#[test]
fn denied_traffic_is_not_admitted() {
    let workloads = [workload(pod("api", "api-1"), "app=api")];
    let mut denied = call("mail", deployment("api"), "GET /admin");
    denied.stats.as_mut().unwrap().denied = 5;
    let rows = [denied, call("web", deployment("api"), "GET /cart")];
    check(&[], &rows[..1], &workloads, &[], &[]);
    let expected = [policy("allow-api", &[rule(&["web"], "/cart")])];
    check(&[], &rows, &workloads, &expected, &[]);
}

#[test]
fn selector_that_also_selects_another_workload_warns() {
    let workloads = [
        workload(pod("api", "api-1"), "app=api"),
        workload(pod("worker", "worker-1"), "app=api role=worker"),
        workload(pod("web", "web-1"), "app=web"),
    ];
    let rows = [call("web", deployment("api"), "GET /cart")];
    let expected = [policy("allow-api", &[rule(&["web"], "/cart")])];
    let warning = "the policy for shop/deploy/api also selects shop/deploy/worker";
    check(&[], &rows, &workloads, &expected, &[warning]);
}

#[test]
fn traffic_that_proves_no_need_adds_nothing_to_a_policy() {
    type Edit = fn(&mut Flow, &mut TrafficStats);
    fn opaque(flow: &mut Flow, stats: &mut TrafficStats) {
        flow.set_protocol(Protocol::Tcp);
        (flow.operation, stats.client_bytes) = (String::new(), 1);
    }
    let cases: [(&str, Edit, &[&str]); 8] = [
        ("mail", |flow, _| flow.error = "connect".into(), &[]),
        ("mail", |flow, _| flow.error = "not_http".into(), &[]),
        ("web", opaque, &["allow-api admits only the listed"]),
        (
            "mail",
            |flow, _| flow.set_protocol(Protocol::Tcp),
            &["a connection without data from shop/deploy/mail"],
        ),
        ("web", |flow, _| flow.operation.clear(), &["some traffic"]),
        (
            "mail",
            |flow, _| flow.operation = "GET /a/../admin".into(),
            &["`GET /a/../admin` from"],
        ),
        (
            "web",
            |flow, _| flow.operation = "GET /{id}".into(),
            &["`GET /{id}` from"],
        ),
        (
            "mail",
            |flow, stats| {
                flow.server.as_mut().unwrap().set_mesh(Mesh::Envoy);
                stats.statuses.get_or_insert_default().add(403, 5);
            },
            &["traffic that got only denials"],
        ),
    ];
    let workloads = [workload(pod("api", "api-1"), "app=api")];
    let expected = [policy("allow-api", &[rule(&["web"], "/cart")])];
    for (client, edit, warnings) in cases {
        let mut row = call(client, deployment("api"), "GET /admin");
        edit(row.flow.as_mut().unwrap(), row.stats.as_mut().unwrap());
        let rows = [row, call("web", deployment("api"), "GET /cart")];
        check(&[], &rows, &workloads, &expected, warnings);
    }
}

#[test]
fn a_server_that_stays_open_is_named() {
    let workloads = [workload(pod("api", "api-1"), "app=api")];
    let rows = [call("web", deployment("api"), "GET /{id}")];
    let warnings = ["`GET /{id}` from", "no rules for shop/deploy/api"];
    check(&[], &rows, &workloads, &[], &warnings);
}

#[test]
fn a_long_window_admits_a_nightly_job_and_keeps_the_paths_of_other_clients() {
    let workloads = [workload(pod("api", "api-1"), "app=api")];
    let rows = [
        call("nightly", deployment("api"), ""),
        call("web", deployment("api"), ""),
        call("web", deployment("api"), "GET /cart"),
    ];
    let nightly =
        json!({"from": [{"identities": [identity("nightly")]}], "to": [{"ports": [8080]}]});
    let expected = [policy("allow-api", &[nightly, rule(&["web"], "/cart")])];
    let warnings = [
        "allow-api admits only the recent",
        "allow-api allows every path",
    ];
    check(&["-t", "24h"], &rows, &workloads, &expected, &warnings);
}
