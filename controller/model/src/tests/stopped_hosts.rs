//! Whether clients call the addresses of a `Workload` whose sidecar has stopped.

use xds_api::node::LEVEL;

use crate::command::{InstanceRemoval, RemoveInstances};
use crate::kinds::workload::PLAINTEXT_FALLBACK_LABEL;
use crate::testing::{TestLog, instance, service};
use crate::{Command, Kind, MeshChange, MeshMode, Name, ObjectKey, State};

/// Writes the Service `web` and its `Workload`, with a value of the label unless that is empty.
fn write(log: &mut TestLog, fallback: &str) {
    let label = match fallback {
        "" => String::new(),
        value => format!("{PLAINTEXT_FALLBACK_LABEL}: '{value}'"),
    };
    let workload = format!(
        "{{apiVersion: maille.dev/v1alpha1, kind: Workload, spec: {{addresses: [192.0.2.1]}}, \
         metadata: {{name: web-1, labels: {{app: web, {label}}}}}}}"
    );
    let written = log.put(&(service("web") + &workload));
    written.into_result().unwrap();
}

fn start(log: &mut TestLog) {
    let registered = log.run(Command::Register(instance("web-1", 1)));
    registered.into_result().unwrap();
}

fn stop(log: &mut TestLog) {
    let removals = vec![InstanceRemoval {
        name: Name::new("default", "web-1"),
        generation: 1,
    }];
    log.run(Command::RemoveInstances(RemoveInstances { removals }));
}

/// Checks how the endpoints are called, also after a restart from a snapshot.
#[track_caller]
fn check(log: &TestLog, expected: &[MeshMode]) {
    let snapshot: Vec<u8> = log.state.encode().flatten().collect();
    for state in [&log.state, &State::decode(&snapshot[..]).unwrap()] {
        let endpoints = state.mesh().endpoints(&Name::new("default", "web"), 80);
        assert_eq!(Vec::from_iter(endpoints.iter().map(|it| it.mesh)), expected);
    }
}

#[test]
fn a_workload_that_has_had_a_sidecar_gets_plaintext_only_on_purpose() {
    let mut log = TestLog::new();
    write(&mut log, "");
    check(&log, &[MeshMode::None]);
    for _ in 0..2 {
        start(&mut log);
        check(&log, &[MeshMode::Native]);
        stop(&mut log);
        check(&log, &[]);
    }
    write(&mut log, "true");
    check(&log, &[MeshMode::None]);
    write(&mut log, "false");
    check(&log, &[]);

    log.delete(Kind::Workload, "default", "web-1");
    write(&mut log, "");
    check(&log, &[MeshMode::None]);
}

#[test]
fn the_fallback_lasts_until_finalization_which_reports_it() {
    let changes = |log: &TestLog| log.state.mesh().plaintext_fallback_changes(&|_| true).len();
    let mut log = TestLog::at_level(LEVEL - 1);
    write(&mut log, "");
    assert_eq!(changes(&log), 0, "it has no sidecar");
    start(&mut log);
    for (fallback, expected) in [("true", 0), ("false", 0), ("", 1)] {
        write(&mut log, fallback);
        assert_eq!(changes(&log), expected, "{fallback}");
    }
    stop(&mut log);
    check(&log, &[MeshMode::None]);
    log.set_level(LEVEL);
    check(&log, &[MeshMode::None]);
}

#[test]
fn the_label_closes_a_host_without_a_record_after_finalization() {
    let mut log = TestLog::at_level(LEVEL - 1);
    write(&mut log, "false");
    check(&log, &[MeshMode::None]);
    log.set_level(LEVEL);
    check(&log, &[]);
}

#[test]
fn the_label_must_be_a_boolean() {
    let workload = format!(
        "{{apiVersion: maille.dev/v1alpha1, kind: Workload, spec: {{}}, \
         metadata: {{name: a, labels: {{{PLAINTEXT_FALLBACK_LABEL}: 'True'}}}}}}"
    );
    let problems = crate::manifest::read([("a.yaml", workload.as_str())]).problems;
    assert_eq!(problems[0].path, "metadata.labels");
}

#[test]
fn a_sidecar_that_comes_and_goes_between_two_meshes_is_a_change() {
    let mut log = TestLog::new();
    write(&mut log, "");
    let before = log.state.mesh().clone();
    start(&mut log);
    stop(&mut log);
    let key = ObjectKey::new(Kind::Workload, Name::new("default", "web-1"));
    assert_eq!(before.diff(log.state.mesh()), [MeshChange::Object(key)]);
}
