//! Tests of the replicated deny list: what it rejects, and until when.

use bytes::Bytes;
use prost::Message;

use crate::testing::{TestLog, instance, service};
use crate::{
    ApplyResult, Command, IssuanceRecord, Name, RejectionCode, Revocation, State,
    command::{Issue, IssueCertificate, Unrevoke},
    limits::MAX_REVOCATIONS,
};

const WEB: &str = "spiffe://test.mesh/ns/default/sa/web";

fn identity(subject: &str) -> Revocation {
    Revocation {
        subject: subject.to_owned(),
        spiffe_id: subject.to_owned(),
        reason: "the host was stolen".to_owned(),
        ..Revocation::default()
    }
}

/// Returns a revocation of a `web` certificate whose SHA-256 is this byte repeated.
pub(super) fn certificate(byte: u8, expires_at: i64) -> Revocation {
    Revocation {
        subject: hex::encode([byte; 32]),
        serial: "0b".to_owned(),
        expires_at,
        ..identity(WEB)
    }
}

fn issue(log: &mut TestLog, renewed: &[u8]) -> ApplyResult {
    let record = IssuanceRecord {
        spiffe_id: WEB.to_owned(),
        serial: "0c".to_owned(),
        not_after: i64::MAX,
        workload: "default/web-1".to_owned(),
        leaf_sha256: vec![0x0c; 32].into(),
        ..IssuanceRecord::default()
    };
    log.run(Command::Issue(Issue {
        certificates: vec![IssueCertificate {
            record: record.encode_to_vec().into(),
            token: String::new(),
            renewed_sha256: Bytes::copy_from_slice(renewed),
        }],
    }))
}

fn code(applied: &ApplyResult) -> Option<RejectionCode> {
    applied.rejection.as_ref().map(|rejection| rejection.code())
}

#[test]
fn revocation_blocks_renewal_or_all_issuance_for_an_identity() {
    let mut log = TestLog::new();
    let expires_at = i64::try_from(log.time_millis / 1000).unwrap() + 60;
    log.run(Command::Revoke(certificate(7, expires_at)))
        .into_result()
        .unwrap();
    assert_eq!(
        code(&issue(&mut log, &[7; 32])),
        Some(RejectionCode::Revoked)
    );
    assert_eq!(code(&issue(&mut log, &[8; 32])), None);
    assert_eq!(code(&issue(&mut log, &[])), None);
    log.run(Command::Revoke(identity(WEB)))
        .into_result()
        .unwrap();
    let rejected = issue(&mut log, &[]).into_result().unwrap_err();
    assert_eq!(rejected.code(), RejectionCode::Revoked);
    assert!(
        rejected.message.contains("the host was stolen"),
        "{}",
        rejected.message
    );
    let unrevoke = Unrevoke {
        subject: WEB.to_owned(),
    };
    log.run(Command::Unrevoke(unrevoke.clone()))
        .into_result()
        .unwrap();
    assert_eq!(code(&issue(&mut log, &[])), None);
    let again = log.run(Command::Unrevoke(unrevoke));
    assert_eq!(code(&again), Some(RejectionCode::NotFound));
}

#[test]
fn repeated_revocation_is_a_no_op_and_expired_ones_are_removed() {
    let mut log = TestLog::new();
    let expires_at = i64::try_from(log.time_millis / 1000).unwrap() + 60;
    let first = log.run(Command::Revoke(certificate(7, expires_at))).index;
    assert_eq!(log.state.mesh().revoked_at(), first);
    assert_eq!(
        log.run(Command::Revoke(certificate(7, expires_at))).index,
        first
    );
    let entry = log.state.mesh().revocation(&[7; 32], "").unwrap();
    assert_eq!(entry.author, "spiffe://test.mesh/admin/ann");
    assert_eq!(entry.revoked_at, expires_at - 60);
    log.run(Command::Revoke(identity(WEB)))
        .into_result()
        .unwrap();

    log.time_millis += 60_000;
    log.run(Command::Tick);
    assert_eq!(log.state.mesh().revocations().len(), 2);
    log.time_millis += 1_000;
    let after = log.run(Command::Tick);
    // The identity's entry remains, as does the index of the last revocation.
    assert_eq!(log.state.mesh().revocations().len(), 1);
    assert_eq!(after.index, log.index);
    assert_eq!(log.state.mesh().revoked_at(), first + 2);
}

#[test]
fn admin_revocation_covers_earlier_certificates_and_spares_clients() {
    const ANN: &str = "spiffe://test.mesh/admin/ann";
    let mut log = TestLog::new();
    let now = i64::try_from(log.time_millis / 1000).unwrap();
    log.run(Command::Revoke(identity(ANN)))
        .into_result()
        .unwrap();
    assert_eq!(log.state.mesh().revoked_at(), 0);
    let is_revoked = |log: &TestLog, issued_at| {
        let found = log.state.mesh().administrator_revocation(ANN, issued_at);
        found.is_some()
    };
    assert!(is_revoked(&log, now) && !is_revoked(&log, now + 1));
    // The replacement is also stolen.
    log.time_millis += 60_000;
    log.run(Command::Revoke(identity(ANN)))
        .into_result()
        .unwrap();
    assert!(is_revoked(&log, now + 60) && !is_revoked(&log, now + 61));
}

#[test]
fn snapshot_retains_revocations_and_their_expiry() {
    let mut log = TestLog::new();
    let expires_at = i64::try_from(log.time_millis / 1000).unwrap() + 60;
    log.run(Command::Revoke(certificate(7, expires_at)))
        .into_result()
        .unwrap();
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    let decoded = State::decode(&bytes[..]).unwrap();
    assert_eq!(decoded, log.state);
    log.state = decoded;
    log.time_millis += 61_000;
    log.run(Command::Tick);
    assert!(log.state.mesh().revocations().is_empty());
}

#[test]
fn revoked_identity_is_not_an_endpoint() {
    let mut log = TestLog::new();
    log.put(&service("web"));
    log.run(Command::Register(instance("web-1", 1)))
        .into_result()
        .unwrap();
    let endpoint_count = |log: &TestLog| {
        let endpoints = log.state.mesh().endpoints(&Name::new("default", "web"), 80);
        endpoints.len()
    };
    assert_eq!(endpoint_count(&log), 1);
    log.run(Command::Revoke(identity(WEB)))
        .into_result()
        .unwrap();
    assert_eq!(endpoint_count(&log), 0);
}

#[test]
fn invalid_and_excess_revocations_are_rejected() {
    let mut log = TestLog::new();
    let now = i64::try_from(log.time_millis / 1000).unwrap();
    let mut check = |revocation: Revocation, expected: RejectionCode| {
        let applied = log.run(Command::Revoke(revocation.clone()));
        assert_eq!(code(&applied), Some(expected), "{revocation:?}");
    };
    check(identity("web"), RejectionCode::Invalid);
    check(certificate(7, 0), RejectionCode::Invalid);
    check(certificate(7, now - 1), RejectionCode::Invalid);
    let upper = Revocation {
        subject: "AB".repeat(32),
        ..certificate(7, now + 9)
    };
    check(upper, RejectionCode::Invalid);
    for reason in [" ".to_owned(), "x".repeat(257)] {
        let revocation = Revocation {
            reason,
            ..identity(WEB)
        };
        check(revocation, RejectionCode::Invalid);
    }
    for number in 0..MAX_REVOCATIONS {
        let revocation = identity(&format!("{WEB}{number}"));
        log.run(Command::Revoke(revocation)).into_result().unwrap();
    }
    let one_more = log.run(Command::Revoke(identity(WEB)));
    assert_eq!(code(&one_more), Some(RejectionCode::Exhausted));
}

#[test]
fn a_revoked_host_is_no_plaintext_endpoint_from_level_5() {
    let workload = |name: &str| {
        format!(
            "---\n{{apiVersion: maille.dev/v1alpha1, kind: Workload, metadata: {{name: {name}, \
             labels: {{app: web}}}}, spec: {{addresses: [192.0.2.1], \
             ports: [{{name: http, port: 8080}}]}}}}\n"
        )
    };
    let endpoints = |log: &TestLog| {
        let found = log.state.mesh().endpoints(&Name::new("default", "web"), 80);
        Vec::from_iter(found.into_iter().map(|endpoint| endpoint.name.name))
    };
    let both = ["unmeshed", "web-1"];
    for (mut revocation, expected) in [
        (identity(WEB), &both[..1]),
        (certificate(0x0c, i64::MAX), &both[..1]),
        (certificate(7, i64::MAX), &both),
    ] {
        let mut log = TestLog::new();
        let objects = service("web") + &both.map(workload).concat();
        log.put(&objects).into_result().unwrap();
        issue(&mut log, &[]).into_result().unwrap();
        revocation.hosts = log.state.revoked_hosts(&revocation, 0);
        let subject = revocation.subject.clone();
        log.run(Command::Revoke(revocation)).into_result().unwrap();
        assert_eq!(endpoints(&log), expected, "{subject}");
        log.run(Command::Unrevoke(Unrevoke { subject }));
        assert_eq!(endpoints(&log), both);
    }
}
