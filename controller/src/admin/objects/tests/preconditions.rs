//! Tests of the rules that the state machine does not enforce.

use super::*;
use controller_model::testing::puts;
use controller_model::testing::upgrade::member;
use xds_api::node::LEVEL;

fn settings(spec: &str) -> String {
    format!(
        "{{apiVersion: maille.dev/v1alpha1, kind: MeshSettings, metadata: {{name: default}}, \
         spec: {{{spec}}}}}"
    )
}

#[tokio::test]
async fn settings_that_omit_a_protection_are_rejected_but_replay() {
    let fixture = Fixture::new();
    let denies = || fixture.consensus.current().mesh().denies_by_default();
    let closed = settings("defaultAuthorization: Deny");
    let other = settings("dns: {ttl: 9s}");
    fixture.apply(&closed).await.unwrap();
    for dry_run in [true, false] {
        let error = fixture.request(&other, "", 0, dry_run).await.unwrap_err();
        let text = error_text(&error);
        assert!(text.contains("spec.defaultAuthorization"), "{text}");
    }
    assert!(denies());

    fixture.consensus.write(puts(&other));
    assert!(!denies());
}

#[tokio::test]
async fn a_dry_run_knows_that_findings_block_the_finalization() {
    let fixture = Fixture::at_level(LEVEL - 1);
    fixture.consensus.write(member(1, LEVEL));
    fixture
        .consensus
        .write(Command::Register(instance("web-1", 1)));
    let newer = "{apiVersion: maille.dev/v1alpha1, kind: RateLimitPolicy, \
        metadata: {name: web, labels: {maille-test-this-level: a}}, \
        spec: {targetRef: {name: web}, total: {requests: 5}}}";
    for (label, is_blocked) in [("", true), ("maille.dev/plaintext-fallback: 'true'", false)] {
        let workload = format!(
            "{{apiVersion: maille.dev/v1alpha1, kind: Workload, spec: {{addresses: [192.0.2.1]}}, \
             metadata: {{name: web-1, labels: {{app: web, {label}}}}}}}"
        );
        fixture.apply(&(service("web") + &workload)).await.unwrap();
        let error = fixture.request(newer, "", 0, true).await.err();
        let has_findings = error
            .as_ref()
            .map(|it| it.message().contains("has findings"));
        assert_eq!(has_findings, is_blocked.then_some(true), "{error:?}");
    }
}
