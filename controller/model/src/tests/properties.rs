//! Property tests over arbitrary logs.

use bytes::Bytes;
use proptest::prelude::*;

use super::revocation::certificate;
use crate::testing::observe::{k8s_service, pod, source};
use crate::testing::{TestLog, instance, puts, route, service};
use crate::{
    ApplyResult, Command, DecodeError, Instance, Kind, Name, ObjectKey, Observe, Proposal, State,
    TokenRecord,
    command::{
        DeleteObject, HealthChange, InstanceRemoval, Issue, IssueCertificate, RemoveInstances,
        ReportHealth, UseToken, WriteObjects,
    },
};

/// Generates a command from a small set of names, so that commands interact.
fn command() -> impl Strategy<Value = Command> {
    let name = || prop::sample::select(vec!["a", "b", "c", "d"]);
    prop_oneof![
        4 => (name(), 8080u16..8084).prop_map(|(name, port)| puts(&service(name).replace("8080", &port.to_string()))),
        2 => (name(), name(), name()).prop_map(|(own, parent, backend)| puts(&route(own, parent, backend, 80))),
        3 => (name(), any::<bool>()).prop_map(|(name, service)| {
            let kind = if service { Kind::Service } else { Kind::HttpRoute };
            let delete = DeleteObject { key: ObjectKey::new(kind, Name::new("default", name)), expected: None };
            Command::WriteObjects(WriteObjects { puts: vec![], deletes: vec![delete] })
        }),
        3 => (name(), 1u64..4).prop_map(|(name, generation)| Command::Register(instance(name, generation))),
        2 => (name(), 1u64..4, 0i32..3).prop_map(|(name, generation, health)| {
            let change = HealthChange { name: Name::new("default", name), generation, port: 8080, health };
            Command::ReportHealth(ReportHealth { changes: vec![change] })
        }),
        1 => (name(), 1u64..4).prop_map(|(name, generation)| {
            Command::RemoveInstances(RemoveInstances { removals: vec![InstanceRemoval { name: Name::new("default", name), generation }] })
        }),
        1 => (name(), 0i64..100).prop_map(|(id, life)| Command::CreateToken(TokenRecord {
            id: id.to_owned(),
            secret_sha256: Bytes::from(vec![2; 32]),
            purpose: 2,
            expires_at: 1_800_000_000 + life,
            ..TokenRecord::default()
        })),
        1 => name().prop_map(|id| Command::UseToken(UseToken { id: id.to_owned(), used_by: "x".to_owned() })),
        1 => (1u8..4, 0i64..100).prop_map(|(byte, life)| Command::Revoke(certificate(byte, 1_800_000_000 + life))),
        2 => (name(), 1u8..4, 1u64..4).prop_map(|(name, address, version)| k8s_batch(name, address, version)),
        1 => name().prop_map(|name| Command::Observe(Observe {
            term: 1,
            deleted_objects: vec![ObjectKey::new(Kind::Service, Name::new("shop", name))],
            deleted_pods: vec![Name::new("shop", name)],
            ..Observe::default()
        })),
        1 => Just(Command::Tick),
    ]
}

/// Returns a Kubernetes Service and pod, from a small pool of reused addresses.
fn k8s_batch(name: &str, address: u8, version: u64) -> Command {
    let pod = Instance {
        addresses: vec![format!("10.0.0.{address}")],
        ..pod(name, source(name, version))
    };
    let service = k8s_service(name, &format!("10.96.0.{address}"), source(name, version));
    Command::Observe(Observe {
        term: 1,
        namespaces: vec!["shop".to_owned()],
        objects: vec![service],
        pods: vec![pod],
        ..Observe::default()
    })
}

#[derive(Clone, Debug)]
struct Step {
    client: String,
    sequence: u64,
    time: u64,
    command: Command,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = ("[xyz]?", 0u64..6, 0u64..90_000, command());
    let step = step.prop_map(|(client, sequence, time, command)| Step {
        client,
        sequence,
        time,
        command,
    });
    prop::collection::vec(step, 1..40)
}

fn run(log: &mut TestLog, steps: &[Step]) -> Vec<ApplyResult> {
    let run = |step: &Step| {
        log.time_millis = 1_800_000_000_000 + step.time;
        log.run_as(&step.client, step.sequence, step.command.clone())
    };
    steps.iter().map(run).collect()
}

fn bytes(state: &State) -> Vec<u8> {
    state.encode().flatten().collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn replay_and_snapshot_yield_the_same_bytes(steps in steps(), cut in 0usize..40) {
        let cut = cut.min(steps.len());
        let mut whole = TestLog::new();
        let answers = run(&mut whole, &steps);

        let mut parts = TestLog::new();
        let mut other_answers = run(&mut parts, &steps[..cut]);
        let snapshot = bytes(&parts.state);
        parts.state = State::decode(&snapshot[..]).unwrap();
        prop_assert_eq!(&bytes(&parts.state), &snapshot);
        other_answers.extend(run(&mut parts, &steps[cut..]));

        prop_assert_eq!(answers, other_answers);
        prop_assert_eq!(whole.state.mesh_hash(), parts.state.mesh_hash());
        prop_assert_eq!(bytes(&whole.state), bytes(&parts.state));
        prop_assert_eq!(whole.state, parts.state);
    }

    #[test]
    fn commands_and_responses_round_trip(steps in steps()) {
        let mut log = TestLog::new();
        for (step, answer) in steps.iter().zip(run(&mut log, &steps)) {
            let proposal = Proposal {
                author: "ann".to_owned(),
                client: step.client.clone(),
                sequence: step.sequence,
                time_millis: step.time,
                command: step.command.clone(),
            };
            prop_assert_eq!(&Proposal::decode(proposal.encode()).unwrap(), &proposal);
            prop_assert_eq!(&ApplyResult::decode(answer.encode()).unwrap(), &answer);
        }
    }

    #[test]
    fn mesh_hash_changes_exactly_with_the_mesh_index(steps in steps()) {
        let mut log = TestLog::new();
        for step in &steps {
            let (index, hash) = (log.state.mesh().index(), log.state.mesh_hash());
            run(&mut log, std::slice::from_ref(step));
            prop_assert_eq!(index == log.state.mesh().index(), hash == log.state.mesh_hash());
        }
    }

    #[test]
    fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = Proposal::decode(Bytes::from(bytes.clone()));
        let _ = ApplyResult::decode(Bytes::from(bytes.clone()));
        let _ = State::decode(&bytes[..]);
    }

    #[test]
    fn truncated_snapshot_is_rejected(steps in steps(), part in 0.0f64..1.0) {
        let mut log = TestLog::new();
        run(&mut log, &steps);
        let whole = bytes(&log.state);
        let cut = (whole.len() as f64 * part) as usize;
        prop_assert!(State::decode(&whole[..cut]).is_err());
    }
}

#[test]
fn unknown_commands_and_versions_are_errors() {
    let check = |bytes: &[u8]| {
        let result = Command::decode(Bytes::copy_from_slice(bytes));
        assert!(
            matches!(result, Err(DecodeError::Unknown { .. })),
            "{bytes:?}: {result:?}"
        );
    };
    check(&[0, 0, 0, 1]);
    check(&[0, 99, 0, 1]);
    check(&[0, 15, 0, 2]);
    // SetLevel to the next level, a deletion of kind 77, and an instance with access log format 9.
    let next_level = u8::try_from(xds_api::node::LEVEL + 1).unwrap();
    check(&[0, 14, 0, 1, 8, next_level]);
    check(&[0, 2, 0, 1, 0x12, 4, 0x0a, 2, 8, 77]);
    let logged = Instance {
        access_log: Some(9),
        ..instance("a", 1)
    };
    check(&Command::Register(logged).encode());
}

#[test]
fn unknown_fields_are_errors() {
    let check = |bytes: Bytes| {
        let result = Command::decode(bytes);
        assert!(
            matches!(result, Err(DecodeError::UnknownFields(_))),
            "{result:?}"
        );
    };
    // SetLevel 1, and a second field.
    check(Bytes::from_static(&[0, 14, 0, 1, 8, 1, 16, 1]));
    // A serial number, and the unknown field 15.
    let certificate = IssueCertificate {
        record: Bytes::from_static(&[0x1a, 1, b'7', 0x7a, 1, b'x']),
        ..IssueCertificate::default()
    };
    let certificates = vec![certificate];
    check(Command::Issue(Issue { certificates }).encode());
}
