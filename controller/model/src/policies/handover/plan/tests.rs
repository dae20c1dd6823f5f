#![allow(clippy::unwrap_used)]

use super::*;
use crate::command::{DeleteObject, WriteObjects};
use crate::testing::{TestLog, instance, puts, route, service};

const TARGET: &str = "targetRef: {name: web}";

fn policy(fields: &str) -> String {
    format!(
        "{{apiVersion: maille.dev/v1alpha1, kind: AuthorizationPolicy, metadata: {{name: p}}, \
         spec: {{action: Deny, rules: [{{}}], {fields}}}}}\n---\n"
    )
}

fn relabel(workload: &str, app: &str) -> String {
    format!(
        "{{apiVersion: maille.dev/v1alpha1, kind: Workload, \
         metadata: {{name: {workload}, labels: {{app: {app}}}}}, spec: {{}}}}"
    )
}

fn switch() -> String {
    service("web").replace("app: web", "app: next")
}

/// Returns a mesh with the Services and the workloads `web` and `next`.
fn log_with(objects: &str) -> TestLog {
    let mut log = TestLog::new();
    for name in ["web", "next"] {
        let mut instance = instance(name, 1);
        instance.labels.insert("app".to_owned(), name.to_owned());
        log.run(Command::Register(instance)).into_result().unwrap();
    }
    let objects = service("web") + &service("next") + objects;
    log.put(&objects).into_result().unwrap();
    log
}

/// Lists the ports on which the policy is enforced.
fn enforced(mesh: &Mesh) -> String {
    let policy = mesh.server_policies("default")[0];
    let mut found = Vec::new();
    for name in ["web", "next"].map(|name| Name::new("default", name)) {
        let additional = mesh
            .served_policies(&name)
            .extended
            .of(policy.kind(), policy.name);
        let ports = [8080, 9090].into_iter();
        let ports =
            ports.filter(|it| additional.contains(it) || mesh.selects_port(&policy, &name, *it));
        found.extend(ports.map(|port| format!("{}:{port}", name.name)));
    }
    found.join(" ")
}

fn plan_of(log: &TestLog, change: &Command) -> Option<Handover> {
    assert!(log.state.mesh().may_need_handover(change));
    HandoverPlan::new(&log.state, change.clone())
        .handovers
        .pop()
}

/// Checks the workloads that must ACK first, and the ports that have the policy both before the
/// change is written and after it.
fn check(objects: &str, change: &str, waiting: &[&str], expected: &str) {
    let (mut log, change) = (log_with(objects), puts(change));
    let handover = plan_of(&log, &change).unwrap();
    let withheld = handover.withheld.iter().map(|it| &it.workload);
    assert_eq!(Vec::from_iter(withheld), waiting);
    let (alone, _) = log.state.dry_run("", change.clone());
    log.run(Command::UpdateHandover(handover.clone()));
    assert_eq!(enforced(log.state.mesh()), expected);
    log.run(change).into_result().unwrap();
    for port in expected.split(' ').filter(|it| it.ends_with(":8080")) {
        assert!(enforced(log.state.mesh()).contains(port), "{port}");
    }
    log.run(Command::UpdateHandover(handover.removal()));
    assert_eq!(enforced(log.state.mesh()), enforced(alone.mesh()));
}

#[test]
fn both_sides_of_a_move_have_the_policy() {
    let (direct, both) = (policy(TARGET), "web:8080 next:8080");
    check(&direct, &switch(), &["next"], both);
    check(&direct, &relabel("next", "web"), &["next"], both);
    check(&direct, &relabel("web", "other"), &[], "web:8080");
    let moved = service("web").replace("8080", "9090");
    check(&direct, &moved, &["web"], "web:8080 web:9090");
    let by_name = switch().replace("8080", "http");
    check(&direct, &by_name, &["next"], both);

    let extended = policy(&format!("{TARGET}, routedBackends: Enforce"));
    let canary = route("r", "web", "next", 80);
    check(&extended, &canary, &["next"], both);
    check(&direct, &(extended.clone() + &canary), &["next"], both);
    check(
        &(extended + &canary),
        &route("r", "web", "web", 80),
        &[],
        both,
    );

    let selecting = policy("selector: {matchLabels: {app: web}}");
    check(
        &selecting,
        &relabel("web", "other"),
        &[],
        "web:8080 web:9090",
    );
}

#[test]
fn a_change_that_moves_no_traffic_or_edits_the_target_needs_none() {
    let log = log_with(&policy(TARGET));
    let retargeted = policy("targetRef: {name: next}") + &switch();
    for change in [service("other"), relabel("web", "web"), retargeted] {
        assert_eq!(plan_of(&log, &puts(&change)), None, "{change}");
    }
    assert!(
        !log_with("")
            .state
            .mesh()
            .may_need_handover(&puts(&switch()))
    );
}

#[test]
fn a_stored_single_stage_opens_a_closed_port_only_just_before_its_traffic() {
    let allow = |fields: &str| policy(fields).replace("Deny", "Allow");
    let check = |other: String, expected: [&str; 2]| {
        let mut log = log_with(&(allow(TARGET) + &other.replace("name: p", "name: q")));
        let mut handover = plan_of(&log, &puts(&switch())).unwrap();
        handover.set_stage(Stage::Single);
        log.run(Command::UpdateHandover(handover.clone()));
        let before = enforced(log.state.mesh());
        log.put(&switch()).into_result().unwrap();
        handover.is_written = true;
        log.run(Command::UpdateHandover(handover));
        assert_eq!([before, enforced(log.state.mesh())], expected, "{other}");
    };
    let both = "web:8080 next:8080";
    check(String::new(), [both, both]);
    check(allow("audit: false"), [both, "next:8080"]);
    check(allow("targetRef: {name: next}"), ["web:8080", both]);
    check(
        allow("selector: {matchLabels: {app: web}}"),
        [both, "next:8080"],
    );
}

#[test]
fn only_a_conflicting_token_policy_keeps_another_from_a_port() {
    let jwt = |name: &str, target: &str, issuer: &str| {
        format!(
            "{{apiVersion: maille.dev/v1alpha1, kind: JWTPolicy, metadata: {{name: {name}}}, \
             spec: {{{target}, issuers: [{{issuer: {issuer}, audiences: [a], \
             jwksUrl: 'https://a.test/keys'}}]}}}}\n---\n"
        )
    };
    for (issuer, expected) in [("a", "web:8080 next:8080"), ("b", "web:8080")] {
        let own = jwt("q", "selector: {matchLabels: {app: next}}", issuer);
        let mut log = log_with(&(jwt("p", TARGET, "a") + &own));
        let handover = plan_of(&log, &puts(&switch())).unwrap();
        log.run(Command::UpdateHandover(handover));
        assert_eq!(enforced(log.state.mesh()), expected);
    }
}

#[test]
fn a_host_that_was_down_during_the_change_gets_the_policy() {
    let mut log = log_with(&policy(TARGET));
    let handover = plan_of(&log, &puts(&switch())).unwrap();
    log.run(Command::UpdateHandover(handover));
    log.put(&switch()).into_result().unwrap();
    log.run(Command::Register(instance("late", 1)));
    let (mesh, name) = (log.state.mesh(), |name| Name::new("default", name));
    let ports = mesh.served_policies(&name("late")).extended;
    assert_eq!(
        ports.of(Kind::AuthorizationPolicy, &name("p")),
        [8080].into()
    );
}

#[test]
fn staged_changes_and_deletions_are_planned() {
    let extended = policy(&format!("{TARGET}, routedBackends: Enforce"));
    let log = log_with(&(extended + &route("r", "web", "next", 80)));
    let delete = DeleteObject {
        key: ObjectKey::new(Kind::HttpRoute, Name::new("default", "r")),
        expected: None,
    };
    let write = WriteObjects {
        puts: Vec::new(),
        deletes: vec![delete],
    };
    let staged = StageObjects {
        write: write.clone(),
        ..StageObjects::default()
    };
    let planned = plan_of(&log, &Command::WriteObjects(write));
    assert!(planned.is_some());
    assert_eq!(plan_of(&log, &Command::StageObjects(staged)), planned);
}

#[test]
fn a_withheld_port_is_no_endpoint_and_survives_a_snapshot() {
    let mut log = log_with(&policy(TARGET));
    let mut handover = plan_of(&log, &puts(&switch())).unwrap();
    log.run(Command::UpdateHandover(handover.clone()));
    log.put(&switch()).into_result().unwrap();
    let (before, service) = (log.state.clone(), Name::new("default", "web"));
    assert_eq!(before.mesh().endpoints(&service, 80), []);
    let bytes: Vec<u8> = before.encode().flatten().collect();
    assert_eq!(State::decode(&bytes[..]).unwrap(), before);

    handover.withheld.clear();
    log.run(Command::UpdateHandover(handover));
    assert_eq!(log.state.mesh().endpoints(&service, 80).len(), 1);
}

#[test]
fn a_write_is_planned_only_if_it_can_move_traffic() {
    let named = service("web").replace("8080", "http");
    let workload = |name: &str, app: &str, spec: &str| {
        relabel(name, app).replace("spec: {}", &format!("spec: {{{spec}}}"))
    };
    let port = "ports: [{name: http, port: 9090}]";
    let mut log = log_with(&(policy(TARGET) + &workload("host", "web", port)));
    log.put(&named).into_result().unwrap();
    for (change, is_needed) in [
        (named.clone(), false),
        (switch(), true),
        (workload("new", "web", port), false),
        (workload("next", "web", port), true),
        (workload("host", "next", port), true),
        (workload("host", "web", &port.replace("9090", "9091")), true),
        (
            workload("host", "web", &format!("{port}, addresses: [10.0.0.9]")),
            false,
        ),
        (
            workload("host", "web", &format!("{port}, serviceAccount: other")),
            false,
        ),
    ] {
        let command = puts(&change);
        assert_eq!(
            log.state.mesh().may_need_handover(&command),
            is_needed,
            "{change}"
        );
        let plan = HandoverPlan::new(&log.state, command);
        assert_eq!(!plan.handovers.is_empty(), is_needed, "{change}");
    }
}

#[test]
fn two_changes_that_only_together_move_a_policy_are_reported() {
    let mut log =
        log_with(&(policy(&format!("{TARGET}, routedBackends: Enforce")) + &service("idle")));
    let basis = log.state.clone();
    let selector = puts(&service("idle").replace("app: idle", "app: next"));
    let (alone, _) = basis.dry_run("", selector.clone());
    let plan = HandoverPlan::new(&basis, selector.clone());
    assert_eq!(plan.unplanned_policies(alone.mesh()).len(), 0);
    let canary = puts(&route("r", "web", "idle", 80));
    log.run(Command::UpdateHandover(plan_of(&log, &canary).unwrap()));
    for change in [canary, selector.clone()] {
        log.run(change).into_result().unwrap();
    }
    assert_eq!(plan.unplanned_policies(log.state.mesh()).len(), 1);
}

/// Returns a mesh in which `change` has been written within its handover.
fn handed_over(objects: &str, change: &str) -> (TestLog, Handover) {
    let mut log = log_with(objects);
    let mut handover = plan_of(&log, &puts(change)).unwrap();
    log.run(Command::UpdateHandover(handover.clone()));
    log.put(change).into_result().unwrap();
    handover.is_written = true;
    log.run(Command::UpdateHandover(handover.clone()));
    (log, handover)
}

fn allow(name: &str, fields: &str) -> String {
    policy(fields)
        .replace("Deny", "Allow")
        .replace("name: p", &format!("name: {name}"))
}

#[test]
fn a_former_server_admits_the_clients_of_an_allow_policy_and_then_drains() {
    for own in ["audit: false", "selector: {matchLabels: {app: web}}"] {
        let (mut log, mut handover) =
            handed_over(&(allow("p", TARGET) + &allow("q", own)), &switch());
        for (stage, enforcing, draining) in [
            (Stage::Granting, "web:8080 next:8080", 0),
            (Stage::Restricting, "next:8080", 1),
            (Stage::Draining, "next:8080", 1),
            (Stage::Granting, "next:8080", 1),
        ] {
            handover.set_stage(stage);
            log.run(Command::UpdateHandover(handover.clone()));
            let mesh = log.state.mesh();
            assert_eq!(enforced(mesh), enforcing, "{stage:?}");
            assert_eq!(
                mesh.draining_policies(&Name::new("default", "web")).len(),
                draining
            );
        }
        let bytes: Vec<u8> = log.state.encode().flatten().collect();
        assert_eq!(State::decode(&bytes[..]).unwrap(), log.state);
    }
}

#[test]
fn a_backend_with_its_own_allow_policy_never_gets_an_extended_one() {
    let policies = allow("p", &format!("{TARGET}, routedBackends: Enforce"))
        + &allow("q", "targetRef: {name: next}");
    let (log, _) = handed_over(&policies, &route("r", "web", "next", 80));
    assert_eq!(enforced(log.state.mesh()), "web:8080");
}

#[test]
fn a_handover_ends_with_its_policy_and_no_stale_update_restores_it() {
    for (successor, is_recreated, expected) in [
        (
            policy(TARGET).replace("[{}]", "[{}, {}]"),
            false,
            "web:8080 next:8080",
        ),
        (policy("targetRef: {name: next}"), false, "next:8080"),
        (policy(TARGET), true, "next:8080"),
    ] {
        let (mut log, stale) = handed_over(&policy(TARGET), &switch());
        if is_recreated {
            log.delete(Kind::AuthorizationPolicy, "default", "p")
                .into_result()
                .unwrap();
        }
        log.put(&successor).into_result().unwrap();
        log.run(Command::UpdateHandover(stale));
        assert_eq!(enforced(log.state.mesh()), expected, "{successor}");
        assert_eq!(
            log.state
                .mesh()
                .withheld_ports(&Name::new("default", "next")),
            [8080].into()
        );
    }
}

#[test]
fn the_edit_of_a_former_restriction_ends_the_draining() {
    let (mut log, mut handover) = handed_over(&(policy(TARGET) + &allow("q", TARGET)), &switch());
    handover.set_stage(Stage::Draining);
    log.run(Command::UpdateHandover(handover));
    for (rules, draining) in [("[{}]", 1), ("[{}, {}]", 0)] {
        log.put(&policy(TARGET).replace("[{}]", rules))
            .into_result()
            .unwrap();
        assert_eq!(
            log.state
                .mesh()
                .draining_policies(&Name::new("default", "web"))
                .len(),
            draining
        );
    }
}
