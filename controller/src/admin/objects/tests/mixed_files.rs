//! Tests of files that have Gateway API objects beside a Service.

use xds_api::maille::v1 as api;

use super::{Fixture, error_text};
use crate::admin::ObjectBackend;
use controller_model::testing::service;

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
async fn check(objects: &[&str], expected: Result<(usize, &str), &str>) {
    let fixture = Fixture::new();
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
    let set = format!("parentRef: {{name: edge}}, listeners: [{HTTP}]");
    let set = object("ListenerSet", &set);

    check(&[&dangling], Ok((2, "has no effect"))).await;
    check(&[&theirs, &dangling], Ok((3, "has no effect"))).await;
    check(&[&theirs, &unsupported], Ok((2, "skipped HTTPRoute"))).await;
    check(&[&theirs_bad], Ok((1, "skipped Gateway"))).await;
    check(&[&set], Ok((1, "skipped ListenerSet"))).await;
    check(&[&theirs_tls, BAD_SECRET], Ok((2, "skipped Secret"))).await;
    check(&[&ours, BAD_SECRET], Ok((2, "skipped Secret"))).await;
    check(&[&ours, &dangling], Err("BackendNotFound")).await;
    check(&[&ours, &unsupported], Err("spec.rules[0].filters")).await;
    check(&[&ours_bad], Err("spec.listeners[0]")).await;
    check(&[&ours_tls, BAD_SECRET], Err("stringData")).await;
}
