//! Tests of each command's effects and rejections.

use bytes::Bytes;
use prost::Message;
use xds_api::node::LEVEL;

use crate::testing::{TestLog, instance, puts, route, service};
use crate::{
    AnyObject, ApplyResult, Command, Health, IssuanceRecord, Kind, Member, Mesh, MeshChange,
    MeshMode, Name, ObjectKey, RejectionCode, Root, SealedSecret, State, TokenPurpose, TokenRecord,
    WriteOutcome,
    command::{
        DeleteObject, HealthChange, InstanceRemoval, Issue, IssueCertificate, RemoveInstances,
        ReportHealth, RevokeToken, SetTrust, StageObjects, UseToken, WriteObjects,
    },
    limits::VIP_QUARANTINE_ENTRIES,
};

fn outcomes(applied: &ApplyResult) -> Vec<WriteOutcome> {
    applied
        .objects
        .iter()
        .map(|object| object.outcome())
        .collect()
}

fn rejected(applied: ApplyResult) -> (RejectionCode, String) {
    let rejection = applied
        .into_result()
        .expect_err("the command should have been rejected");
    let problems = rejection
        .problems
        .iter()
        .map(|problem| format!("{}: {}: {}", problem.key, problem.path, problem.message));
    let text = std::iter::once(rejection.message.clone())
        .chain(problems)
        .collect::<Vec<_>>()
        .join("\n");
    (rejection.code(), text)
}

#[test]
fn object_is_created_unchanged_configured_and_deleted() {
    let mut log = TestLog::new();
    let created = log.put(&service("web"));
    assert_eq!(
        (outcomes(&created), created.index),
        (vec![WriteOutcome::Created], 2)
    );
    let again = log.put(&service("web"));
    assert_eq!(
        (outcomes(&again), again.index),
        (vec![WriteOutcome::Unchanged], 2),
        "a no-op must not advance the index"
    );
    let changed = log.put(&service("web").replace("8080", "8081"));
    assert_eq!(
        (outcomes(&changed), changed.index),
        (vec![WriteOutcome::Configured], 4)
    );
    let deleted = log.delete(Kind::Service, "default", "web");
    assert_eq!(
        (outcomes(&deleted), deleted.index),
        (vec![WriteOutcome::Deleted], 5)
    );
    assert_eq!(
        rejected(log.delete(Kind::Service, "default", "web")).0,
        RejectionCode::NotFound
    );
}

#[test]
fn newer_field_is_rejected_until_every_controller_supports_it() {
    let mut log = TestLog::new();
    let older = Member {
        id: 2,
        name: "c2".to_owned(),
        max_level: LEVEL - 1,
        ..Member::default()
    };
    log.run(Command::PutMember(older)).into_result().unwrap();
    let yaml = "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: web, labels: {maille-test-next-level: a}}\nspec: {locality: eu}\n";
    let Command::WriteObjects(write) = puts(yaml) else {
        unreachable!()
    };
    let staged = StageObjects {
        write: write.clone(),
        ..StageObjects::default()
    };
    let written = Command::WriteObjects(write);
    for command in [Command::StageObjects(staged), written.clone()] {
        let (code, text) = rejected(log.run(command));
        assert_eq!(code, RejectionCode::BrokenReferences);
        let expected_text = format!(
            "metadata.labels.maille-test-next-level: this field needs feature level {}: not all controllers support feature level {LEVEL}; upgrade c2 first",
            LEVEL + 1
        );
        assert!(text.ends_with(&expected_text), "{text}");
    }
    log.raise_level();
    assert_eq!(outcomes(&log.run(written)), [WriteOutcome::Created]);
}

#[test]
fn write_with_a_stale_expected_index_is_rejected() {
    let mut log = TestLog::new();
    log.put(&service("web")).into_result().unwrap();
    let check = |log: &mut TestLog, expected: u64, port: &str, should_apply: bool| {
        let Command::WriteObjects(mut write) = puts(&service("web").replace("8080", port)) else {
            unreachable!()
        };
        write.puts[0].expected = Some(expected);
        let applied = log.run(Command::WriteObjects(write));
        assert_eq!(
            applied.rejection.is_none(),
            should_apply,
            "expected {expected}: {applied:?}"
        );
    };
    check(&mut log, 0, "8081", false);
    check(&mut log, 2, "8081", true);
    check(&mut log, 2, "8082", false);
    check(&mut log, 4, "8082", true);
}

#[test]
fn retried_write_is_applied_once_with_the_same_response() {
    let mut log = TestLog::new();
    let first = log.run_as("cli-1", 1, puts(&service("web")));
    log.delete(Kind::Service, "default", "web")
        .into_result()
        .unwrap();
    let repeated = log.run_as("cli-1", 1, puts(&service("web")));
    assert_eq!(first, repeated);
    assert!(
        log.state.mesh().services().is_empty(),
        "a repeated write must not be applied again"
    );
    assert_eq!(log.state.cached_result("cli-1", 1), Some(first));
    log.run_as("cli-1", 2, puts(&service("web")))
        .into_result()
        .unwrap();
    assert_eq!(
        rejected(log.run_as("cli-1", 1, Command::Tick)).0,
        RejectionCode::OutOfSequence
    );
}

#[test]
fn dangling_references_are_rejected() {
    let mut log = TestLog::new();
    log.put(&(service("web") + &service("api")))
        .into_result()
        .unwrap();
    let mut messages = Vec::new();
    messages.push(rejected(log.put(&route("r", "web", "apj", 80))).1);
    messages.push(rejected(log.put(&route("r", "web", "api", 81))).1);
    messages.push(rejected(log.put(&route("r", "nothing", "api", 80))).1);
    log.put(&route("r", "web", "api", 80))
        .into_result()
        .unwrap();
    messages.push(rejected(log.delete(Kind::Service, "default", "api")).1);
    messages.push(rejected(log.put(&service("api").replace("port: 80,", "port: 90,"))).1);
    messages.push(
        rejected(log.put(&(service("tcp").replace("http", "tcp") + &route("t", "tcp", "api", 80))))
            .1,
    );
    let report = messages.join("\n\n");
    insta::assert_snapshot!(report);
    // The route and its backend can be deleted together.
    let Command::WriteObjects(mut write) = puts(&service("new")) else {
        unreachable!()
    };
    write.deletes = [(Kind::HttpRoute, "r"), (Kind::Service, "api")]
        .map(|(kind, name)| DeleteObject {
            key: ObjectKey::new(kind, Name::new("default", name)),
            expected: None,
        })
        .into();
    log.run(Command::WriteObjects(write)).into_result().unwrap();
}

#[test]
fn bulk_delete_reports_every_referenced_service() {
    let mut log = TestLog::new();
    let services = service("web") + &service("api") + &service("free");
    log.put(&(services + &route("r", "web", "api", 80)))
        .into_result()
        .unwrap();
    let deletes = ["web", "api", "free"].map(|name| DeleteObject {
        key: ObjectKey::new(Kind::Service, Name::new("default", name)),
        expected: None,
    });
    let applied = log.run(Command::WriteObjects(WriteObjects {
        puts: vec![],
        deletes: deletes.into(),
    }));
    let problems = applied.rejection.unwrap().problems;
    let names: Vec<&str> = problems.iter().map(|item| &*item.key.name.name).collect();
    assert_eq!(names, ["api", "web"]);
}

#[test]
fn route_and_its_service_can_be_written_together() {
    let mut log = TestLog::new();
    log.put(&(route("r", "web", "web", 80) + &service("web")))
        .into_result()
        .unwrap();
    assert_eq!(log.state.mesh().http_routes().len(), 1);
}

#[test]
fn rejected_write_changes_nothing() {
    let mut log = TestLog::new();
    log.put(&service("web")).into_result().unwrap();
    let before = log.state.mesh().clone();
    rejected(log.put(&(service("api") + &route("r", "missing", "api", 80))));
    assert_eq!(before, *log.state.mesh());
}

#[test]
fn digest_covers_everything_but_cached_responses() {
    let after = |client: &str, command: Command| {
        let mut log = TestLog::new();
        log.run_as(client, 1, command);
        (log.state.mesh_hash(), log.state.digest())
    };
    let (mesh, all) = after("", Command::Tick);
    assert_eq!(after("ann", Command::Tick), (mesh, all));
    let member = Member {
        id: 3,
        ..Member::default()
    };
    let (same, other) = after("", Command::PutMember(member));
    assert_eq!(same, mesh);
    assert_ne!(other, all);
}

#[test]
fn released_virtual_ips_are_quarantined() {
    let mut log = TestLog::new();
    log.put("apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default}\nspec: {vipRange: {v4: 10.9.0.0/24}}\n")
        .into_result()
        .unwrap();
    let mut assigned = std::collections::BTreeSet::new();
    for number in 0..127 {
        let name = format!("s{number}");
        log.put(&service(&name)).into_result().unwrap();
        let vip = log.state.mesh().vips()[&Name::new("default", name.as_str())];
        assert!(assigned.insert(vip.v4), "{} was assigned twice", vip.v4);
        assert_eq!(
            log.state.mesh().vip_owner(&vip.v6.into()),
            Some(&Name::new("default", name.as_str()))
        );
        log.put(&service(&format!("{name}b")))
            .into_result()
            .unwrap();
        assigned.insert(log.state.mesh().vips()[&Name::new("default", format!("{name}b"))].v4);
        log.delete(Kind::Service, "default", &name)
            .into_result()
            .unwrap();
    }
    assert_eq!(assigned.len(), 254);
    let (code, text) = rejected(log.put(&service("one-more")));
    assert_eq!(code, RejectionCode::Exhausted, "{text}");
    log.index += VIP_QUARANTINE_ENTRIES;
    log.put(&service("one-more")).into_result().unwrap();
    let mesh = log.state.mesh();
    assert_eq!(mesh.vips().len(), 128);
    let v4: std::collections::BTreeSet<_> = mesh.vips().values().map(|vip| vip.v4).collect();
    assert_eq!(v4.len(), 128, "no address has two owners");
}

#[test]
fn range_change_reassigns_every_virtual_ip() {
    let mut log = TestLog::new();
    log.put(&(service("a") + &service("b")))
        .into_result()
        .unwrap();
    log.put("apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {name: default}\nspec: {vipRange: {v4: 10.9.0.0/24, v6: 'fd00:9::/64'}}\n")
        .into_result()
        .unwrap();
    let lines: Vec<String> = log
        .state
        .mesh()
        .vips()
        .iter()
        .map(|(name, vip)| format!("{name} {} {}", vip.v4, vip.v6))
        .collect();
    assert_eq!(
        lines,
        [
            "default/a 10.9.0.3 fd00:9::3",
            "default/b 10.9.0.4 fd00:9::4"
        ]
    );
}

#[test]
fn endpoints_are_the_selected_instances_and_workloads() {
    let mut log = TestLog::new();
    log.put(&service("web")).into_result().unwrap();
    log.run(Command::Register(instance("web-1", 1)))
        .into_result()
        .unwrap();
    log.put("apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: legacy, labels: {app: web}}\nspec: {addresses: [192.0.2.9], ports: [{port: 8080}]}\n")
        .into_result()
        .unwrap();
    let show = |log: &TestLog| -> Vec<(String, Health, MeshMode)> {
        let endpoints = log.state.mesh().endpoints(&Name::new("default", "web"), 80);
        endpoints
            .iter()
            .map(|end| {
                (
                    format!("{} {}:{}", end.name, end.addresses[0], end.port),
                    end.health,
                    end.mesh,
                )
            })
            .collect()
    };
    let legacy = (
        "default/legacy 192.0.2.9:8080".to_owned(),
        Health::Healthy,
        MeshMode::None,
    );
    let web = |health| {
        (
            "default/web-1 10.0.0.7:8080".to_owned(),
            health,
            MeshMode::Native,
        )
    };
    assert_eq!(show(&log), [legacy.clone(), web(Health::Healthy)]);

    let change = HealthChange {
        name: Name::new("default", "web-1"),
        generation: 1,
        port: 8080,
        health: 2,
    };
    let report = |change: &HealthChange| {
        Command::ReportHealth(ReportHealth {
            changes: vec![change.clone()],
        })
    };
    assert_eq!(log.run(report(&change)).skipped, 0);
    assert_eq!(show(&log), [legacy.clone(), web(Health::Unhealthy)]);
    let stale = HealthChange {
        generation: 0,
        health: 1,
        ..change
    };
    assert_eq!(log.run(report(&stale)).skipped, 1);
    assert_eq!(show(&log), [legacy.clone(), web(Health::Unhealthy)]);

    // An operator's label takes the instance out of the selection.
    log.put("apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: web-1, labels: {app: parked}}\nspec: {}\n").into_result().unwrap();
    assert_eq!(show(&log), std::slice::from_ref(&legacy));
    log.delete(Kind::Workload, "default", "web-1")
        .into_result()
        .unwrap();
    assert_eq!(show(&log).len(), 2);

    let end = InstanceRemoval {
        name: Name::new("default", "web-1"),
        generation: 1,
    };
    assert_eq!(
        log.run(Command::RemoveInstances(RemoveInstances {
            removals: vec![end.clone()]
        }))
        .skipped,
        0
    );
    assert_eq!(
        log.run(Command::RemoveInstances(RemoveInstances {
            removals: vec![end]
        }))
        .skipped,
        1
    );
    assert_eq!(show(&log), [legacy]);
    let labels = [("app".to_owned(), "web".to_owned())].into();
    assert_eq!(
        log.state.mesh().services_selecting("default", &labels),
        [&Name::new("default", "web")]
    );
}

#[test]
fn services_are_found_by_their_current_selector_in_order_of_name() {
    let mut mesh = Mesh::default();
    let put = |mesh: &mut Mesh, name: &str, selector: &str| {
        let json = format!(
            r#"{{"apiVersion":"v1","kind":"Service","metadata":{{"name":"{name}","namespace":"default"}},"spec":{{"selector":{selector},"ports":[{{"port":80}}]}}}}"#
        );
        let object = AnyObject::from_json(Kind::Service, &json).unwrap();
        mesh.put(object, &json, 1, &"test".into());
    };
    let selecting = |mesh: &Mesh| {
        let labels = [("app", "web"), ("tier", "front")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let services = mesh.services_selecting("default", &labels.into());
        let names: Vec<_> = services.iter().map(|it| it.name.as_str()).collect();
        names.join(" ")
    };
    put(&mut mesh, "a", r#"{"tier":"front"}"#);
    put(&mut mesh, "b", r#"{"app":"web","tier":"front"}"#);
    put(&mut mesh, "c", r#"{"app":"web","tier":"back"}"#);
    assert_eq!(selecting(&mesh), "a b");
    put(&mut mesh, "a", r#"{"app":"web"}"#);
    put(&mut mesh, "b", r#"{"app":"api"}"#);
    assert_eq!(selecting(&mesh), "a");
    for name in ["a", "b", "c"] {
        mesh.remove(&ObjectKey::new(Kind::Service, Name::new("default", name)));
    }
    assert!(mesh.selectors == Default::default());
}

#[test]
fn name_belongs_to_one_identity_and_its_newest_process() {
    let mut log = TestLog::new();
    let registered = log.run(Command::Register(instance("web-1", 5)));
    assert_eq!(
        log.run(Command::Register(instance("web-1", 5))).index,
        registered.index,
        "an identical registration is a no-op"
    );
    assert_eq!(
        rejected(log.run(Command::Register(instance("web-1", 4)))).0,
        RejectionCode::Superseded
    );
    let mut other = instance("web-1", 9);
    other.identity = "spiffe://test.mesh/ns/default/sa/thief".to_owned();
    assert_eq!(
        rejected(log.run(Command::Register(other))).0,
        RejectionCode::Conflict
    );
    log.run(Command::Register(instance("web-1", 6)))
        .into_result()
        .unwrap();
    let mut invalid = instance("web-2", 1);
    invalid.addresses = vec!["somewhere".to_owned()];
    assert_eq!(
        rejected(log.run(Command::Register(invalid))).0,
        RejectionCode::Invalid
    );
    log.put("apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: web-3}\nspec: {serviceAccount: api}\n").into_result().unwrap();
    assert_eq!(
        rejected(log.run(Command::Register(instance("web-3", 1)))).0,
        RejectionCode::Conflict
    );
}

fn token(id: &str, purpose: TokenPurpose, expires_at: i64) -> Command {
    let spiffe_id = if purpose == TokenPurpose::Workload {
        "spiffe://test.mesh/ns/default/sa/web"
    } else {
        ""
    };
    Command::CreateToken(TokenRecord {
        id: id.to_owned(),
        secret_sha256: Bytes::from(vec![1; 32]),
        purpose: purpose as i32,
        spiffe_id: spiffe_id.to_owned(),
        expires_at,
        ..TokenRecord::default()
    })
}

fn issue(serial: &str, token: &str, not_after: i64) -> Command {
    let record = IssuanceRecord {
        spiffe_id: "spiffe://test.mesh/ns/default/sa/web".to_owned(),
        serial: serial.to_owned(),
        not_after,
        ..IssuanceRecord::default()
    };
    let record = record.encode_to_vec().into();
    Command::Issue(Issue {
        certificates: vec![IssueCertificate {
            record,
            token: token.to_owned(),
            renewed_sha256: Bytes::new(),
        }],
    })
}

#[test]
fn token_is_single_use_bound_to_its_purpose_and_expires() {
    let mut log = TestLog::new();
    let now = 1_800_000_000;
    log.run(token("w", TokenPurpose::Workload, now + 60))
        .into_result()
        .unwrap();
    log.run(token("c", TokenPurpose::Controller, now + 60))
        .into_result()
        .unwrap();
    log.run(token("late", TokenPurpose::Controller, now + 60))
        .into_result()
        .unwrap();
    assert_eq!(
        rejected(log.run(token("w", TokenPurpose::Workload, now + 60))).0,
        RejectionCode::Conflict
    );
    assert_eq!(
        rejected(log.run(token("past", TokenPurpose::Workload, now - 1))).0,
        RejectionCode::Invalid
    );
    let join = |id: &str| {
        Command::UseToken(UseToken {
            id: id.to_owned(),
            used_by: "c4".to_owned(),
        })
    };
    assert_eq!(
        rejected(log.run(join("w"))).0,
        RejectionCode::NotFound,
        "a workload token must not admit a controller"
    );
    log.run(join("c")).into_result().unwrap();
    assert_eq!(rejected(log.run(join("c"))).0, RejectionCode::TokenUsed);
    log.run(issue("01", "w", now + 100)).into_result().unwrap();
    assert_eq!(
        rejected(log.run(issue("02", "w", now + 100))).0,
        RejectionCode::TokenUsed
    );
    assert_eq!(
        log.state.issuance().count(),
        1,
        "a rejected certificate must not be recorded"
    );
    log.time_millis += 61_000;
    assert_eq!(
        rejected(log.run(join("late"))).0,
        RejectionCode::TokenExpired
    );
    log.run(Command::RevokeToken(RevokeToken {
        id: "late".to_owned(),
    }))
    .into_result()
    .unwrap();
    assert_eq!(rejected(log.run(join("late"))).0, RejectionCode::NotFound);
    log.time_millis += 25 * 3_600_000;
    log.run(Command::Tick);
    assert!(
        log.state.tokens().is_empty(),
        "expired tokens are eventually removed"
    );
}

#[test]
fn restore_resets_a_wrong_clock() {
    let mut log = TestLog::new();
    let correct = log.time_millis;
    log.time_millis += 365 * 24 * 3_600_000;
    log.run(Command::Tick);
    log.state = log.state.restored("c2", 9);
    log.time_millis = correct;
    log.run(Command::Tick);
    assert_eq!(log.state.time_millis(), correct);
}

#[test]
fn issuance_log_is_hash_chained_and_expires_from_the_front() {
    let mut log = TestLog::new();
    let now = 1_800_000_000;
    for (number, lifetime) in [100, 50, 300].into_iter().enumerate() {
        let applied = log.run(issue(&format!("{number:02}"), "", now + lifetime));
        assert_eq!(applied.first_record, number as u64 + 1);
    }
    let check = |state: &State, numbers: &[u64]| {
        let records: Vec<_> = state.issuance().records_from(0).cloned().collect();
        assert_eq!(
            records
                .iter()
                .map(|record| record.number)
                .collect::<Vec<_>>(),
            numbers
        );
        for pair in records.windows(2) {
            assert_eq!(pair[1].previous, pair[0].hash);
        }
        assert!(
            records
                .iter()
                .all(|record| record.hash == record.expected_hash())
        );
        assert_eq!(
            records.last().map(|record| &record.hash),
            Some(state.issuance().head())
        );
    };
    check(&log.state, &[1, 2, 3]);
    log.time_millis += 60_000;
    log.run(Command::Tick);
    check(&log.state, &[1, 2, 3]);
    log.time_millis += 60_000;
    log.run(Command::Tick);
    check(&log.state, &[3]);
    assert_eq!(
        log.state.mesh().index(),
        1,
        "issuance must not advance the mesh index"
    );
}

#[test]
fn set_trust_requires_the_current_revision() {
    let mut log = TestLog::new();
    let set = |expected_revision| {
        Command::SetTrust(SetTrust {
            expected_revision,
            roots: vec![Root {
                certificate: Bytes::from_static(b"der"),
                ..Default::default()
            }],
            sealed: vec![SealedSecret {
                name: "data-key".to_owned(),
                sealed_by: "kek".to_owned(),
                blob: Bytes::from_static(b"x"),
            }],
        })
    };
    log.run(set(0)).into_result().unwrap();
    assert_eq!(rejected(log.run(set(0))).0, RejectionCode::Conflict);
    assert_eq!(log.state.trust_revision(), 1);
    assert_eq!(log.state.mesh().roots_changed_at(), 2);
    assert_eq!(log.state.sealed().len(), 1);
}

#[test]
fn diff_lists_what_changed() {
    let mut log = TestLog::new();
    log.put(&(service("a") + &service("b")))
        .into_result()
        .unwrap();
    log.run(Command::Register(instance("gone", 1)))
        .into_result()
        .unwrap();
    let before = log.state.mesh().clone();
    log.put(&(service("b").replace("8080", "8081") + &service("c")))
        .into_result()
        .unwrap();
    log.run(Command::RemoveInstances(RemoveInstances {
        removals: vec![InstanceRemoval {
            name: Name::new("default", "gone"),
            generation: 1,
        }],
    }));
    let service =
        |name: &str| MeshChange::Object(ObjectKey::new(Kind::Service, Name::new("default", name)));
    let after = log.state.mesh();
    let expected = [
        service("b"),
        service("c"),
        MeshChange::Vip(Name::new("default", "c")),
        MeshChange::Instance(Name::new("default", "gone")),
    ];
    assert_eq!(before.diff(after), expected);
    assert!(after.diff(after).is_empty());
}

/// Like `route`, with a given kind, namespace and parent.
fn route_of_kind(kind: &str, namespace: &str, name: &str, parent: &str) -> String {
    format!(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: {kind}\nmetadata: {{name: {name}, namespace: {namespace}}}\nspec: {{parentRefs: [{{kind: Service, {parent}}}], rules: [{{backendRefs: [{{name: web, namespace: default, port: 80}}]}}]}}\n---\n"
    )
}

#[test]
fn port_takes_one_route_kind_per_namespace() {
    let mut log = TestLog::new();
    let ports = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec: {selector: {app: web}, ports: [{name: a, port: 80}, {name: b, port: 81}]}\n---\n";
    log.put(ports).into_result().unwrap();
    let all = route_of_kind("HTTPRoute", "default", "whole", "name: web, port: 80");
    log.put(&all).into_result().unwrap();
    for parent in ["name: web", "name: web, port: 80"] {
        let result = log.put(&route_of_kind("GRPCRoute", "default", "calls", parent));
        let rejection = result.rejection.unwrap();
        assert_eq!(rejection.problems[0].path, "spec.parentRefs[0]");
        let message = &rejection.problems[0].message;
        assert!(
            message.contains("HTTPRoute default/whole is already attached"),
            "{message}"
        );
    }
    // Routes for another port, or for another namespace's clients, do not conflict.
    for (namespace, parent) in [
        ("default", "name: web, port: 81"),
        ("desk", "name: web, namespace: default"),
    ] {
        log.put(&route_of_kind("GRPCRoute", namespace, "calls", parent))
            .into_result()
            .unwrap();
    }
    let mesh = log.state.mesh();
    let web = Name::new("default", "web");
    assert_eq!(mesh.attached_routes(&web).count(), 3);
    assert_eq!(mesh.routes_at(&web, 80, "default").len(), 1);
    assert_eq!(mesh.routes_at(&web, 81, "default").len(), 1);
    assert!(mesh.has_consumer_routes("desk", &web) && !mesh.has_consumer_routes("default", &web));
    log.delete(Kind::GrpcRoute, "desk", "calls")
        .into_result()
        .unwrap();
    assert!(!log.state.mesh().has_consumer_routes("desk", &web));
}

#[test]
fn port_takes_one_tcp_route_and_only_if_not_http() {
    let mut log = TestLog::new();
    let ports = "apiVersion: v1\nkind: Service\nmetadata: {name: web}\nspec: {selector: {app: web}, ports: [{name: a, port: 80, appProtocol: http}, {name: b, port: 81}, {name: c, port: 82, appProtocol: tcp}]}\n---\n";
    log.put(ports).into_result().unwrap();
    let written = |kind: &str, name: &str, parent: &str, backend: u16| {
        let route = route_of_kind(kind, "default", name, parent);
        route.replace("port: 80}]}]}", &format!("port: {backend}}}]}}]}}"))
    };
    let check = |log: &mut TestLog, text: String, path: &str, expected_text: &str| {
        let rejection = log.put(&text).rejection.unwrap();
        let problem = &rejection.problems[0];
        assert_eq!(problem.path, path, "{problem:?}");
        assert!(problem.message.contains(expected_text), "{problem:?}");
    };
    let (parent, backend) = ("spec.parentRefs[0]", "spec.rules[0].backendRefs[0].port");
    let web = "name: web";
    let http = written("TCPRoute", "one", "name: web, port: 80", 81);
    check(&mut log, http, parent, "declares no opaque port here");
    let to_http = written("TCPRoute", "one", web, 80);
    check(&mut log, to_http, backend, "declares this port as HTTP");
    // An HTTPRoute for all ports applies to the HTTP ports, and a TCPRoute to the others. Both
    // apply to a port without `appProtocol`.
    log.put(&written("HTTPRoute", "whole", "name: web, port: 80", 80))
        .into_result()
        .unwrap();
    log.put(&written("TCPRoute", "one", web, 82))
        .into_result()
        .unwrap();
    let second = written("TCPRoute", "two", "name: web, port: 82", 82);
    check(
        &mut log,
        second,
        parent,
        "TCPRoute default/one is already attached",
    );
    let all = written("HTTPRoute", "whole", web, 80);
    check(
        &mut log,
        all,
        parent,
        "TCPRoute default/one is already attached",
    );
    let effective = |port: u16| {
        let web = Name::new("default", "web");
        let effective = log.state.mesh().routes_at(&web, port, "default");
        effective
            .iter()
            .map(|item| item.name.name.clone())
            .collect()
    };
    let effective: [Vec<String>; 3] = [80, 81, 82].map(effective);
    assert_eq!(effective, [["whole"], ["one"], ["one"]]);
}

#[test]
fn the_objects_of_the_quickstart_fit_together() {
    let text = include_str!("../../../../docs/quickstart/mesh.yaml");
    TestLog::new().put(text).into_result().unwrap();
}
