//! Golden files of feature level 1. Bytes that a released version wrote must always decode, and
//! encode identically.
//!
//! `MAILLE_GOLDEN=write cargo test golden` creates missing files. It never overwrites one.

use std::path::PathBuf;

use bytes::Bytes;

use super::revocation::certificate;
use super::trust::{issue, root};
use crate::testing::observe;
use crate::testing::{TestLog, instance, puts, route, service};
use crate::{
    ApplyResult, Command, Issuer, Kind, Member, Name, ObjectKey, Observe, Proposal, Rejection,
    RejectionCode, Root, RootPhase, SealedSecret, State, TokenRecord,
    command::{
        DeleteObject, HealthChange, Initialize, InstanceRemoval, Issue, IssueCertificate,
        MoveRollout, RemoveInstances, RemoveMember, ReportHealth, RevokeToken, SetLevel, SetTrust,
        StageObjects, Unrevoke, UseToken, WriteObjects,
    },
};

fn check(name: &str, actual: &[u8]) -> Vec<u8> {
    check_at(1, name, actual)
}

pub(super) fn check_at(level: u32, name: &str, actual: &[u8]) -> Vec<u8> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join(format!("src/golden/level{level}"))
        .join(name);
    if !path.exists() && std::env::var("MAILLE_GOLDEN").is_ok_and(|value| value == "write") {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, hex::encode(actual)).unwrap();
    }
    let text = std::fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let expected = hex::decode(text.trim()).unwrap();
    assert_eq!(
        hex::encode(actual),
        hex::encode(&expected),
        "{name} is encoded differently than at level {level}"
    );
    expected
}

fn commands() -> Vec<(&'static str, Command)> {
    let text = |text: &str| text.to_owned();
    let key = ObjectKey::new(Kind::HttpRoute, Name::new("default", "r"));
    let name = Name::new("default", "web-1");
    let token = TokenRecord {
        id: text("t1"),
        secret_sha256: Bytes::from(vec![9; 32]),
        purpose: 1,
        spiffe_id: text("spiffe://test.mesh/ns/default/sa/web"),
        expires_at: 1_800_003_600,
        ..TokenRecord::default()
    };
    let member = Member {
        id: 3,
        name: text("c3"),
        directory: text("d3"),
        peer_address: text("127.0.0.1:4701"),
        xds_address: text("127.0.0.1:4700"),
        admin_address: text("127.0.0.1:4702"),
        version: text("0.1.0"),
        min_level: 1,
        max_level: 1,
    };
    let issuer = Issuer {
        serial: text("0a"),
        controller: text("c3"),
        certificate: Bytes::from_static(b"issuer"),
        not_before: 1_800_000_000,
        not_after: 1_900_000_000,
    };
    let trust = SetTrust {
        expected_revision: 0,
        roots: vec![Root {
            certificate: Bytes::from_static(b"root"),
            ..Default::default()
        }],
        sealed: vec![SealedSecret {
            name: text("data-key"),
            sealed_by: text("kek"),
            blob: Bytes::from_static(b"sealed"),
        }],
    };
    let record = IssueCertificate {
        record: Bytes::from_static(&[0x1a, 2, b'0', b'b', 0x28, 0x80, 0x94, 0xeb, 0xdc, 0x06]),
        token: text(""),
        renewed_sha256: Bytes::new(),
    };
    let health = HealthChange {
        name: name.clone(),
        generation: 4,
        port: 8080,
        health: 2,
    };
    let delete = DeleteObject {
        key,
        expected: Some(4),
    };
    vec![
        (
            "initialize",
            Command::Initialize(Initialize {
                cluster_id: text("c1"),
                trust_domain: text("test.mesh"),
                incarnation: 7,
                founding_id: String::new(),
                defaults_to_application_ports: false,
            }),
        ),
        ("set_trust", Command::SetTrust(trust)),
        (
            "write_objects",
            puts(&(service("web") + &service("api") + &route("r", "web", "api", 80))),
        ),
        (
            "delete_objects",
            Command::WriteObjects(WriteObjects {
                puts: vec![],
                deletes: vec![delete],
            }),
        ),
        ("register", Command::Register(instance("web-1", 4))),
        (
            "report_health",
            Command::ReportHealth(ReportHealth {
                changes: vec![health],
            }),
        ),
        (
            "end_instances",
            Command::RemoveInstances(RemoveInstances {
                removals: vec![InstanceRemoval {
                    name,
                    generation: 3,
                }],
            }),
        ),
        ("create_token", Command::CreateToken(token)),
        (
            "use_token",
            Command::UseToken(UseToken {
                id: text("t1"),
                used_by: text("c4"),
            }),
        ),
        (
            "revoke_token",
            Command::RevokeToken(RevokeToken { id: text("t0") }),
        ),
        (
            "issue",
            Command::Issue(Issue {
                certificates: vec![record],
            }),
        ),
        ("put_issuer", Command::PutIssuer(issuer)),
        ("put_member", Command::PutMember(member)),
        (
            "remove_member",
            Command::RemoveMember(RemoveMember { id: 9 }),
        ),
        ("set_level", Command::SetLevel(SetLevel { level: 1 })),
        ("tick", Command::Tick),
    ]
}

/// Returns the commands that the first snapshot's golden file does not cover.
fn later_commands() -> Vec<(&'static str, Command)> {
    let Command::WriteObjects(write) = puts(&route("s", "web", "api", 80)) else {
        return Vec::new();
    };
    let stage = StageObjects {
        write,
        salt: 5,
        max_bucket: 1 << 31,
        percent: 50,
    };
    let step = MoveRollout {
        id: 9,
        step: 2,
        max_bucket: 7,
        percent: 60,
    };
    vec![
        ("stage_objects", Command::StageObjects(stage)),
        ("move_rollout", Command::MoveRollout(step)),
    ]
}

/// Returns a Kubernetes batch with every field set.
fn sync_batch() -> Observe {
    let mut batch = observe::shop(4);
    batch.deleted_namespaces.push("old".to_owned());
    batch
        .deleted_objects
        .push(ObjectKey::new(Kind::Service, Name::new("shop", "old")));
    batch.deleted_pods.push(Name::new("shop", "old-1"));
    batch
}

#[test]
fn k8s_batch_matches_level_1_bytes() {
    let proposal = Proposal {
        author: "controller c1".to_owned(),
        client: String::new(),
        sequence: 0,
        time_millis: 1_800_000_000_000,
        command: Command::Observe(sync_batch()),
    };
    let golden = check("command_observe.hex", &proposal.encode());
    assert_eq!(Proposal::decode(golden.into()).unwrap(), proposal);
    let mut log = TestLog::at_level(1);
    log.run(Command::Observe(sync_batch()));
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    let golden = check("snapshot_observed.hex", &bytes);
    assert_eq!(State::decode(&golden[..]).unwrap(), log.state);
}

#[test]
fn revocations_match_level_1_bytes() {
    let expires_at = 1_800_086_400;
    let commands = [
        ("revoke", Command::Revoke(certificate(7, expires_at))),
        (
            "unrevoke",
            Command::Unrevoke(Unrevoke {
                subject: certificate(8, expires_at).subject,
            }),
        ),
    ];
    let mut log = TestLog::at_level(1);
    for (name, command) in commands {
        let proposal = Proposal {
            author: "spiffe://test.mesh/admin/ann".to_owned(),
            client: "cli-1".to_owned(),
            sequence: 3,
            time_millis: 1_800_000_000_000,
            command: command.clone(),
        };
        let golden = check(&format!("command_{name}.hex"), &proposal.encode());
        assert_eq!(Proposal::decode(golden.into()).unwrap(), proposal, "{name}");
        log.run(command);
    }
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    let golden = check("snapshot_revoked.hex", &bytes);
    assert_eq!(State::decode(&golden[..]).unwrap(), log.state);
    assert_eq!(log.state.mesh().revocations().len(), 1);
}

#[test]
fn root_rotation_matches_level_1_bytes() {
    let new = Root {
        since: 1_800_000_000,
        cross_signed: Bytes::from_static(b"crossed"),
        ..root(2, RootPhase::Prepared)
    };
    let old = root(1, RootPhase::Active);
    let command = Command::SetTrust(SetTrust {
        expected_revision: 0,
        roots: vec![old.clone(), new],
        sealed: vec![],
    });
    let proposal = Proposal {
        author: "controller c1".to_owned(),
        client: String::new(),
        sequence: 0,
        time_millis: 1_800_000_000_000,
        command: command.clone(),
    };
    let golden = check("command_set_trust_prepared.hex", &proposal.encode());
    assert_eq!(Proposal::decode(golden.into()).unwrap(), proposal);
    let mut log = TestLog::at_level(1);
    for command in [command, issue(&old)] {
        log.run(command).into_result().unwrap();
    }
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    let golden = check("snapshot_prepared.hex", &bytes);
    assert_eq!(State::decode(&golden[..]).unwrap(), log.state);
}

#[test]
fn commands_match_level_1_bytes() {
    for (name, command) in commands().into_iter().chain(later_commands()) {
        let proposal = Proposal {
            author: "spiffe://test.mesh/admin/ann".to_owned(),
            client: "cli-1".to_owned(),
            sequence: 3,
            time_millis: 1_800_000_000_000,
            command,
        };
        let golden = check(&format!("command_{name}.hex"), &proposal.encode());
        assert_eq!(Proposal::decode(golden.into()).unwrap(), proposal, "{name}");
    }
}

#[test]
fn snapshot_matches_level_1_bytes() {
    let mut log = TestLog {
        state: State::default(),
        index: 0,
        time_millis: 1_800_000_000_000,
    };
    for (position, (_, command)) in commands().into_iter().enumerate() {
        log.run_as(
            if position % 2 == 0 { "cli-1" } else { "" },
            position as u64,
            command,
        );
    }
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    let golden = check("snapshot.hex", &bytes);
    let decoded = State::decode(&golden[..]).unwrap();
    assert_eq!(decoded, log.state);
    check("mesh_hash.hex", &decoded.mesh_hash());
}

#[test]
fn rollout_snapshot_matches_level_1_bytes() {
    let mut log = TestLog::at_level(1);
    log.put(&(service("web") + &service("api")));
    for (_, command) in later_commands() {
        log.run(command);
    }
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    let golden = check("snapshot_rollout.hex", &bytes);
    assert_eq!(State::decode(&golden[..]).unwrap(), log.state);
    assert!(log.state.mesh().rollout().is_some());
}

#[test]
fn responses_match_level_1_bytes() {
    let mut log = TestLog::at_level(1);
    check("answer_objects.hex", &log.put(&service("web")).encode());
    let rejection = Rejection::new(RejectionCode::Conflict, "it has changed");
    check(
        "answer_refused.hex",
        &ApplyResult::rejected(3, rejection).encode(),
    );
    check(
        "answer_relations.hex",
        &log.put(&route("r", "web", "nothing", 80)).encode(),
    );
}
