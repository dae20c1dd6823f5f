//! Tests of the conditions under which an upgrade is finalized.

use crate::testing::upgrade::{member, upgraded};
use xds_api::node::{HOLD_LABEL, LEVEL};

use crate::Kind;
use crate::testing::{TestLog, puts, service};
use crate::upgrade::UpgradeBlocker;

const RATE_LIMIT: &str = "{apiVersion: maille.dev/v1alpha1, kind: RateLimitPolicy, metadata: {name: web, labels: {maille-test-this-level: a}}, spec: {targetRef: {name: web}, total: {requests: 5}}}";

fn hold(log: &mut TestLog, value: &str) {
    let settings = format!(
        "{{apiVersion: maille.dev/v1alpha1, kind: MeshSettings, metadata: {{name: default, labels: {{{HOLD_LABEL}: '{value}'}}}}, spec: {{}}}}"
    );
    log.put(&settings).into_result().unwrap();
}

#[test]
fn an_older_controller_or_the_hold_blocks_finalization() {
    let blocker = |log: &TestLog| log.state.upgrade_blocker();
    assert_eq!(
        blocker(&TestLog::new()),
        Some(UpgradeBlocker::UnknownVersions)
    );
    let mut log = upgraded();
    assert_eq!(blocker(&log), None);
    log.run(member(2, LEVEL - 1)).into_result().unwrap();
    let older = UpgradeBlocker::OlderControllers(vec!["c2".to_owned()]);
    assert_eq!(blocker(&log), Some(older));
    log.run(member(2, LEVEL)).into_result().unwrap();
    for (value, is_held) in [("true", true), ("yes", true), ("", true), ("false", false)] {
        hold(&mut log, value);
        assert_eq!(
            blocker(&log),
            is_held.then_some(UpgradeBlocker::Held),
            "{value}"
        );
    }
}

#[test]
fn a_dry_run_finalizes_only_for_an_object_that_needs_the_level() {
    let mut log = upgraded();
    log.put(&service("web")).into_result().unwrap();
    let check = |log: &TestLog, yaml: &str, level: u32, problem: Option<&str>| {
        let (next, result) = log.state.dry_run("", puts(yaml));
        assert_eq!(next.mesh().level(), level, "{yaml}");
        let found = result.rejection.map(|it| it.problems[0].message.clone());
        assert_eq!(found.is_some(), problem.is_some(), "{found:?}");
        assert!(
            found
                .zip(problem)
                .is_none_or(|(found, part)| found.contains(part))
        );
    };
    check(&log, &service("api"), LEVEL - 1, None);
    check(&log, RATE_LIMIT, LEVEL, None);
    hold(&mut log, "true");
    check(&log, RATE_LIMIT, LEVEL - 1, Some(HOLD_LABEL));
}

#[test]
fn a_hold_that_is_lost_or_misplaced_is_reported() {
    let paths = |log: &TestLog, field: &str, key: &str| {
        let metadata = serde_json::json!({"name": "default", field: {key: "true"}});
        let metadata = serde_json::from_value(metadata).unwrap();
        assert_eq!(log.state.hold_warnings(Kind::Service, &metadata), []);
        let warnings = log.state.hold_warnings(Kind::MeshSettings, &metadata);
        let paths = warnings.into_iter().map(|(path, _)| path);
        paths.collect::<Vec<_>>().join(" ")
    };
    let mut log = upgraded();
    assert_eq!(paths(&log, "labels", "team"), "");
    let typo = "maille.dev/hold-featurelevel";
    assert_eq!(paths(&log, "labels", typo), "metadata.labels");
    assert_eq!(
        paths(&log, "annotations", HOLD_LABEL),
        "metadata.annotations"
    );
    hold(&mut log, "true");
    assert_eq!(paths(&log, "labels", HOLD_LABEL), "");
    assert_eq!(paths(&log, "labels", "team"), "metadata");
}
