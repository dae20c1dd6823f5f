//! Tests of files that have Gateway API objects beside a Service.

use xds_api::maille::v1 as api;

use super::{Fixture, error_text};
use crate::admin::ObjectBackend;
use controller_core::consensus::Consensus;
use controller_model::Command;
use controller_model::command::SetLevel;
use controller_model::testing::service;
use controller_model::testing::upgrade::member;

const BAD_SECRET: &str =
    "{apiVersion: v1, kind: Secret, metadata: {name: tls}, stringData: {tls.crt: x, tls.key: x}}";
const HTTP: &str = "{name: http, port: 80, protocol: HTTP}";
const HTTPS: &str =
    "{name: https, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: tls}]}}";

fn object(kind: &str, spec: &str) -> String {
    let version = "gateway.networking.k8s.io/v1";
    format!("{{apiVersion: {version}, kind: {kind}, metadata: {{name: edge}}, spec: {{{spec}}}}}")
}

fn gateway(class: &str, listener: &str) -> String {
    let spec = format!("gatewayClassName: {class}, listeners: [{listener}]");
    object("Gateway", &spec)
}

fn route(parents: &str, rule: &str) -> String {
    let spec = format!("parentRefs: [{parents}], hostnames: [a.test], rules: [{{{rule}}}]");
    object("HTTPRoute", &spec)
}

/// Applies and deletes a Service and `objects`. Expects the number of stored objects and a part of
/// a warning, or else a part of an error.
async fn check(level: u32, objects: &[&str], expected: Result<(usize, &str), &str>) {
    let fixture = Fixture::new();
    if level > 1 {
        let command = Command::SetLevel(SetLevel { level });
        let proposal = fixture.principal.proposal((String::new(), 0), command);
        let applied = fixture.consensus.propose(proposal).await.unwrap();
        applied.into_result().unwrap();
    }
    let text = service("web") + &objects.join("\n---\n");
    let (applied, (count, warning)) = match (fixture.apply(&text).await, expected) {
        (Ok(applied), Ok(expected)) => (applied, expected),
        (Err(status), Err(part)) if error_text(&status).contains(part) => return,
        (actual, _) => panic!("{text}: {actual:?}"),
    };
    assert_eq!(applied.results.len(), count, "{text}: {applied:?}");
    let warnings = applied.warnings.join("\n");
    assert!(warnings.contains(warning), "{text}: {warnings}");
    let file = "mesh.yaml".to_owned();
    let request = api::DeleteRequest {
        documents: vec![api::Document { file, text }],
        ..api::DeleteRequest::default()
    };
    let deleted = fixture.objects.delete(&fixture.principal, request).await;
    assert_eq!(deleted.unwrap().results.len(), count);
}

#[tokio::test]
async fn only_the_objects_of_our_own_gateways_can_fail_a_mixed_file() {
    let (ours, ours_tls) = (gateway("maille", HTTP), gateway("maille", HTTPS));
    let (theirs, theirs_tls) = (gateway("other", HTTP), gateway("other", HTTPS));
    let (ours_bad, theirs_bad) = (gateway("maille", "{x: 1}"), gateway("other", "{x: 1}"));
    let dangling = route("{name: edge}", "backendRefs: [{name: gone, port: 80}]");
    let unsupported = route("{name: edge}", "filters: [{type: Unknown}]");
    let parents = "{name: edge}, {kind: Service, name: web}";
    let both = route(parents, "backendRefs: [{name: web, port: 80}]");
    let set = format!("parentRef: {{name: edge}}, listeners: [{HTTP}]");
    let set = object("ListenerSet", &set);

    check(1, &[&ours], Err("needs feature level 2")).await;
    check(1, &[&theirs, &dangling], Ok((1, "feature level 2"))).await;
    check(1, &[&both], Ok((2, "feature level 2"))).await;
    check(1, &[&ours_bad, BAD_SECRET], Ok((1, "skipped Gateway"))).await;
    check(2, &[&dangling], Ok((2, "has no effect"))).await;
    check(2, &[&theirs, &dangling], Ok((3, "has no effect"))).await;
    check(2, &[&theirs, &unsupported], Ok((2, "skipped HTTPRoute"))).await;
    check(2, &[&theirs_bad], Ok((1, "skipped Gateway"))).await;
    check(2, &[&set], Ok((1, "skipped ListenerSet"))).await;
    check(2, &[&theirs_tls, BAD_SECRET], Ok((2, "skipped Secret"))).await;
    check(2, &[&ours, BAD_SECRET], Ok((2, "skipped Secret"))).await;
    check(2, &[&ours, &dangling], Err("BackendNotFound")).await;
    check(2, &[&ours, &unsupported], Err("spec.rules[0].filters")).await;
    check(2, &[&ours_bad], Err("spec.listeners[0]")).await;
    check(2, &[&ours_tls, BAD_SECRET], Err("stringData")).await;
}

#[tokio::test]
async fn only_our_own_gateway_makes_a_mixed_file_finalize_an_upgrade() {
    let namespace = "{apiVersion: v1, kind: Namespace, metadata: {name: shop}}".to_owned();
    let (ours, theirs) = (gateway("maille", HTTP), gateway("other", HTTP));
    for (object, is_finalizing) in [(namespace, false), (theirs, false), (ours, true)] {
        let fixture = Fixture::new();
        fixture.consensus.write(member(1, xds_api::node::LEVEL));
        let (file, text) = ("mesh.yaml".to_owned(), service("web") + &object);
        let request = api::ApplyRequest {
            documents: vec![api::Document { file, text }],
            dry_run: true,
            ..api::ApplyRequest::default()
        };
        let applied = fixture.objects.apply(&fixture.principal, request).await;
        let applied = applied.unwrap();
        let is_warned = applied.warnings.join("").contains("finalizes the upgrade");
        let expected = (1 + usize::from(is_finalizing), is_finalizing);
        assert_eq!((applied.results.len(), is_warned), expected, "{applied:?}");
    }
}
