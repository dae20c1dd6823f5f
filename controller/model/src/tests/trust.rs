//! Tests of root changes: a valid certificate always chains to a trusted root.

use bytes::Bytes;
use prost::Message;
use xds_api::node::{LEVEL, OLDEST_SERVED_LEVEL};

use crate::testing::TestLog;
use crate::{
    ApplyResult, Command, IssuanceRecord, RejectionCode, Root, RootPhase, SealedSecret, State,
    command::{Issue, IssueCertificate, SetTrust},
};

/// The log's initial time, in Unix seconds.
const START: i64 = 1_800_000_000;

pub(super) fn root(byte: u8, phase: RootPhase) -> Root {
    Root {
        certificate: Bytes::from(vec![byte; 9]),
        phase: phase as i32,
        ..Root::default()
    }
}

fn set_roots(log: &mut TestLog, roots: &[Root]) -> Result<(), RejectionCode> {
    let trust = SetTrust {
        expected_revision: log.state.trust_revision(),
        roots: roots.to_vec(),
        sealed: Vec::new(),
    };
    outcome(log.run(Command::SetTrust(trust)))
}

/// Returns a command that records a one-minute certificate under `root`.
pub(super) fn issue(root: &Root) -> Command {
    let record = IssuanceRecord {
        spiffe_id: "spiffe://test.mesh/ns/default/sa/web".to_owned(),
        serial: "0c".to_owned(),
        not_before: START - 300,
        not_after: START + 60,
        workload: "default/web-1".to_owned(),
        root_sha256: Bytes::copy_from_slice(&root.sha256()),
        ..IssuanceRecord::default()
    };
    Command::Issue(Issue {
        certificates: vec![IssueCertificate {
            record: record.encode_to_vec().into(),
            token: String::new(),
            renewed_sha256: Bytes::new(),
        }],
    })
}

fn outcome(applied: ApplyResult) -> Result<(), RejectionCode> {
    applied
        .into_result()
        .map(drop)
        .map_err(|rejection| rejection.code())
}

#[test]
fn root_signs_only_while_all_clients_trust_it() {
    let mut log = TestLog::new();
    let [old, new] = [1, 2].map(|byte| root(byte, RootPhase::Active));
    let conflict = Err(RejectionCode::Conflict);
    set_roots(&mut log, std::slice::from_ref(&old)).unwrap();
    assert_eq!(
        outcome(log.run(issue(&new))),
        conflict,
        "the root is unknown"
    );
    set_roots(&mut log, &[old.clone(), root(2, RootPhase::Prepared)]).unwrap();
    assert_eq!(
        outcome(log.run(issue(&new))),
        conflict,
        "the root is only prepared"
    );
    outcome(log.run(issue(&old))).unwrap();
    set_roots(&mut log, &[root(1, RootPhase::Retiring), new.clone()]).unwrap();
    outcome(log.run(issue(&new))).unwrap();

    let only_new = std::slice::from_ref(&new);
    assert_eq!(
        set_roots(&mut log, only_new),
        conflict,
        "the old root has a valid certificate"
    );
    log.time_millis += 61_000;
    set_roots(&mut log, only_new).unwrap();
    assert_eq!(
        outcome(log.run(issue(&old))),
        conflict,
        "the old root is retired"
    );
}

#[test]
fn exactly_one_root_is_active() {
    let mut log = TestLog::new();
    let (active, prepared) = (root(1, RootPhase::Active), root(2, RootPhase::Prepared));
    let invalid = Err(RejectionCode::Invalid);
    assert_eq!(set_roots(&mut log, &[]), invalid);
    assert_eq!(
        set_roots(&mut log, std::slice::from_ref(&prepared)),
        invalid
    );
    assert_eq!(
        set_roots(&mut log, &[active.clone(), root(2, RootPhase::Active)]),
        invalid
    );
    set_roots(&mut log, &[active.clone(), prepared]).unwrap();
    assert_eq!(log.state.mesh().active_root(), Some(&active));
}

/// Sets the roots, and a data key that the key-encryption key `kek` seals.
fn set_trust(log: &mut TestLog, kek: &str, roots: &[(u8, RootPhase)]) {
    let data_key = SealedSecret {
        name: SealedSecret::DATA_KEY.to_owned(),
        sealed_by: kek.to_owned(),
        ..SealedSecret::default()
    };
    let roots = roots.iter().map(|(byte, phase)| root(*byte, *phase));
    let trust = SetTrust {
        expected_revision: log.state.trust_revision(),
        roots: roots.collect(),
        sealed: vec![data_key],
    };
    outcome(log.run(Command::SetTrust(trust))).unwrap();
}

/// Returns whether the last backup predates the secrets and the root, also after a restart.
fn outdated(state: &State) -> [bool; 2] {
    let snapshot: Vec<u8> = state.encode().flatten().collect();
    let rotations = State::decode(&snapshot[..]).unwrap().rotations();
    assert_eq!(rotations, state.rotations());
    [rotations.secrets > 0, rotations.root > 0]
}

#[test]
fn a_rotation_outdates_the_last_backup_until_the_next_one() {
    use RootPhase::{Active, Prepared, Retiring};
    for (level, is_recorded) in [(OLDEST_SERVED_LEVEL, false), (LEVEL, true)] {
        let mut log = TestLog::at_level(level);
        set_trust(&mut log, "old", &[(1, Active)]);
        set_trust(&mut log, "old", &[(1, Active), (2, Prepared)]);
        assert_eq!(outdated(&log.state), [false, false]);
        set_trust(&mut log, "old", &[(1, Retiring), (2, Active)]);
        assert_eq!(outdated(&log.state), [false, is_recorded]);
        set_trust(&mut log, "new", &[(1, Retiring), (2, Active)]);
        assert_eq!(outdated(&log.state), [is_recorded; 2]);
        assert_eq!(outdated(&log.state.restored("other", 0)), [false, false]);

        outcome(log.run(Command::RecordBackup)).unwrap();
        set_trust(&mut log, "new", &[(2, Active)]);
        assert_eq!(outdated(&log.state), [false, false]);
    }
}
