//! Tests of fault policies: the feature level, references and expiry.

use crate::command::StageObjects;
use crate::testing::{TestLog, puts, service};
use crate::{ApplyResult, Command, Kind, Mesh, MeshChange, Name, ObjectKey, State};

/// Ten seconds after the start of a `TestLog`.
const EXPIRY: &str = ", expiresAt: '2027-01-15T08:00:10Z'";

fn policy(name: &str, target: &str, more: &str) -> String {
    format!(
        "apiVersion: maille.dev/v1alpha1\nkind: FaultPolicy\nmetadata: {{name: {name}}}\nspec: {{targetRef: {{{target}}}, reset: {{percent: 5}}{more}}}\n"
    )
}

fn route(rule: &str) -> String {
    format!(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: r}}\nspec: {{parentRefs: [{{kind: Service, name: web}}], rules: [{{name: {rule}, backendRefs: [{{name: web, port: 80}}]}}]}}\n"
    )
}

fn log() -> TestLog {
    let mut log = TestLog::new();
    log.put(&service("web")).into_result().unwrap();
    log
}

#[track_caller]
fn check_rejected(applied: ApplyResult, expected: &str) {
    let problems = applied.into_result().unwrap_err().problems;
    assert!(problems[0].message.contains(expected), "{problems:?}");
}

fn key() -> ObjectKey {
    ObjectKey::new(Kind::FaultPolicy, Name::new("default", "p"))
}

fn is_expired(mesh: &Mesh) -> bool {
    mesh.expired_condition(&key()).is_some()
}

fn check_snapshot(state: &State) {
    let bytes: Vec<u8> = state.encode().flatten().collect();
    assert_eq!(State::decode(&bytes[..]).unwrap().mesh(), state.mesh());
}

#[test]
fn a_fault_policy_needs_a_target_of_its_own() {
    let mut log = log();
    let opaque = service("db").replace("appProtocol: http", "appProtocol: tcp");
    log.put(&(opaque + &route("get"))).into_result().unwrap();
    let rule = "kind: HTTPRoute, name: r, sectionName: get";
    log.put(&policy("p", rule, "")).into_result().unwrap();
    for (target, expected) in [
        ("name: api", "Service default/api does not exist"),
        ("name: web, port: 81", "has no port 81"),
        ("name: db", "carries HTTP or gRPC"),
        ("kind: GRPCRoute, name: r", "GRPCRoute default/r does not"),
        (
            "kind: HTTPRoute, name: r, sectionName: put",
            "no rule named",
        ),
        (rule, "FaultPolicy default/p has the same target"),
    ] {
        check_rejected(log.put(&policy("q", target, "")), expected);
    }
    let in_use = "FaultPolicy default/p still refers to";
    check_rejected(log.put(&route("put")), in_use);
    check_rejected(log.delete(Kind::HttpRoute, "default", "r"), in_use);
    let retargeted = service("api") + &policy("p", "name: api", "");
    log.put(&retargeted).into_result().unwrap();
    check_rejected(log.delete(Kind::Service, "default", "api"), in_use);
}

#[test]
fn a_fault_policy_expires_at_one_mesh_index() {
    let mut log = log();
    let expiring = policy("p", "name: web", EXPIRY);
    log.put(&expiring).into_result().unwrap();
    let active = log.state.mesh().clone();
    log.time_millis += 9_999;
    log.run(Command::Tick);
    assert_eq!(*log.state.mesh(), active);
    assert!(!is_expired(&active));
    assert!(!active.has_fault_to_expire(1_800_000_009));
    assert!(active.has_fault_to_expire(1_800_000_010));

    log.time_millis += 1;
    log.run(Command::Tick);
    let expired = log.state.mesh().clone();
    assert!(is_expired(&expired));
    assert_eq!(expired.index(), log.index);
    assert_eq!(active.diff(&expired), [MeshChange::Object(key())]);
    assert!(!expired.has_fault_to_expire(i64::MAX));
    check_snapshot(&log.state);
    check_snapshot(&log.state.restored("c2", 8));

    log.put(&expiring.replace("2027", "2028"));
    assert!(!is_expired(log.state.mesh()));
}

#[test]
fn a_staged_fault_policy_expires() {
    let mut log = log();
    let Command::WriteObjects(write) = puts(&policy("p", "name: web", EXPIRY)) else {
        unreachable!()
    };
    let staged = Command::StageObjects(StageObjects {
        write,
        ..StageObjects::default()
    });
    log.run(staged).into_result().unwrap();
    log.time_millis += 10_000;
    log.run(Command::Tick);
    assert!(is_expired(log.state.mesh().rollout().unwrap().mesh()));
    check_snapshot(&log.state);
}
