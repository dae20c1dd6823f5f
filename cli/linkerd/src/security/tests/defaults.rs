use xds_api::other_meshes::linkerd::{DEFAULT_INBOUND_POLICY, REQUIRE_IDENTITY_PORTS};

use super::*;

const CLOSED: &str = "fallback: true, rules: []";
const OPEN: &str = "fallback: true, rules: [{}]";

fn namespace(policy: &str) -> String {
    object(
        "Namespace",
        &format!("shop, annotations: {{{DEFAULT_INBOUND_POLICY}: {policy}}}"),
        "",
    )
}

fn deployment(name: &str, labels: &str, policy: &str) -> String {
    let metadata = format!(
        "labels: {{version: v1, {labels}}}, annotations: {{{DEFAULT_INBOUND_POLICY}: {policy}}}"
    );
    let template = format!("metadata: {{{metadata}}}, spec: {{containers: [{{name: a}}]}}");
    object(
        "Deployment",
        name,
        &format!("selector: {{matchLabels: {{{labels}}}}}, template: {{{template}}}"),
    )
}

#[test]
fn default_policy_covers_only_ports_without_a_server() {
    run(&[namespace("all-authenticated"), server("")])
        .admits("")
        .has(
            "linkerd-default",
            "fallback: true, rules: [{from: [{identities: ['*']}]}]",
        );
    run(&[namespace("all-unauthenticated")]).has_objects(0);
    run(&[namespace("audit")]).has("linkerd-default", &format!("audit: true, {CLOSED}"));
    run(&[namespace("Deny")])
        .has("linkerd-default", CLOSED)
        .refuses("shop", "not a policy");
}

#[test]
fn cluster_default_also_closes_later_namespaces() {
    let cluster = config("proxy: {defaultInboundPolicy: deny}");
    let settings = |spec| [cluster.clone(), object("MeshSettings", "default", spec)];
    run(&settings("mtls: {mode: Strict}")).has(
        "default",
        "mtls: {mode: Strict}, defaultAuthorization: Deny",
    );
    run_in_mode(&settings(""), true).has("default", "defaultAuthorization: Audit");
    run_in_mode(&settings("defaultAuthorization: Deny"), true)
        .has("default", "defaultAuthorization: Deny");
    run(&[cluster.clone(), server("")])
        .has("linkerd-default", CLOSED)
        .differs("linkerd-config", "replaces");
    run(&[cluster, namespace("audit")]).has("linkerd-default", OPEN);
}

#[test]
fn workload_default_survives_a_release_and_opens_no_other_workload() {
    let with = |labels| {
        run(&[
            namespace("deny"),
            deployment("a", "app: a", "all-unauthenticated"),
            deployment("b", labels, "null"),
        ])
    };
    let (name, labels) = ("linkerd-default-deployment-a", "matchLabels: {app: a}");
    with("app: b").has(name, &format!("selector: {{{labels}}}, {OPEN}"));
    let exclusion = "matchExpressions: [{key: role, operator: NotIn, values: [db]}]";
    with("app: a, role: db").has(
        name,
        &format!("selector: {{{labels}, {exclusion}}}, {OPEN}"),
    );
    with("app: a")
        .has(name, &format!("selector: {{{labels}}}, {CLOSED}"))
        .refuses("a", "no label");
}

#[test]
fn listed_ports_require_an_identity() {
    let with =
        |ports| run(&[namespace(ports).replace(DEFAULT_INBOUND_POLICY, REQUIRE_IDENTITY_PORTS)]);
    let rules = "{to: [{notPorts: [22, 80, 81]}]}, {from: [{identities: ['*']}]}";
    with("'22, 80-81'").has(
        "linkerd-default",
        &format!("fallback: true, rules: [{rules}]"),
    );
    with("http")
        .has("linkerd-default", CLOSED)
        .refuses("shop", "not a port");
}

#[test]
fn output_for_one_namespace_closes_no_other() {
    let documents = [
        config("proxy: {defaultInboundPolicy: deny}"),
        object(
            "EgressNetwork",
            "all, namespace: linkerd-egress",
            "trafficPolicy: Deny",
        ),
        object("Namespace", "bank", ""),
        server(""),
    ];
    let (mut input, mut migration) = (testing::input(&documents.concat()), Migration::default());
    input.only_namespace = Some("shop".to_owned());
    translate(&input, false, &mut migration);
    Translated(migration).has(
        "default",
        "egress: {mode: Allow, overrides: [{namespace: shop, mode: Deny}]}",
    );
}
