//! Tests of staged rollouts.

use crate::command::{DeleteObject, MoveRollout, RolloutStep, StageObjects, WriteObjects};
use crate::rollout::bucket;
use crate::testing::observe::{too_many_services, user_settings};
use crate::testing::{TestLog, instance, puts, route, service};
use crate::{ApplyResult, Command, Kind, Name, ObjectKey, RejectionCode, State};

fn stage(write: Command, max_bucket: u32) -> Command {
    let Command::WriteObjects(write) = write else {
        panic!("only object writes can be staged");
    };
    Command::StageObjects(StageObjects {
        write,
        salt: 5,
        max_bucket,
        percent: 10,
    })
}

fn step(log: &mut TestLog, step: RolloutStep, max_bucket: u32) -> ApplyResult {
    let id = log.state.mesh().rollout().map_or(0, |item| item.id());
    log.run(Command::MoveRollout(MoveRollout {
        id,
        step: step as i32,
        max_bucket,
        percent: 50,
    }))
}

/// Returns two Services, with a route between them staged for the first half of the buckets.
fn with_rollout() -> TestLog {
    let mut log = TestLog::new();
    log.put(&(service("web") + &service("api")));
    let staged = log.run(stage(puts(&route("r", "web", "api", 80)), u32::MAX / 2));
    staged.into_result().unwrap();
    log
}

fn rejected(applied: ApplyResult) -> (RejectionCode, String) {
    let rejection = applied.into_result().unwrap_err();
    (rejection.code(), rejection.message)
}

#[test]
fn only_included_clients_see_the_change() {
    let mut log = with_rollout();
    let mesh = log.state.mesh();
    let rollout = mesh.rollout().unwrap();
    assert!(mesh.http_routes().is_empty());
    assert_eq!(rollout.mesh().http_routes().len(), 1);
    let clients: Vec<Name> = (0..100)
        .map(|number| Name::new("default", format!("web-{number}")))
        .collect();
    let included = |log: &TestLog| {
        let rollout = log.state.mesh().rollout().unwrap();
        clients.iter().filter(|item| rollout.includes(item)).count()
    };
    let first = clients
        .iter()
        .filter(|item| bucket(5, item) <= u32::MAX / 2);
    assert_eq!(included(&log), first.count());
    step(&mut log, RolloutStep::Widen, u32::MAX)
        .into_result()
        .unwrap();
    assert_eq!(included(&log), 100);
    let (code, _) = rejected(step(&mut log, RolloutStep::Widen, 3));
    assert_eq!(code, RejectionCode::Conflict);
}

#[test]
fn finish_applies_the_change_and_abort_discards_it() {
    let mut log = with_rollout();
    let finished = step(&mut log, RolloutStep::Finish, 0)
        .into_result()
        .unwrap();
    assert_eq!(finished.objects.len(), 1);
    assert!(log.state.mesh().rollout().is_none());
    assert_eq!(log.state.mesh().http_routes().len(), 1);
    assert_eq!(log.state.mesh().index(), log.index);

    let mut log = with_rollout();
    step(&mut log, RolloutStep::Abort, 0).into_result().unwrap();
    assert!(log.state.mesh().rollout().is_none());
    assert!(log.state.mesh().http_routes().is_empty());
    let (code, text) = rejected(step(&mut log, RolloutStep::Abort, 0));
    assert_eq!(code, RejectionCode::NotFound, "{text}");
}

#[test]
fn rollout_follows_changes_of_the_base_mesh() {
    let mut log = with_rollout();
    log.run(Command::Register(instance("web-1", 1)));
    log.put(&service("more"));
    let staged = log.state.mesh().rollout().unwrap().mesh();
    assert_eq!(staged.instances().len(), 1);
    assert_eq!(staged.services().len(), 3);
    assert_eq!(staged.vips(), log.state.mesh().vips());
    assert_eq!(staged.http_routes().len(), 1);
    assert_eq!(staged.index(), log.state.mesh().index());
}

#[test]
fn writes_that_conflict_with_a_rollout_are_rejected() {
    let mut log = with_rollout();
    let before = log.state.mesh().clone();
    let conflict = RejectionCode::Conflict;
    let second = log.run(stage(puts(&route("s", "web", "api", 80)), 9));
    assert_eq!(rejected(second).0, conflict);
    assert_eq!(rejected(log.put(&route("r", "web", "api", 80))).0, conflict);
    let deletion = rejected(log.delete(Kind::Service, "default", "api"));
    assert_eq!(deletion.0, RejectionCode::BrokenReferences);
    assert!(deletion.1.contains("rollout"), "{}", deletion.1);
    assert_eq!(*log.state.mesh(), before);
}

#[test]
fn k8s_managed_objects_cannot_be_staged() {
    let mut log = TestLog::new();
    let batch = Command::Observe(crate::testing::observe::shop(1));
    log.run(batch).into_result().unwrap();
    let web = service("web").replace("{name: web}", "{name: web, namespace: shop}");
    let (code, text) = rejected(log.run(stage(puts(&web), 9)));
    assert_eq!(code, RejectionCode::Conflict);
    assert!(text.contains("is managed by Kubernetes"), "{text}");
}

#[test]
fn virtual_ip_changes_cannot_be_staged() {
    let mut log = TestLog::new();
    log.put(&service("web"));
    let new = rejected(log.run(stage(puts(&service("api")), 9)));
    assert_eq!(new.0, RejectionCode::Invalid);
    assert!(new.1.contains("because virtual IPs change"), "{}", new.1);
    let delete = DeleteObject {
        key: ObjectKey::new(Kind::Service, Name::new("default", "web")),
        expected: None,
    };
    let removed = log.run(stage(
        Command::WriteObjects(WriteObjects {
            puts: vec![],
            deletes: vec![delete],
        }),
        9,
    ));
    assert_eq!(rejected(removed).0, RejectionCode::Invalid);
    let dangling = log.run(stage(puts(&route("r", "web", "nothing", 80)), 9));
    assert_eq!(rejected(dangling).0, RejectionCode::BrokenReferences);
    let unchanged = log.run(stage(puts(&service("web")), 9));
    unchanged.into_result().unwrap();
    assert!(log.state.mesh().rollout().is_none());
}

#[test]
fn settings_can_be_staged_while_a_service_has_no_address() {
    let mut log = TestLog::new();
    let range = user_settings("{vipRange: {v4: 10.9.0.0/24}}");
    log.run(range).into_result().unwrap();
    log.run(Command::Observe(too_many_services()))
        .into_result()
        .unwrap();
    assert_eq!(log.state.mesh().unaddressed_count(), 1);

    let wider = || user_settings("{vipRange: {v4: 10.9.0.0/23}}");
    for global in [wider(), puts(&service("api"))] {
        let (code, text) = rejected(log.run(stage(global, 9)));
        assert_eq!(code, RejectionCode::Invalid, "{text}");
    }
    let strict = user_settings("{vipRange: {v4: 10.9.0.0/24}, mtls: {mode: Strict}}");
    log.run(stage(strict, 9)).into_result().unwrap();
    let finished = step(&mut log, RolloutStep::Finish, 0);
    finished.into_result().unwrap();
    assert_eq!(log.state.mesh().unaddressed_count(), 1);

    log.run(wider()).into_result().unwrap();
    assert_eq!(log.state.mesh().unaddressed_count(), 0);
}

#[test]
fn rollout_is_part_of_snapshots_and_the_mesh_hash() {
    let log = with_rollout();
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    let decoded = State::decode(&bytes[..]).unwrap();
    assert_eq!(decoded, log.state);
    let mut aborted = with_rollout();
    aborted.state.mesh.rollout = None;
    assert_ne!(aborted.state.mesh_hash(), log.state.mesh_hash());
    assert!(log.state.restored("c2", 9).mesh().rollout().is_none());
}
