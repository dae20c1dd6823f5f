//! The cached responses and the live issuance records.

use bytes::Bytes;
use prost::Message;

use crate::HeapMeter;
use controller_model::command::{Issue, IssueCertificate};
use controller_model::limits::MAX_CACHED_RESPONSES;
use controller_model::testing::{TestLog, puts, route, service};
use controller_model::{Command, IssuanceRecord, Proposal, State, TokenPurpose, TokenRecord};

/// The figures of the sizing table.
const MAX_RESPONSE_BYTES: usize = 7 << 20;
const RECORD_BYTES: usize = 800;
const TOKEN_BYTES: u64 = 600;

/// Applies a command of a new run of the CLI, from a log entry that has `padding` other bytes.
fn run(state: &mut State, command: &Command, padding: usize) {
    let index = state.log_index() + 1;
    let proposal = Proposal {
        author: "ann".to_owned(),
        client: format!("{:064x}", rand::random::<u128>()),
        sequence: 1,
        time_millis: state.time_millis(),
        command: command.clone(),
    };
    let entry = Bytes::from([&vec![0; padding][..], &proposal.encode()].concat());
    state.apply(index, &Proposal::decode(entry.slice(padding..)).unwrap());
}

#[test]
fn unchanged_objects_leave_nothing_in_the_response_cache() {
    let meter = HeapMeter::start();
    let services = (0..200).map(|number| service(&format!("web-{number}")));
    let command = puts(&String::from_iter(services));
    let mut state = TestLog::new().state;
    run(&mut state, &command, 0);
    let before = meter.bytes();
    for _ in 0..50 {
        run(&mut state, &command, 0);
    }
    let each = (meter.bytes() - before) / 50;
    assert!(each < 500, "{each}");
}

#[test]
fn the_response_cache_is_counted_and_bounded() {
    let missing = "a".repeat(63);
    let routes = (0..50).map(|number| route(&format!("web-{number}"), &missing, &missing, 80));
    let rejected = puts(&String::from_iter(routes));
    let meter = HeapMeter::start();
    let mut state = TestLog::new().state;
    for _ in 0..2 * MAX_CACHED_RESPONSES {
        run(&mut state, &Command::Tick, 0);
    }
    meter.check("short responses", state.responses().bytes());
    while state.responses().trimmed() < 100 {
        run(&mut state, &rejected, 0);
        assert!(state.responses().bytes() < MAX_RESPONSE_BYTES);
        assert!(state.log_index() < 3 * MAX_CACHED_RESPONSES as u64);
    }
    meter.check("long responses", state.responses().bytes());
}

/// Returns the record of a pod's renewed certificate.
pub(crate) fn record(number: u64) -> IssuanceRecord {
    IssuanceRecord {
        spiffe_id: "spiffe://cluster.local/ns/checkout/sa/payments".to_owned(),
        serial: format!("{number:032x}"),
        not_before: 1_800_000_000,
        not_after: 1_800_086_400,
        leaf_sha256: vec![1; 32].into(),
        key_sha256: vec![2; 32].into(),
        controller: "maille-controller-0".to_owned(),
        reason: format!("renewal of {number:032x}"),
        workload: "checkout/payments-7d9c6b5f4d-x2x9z".to_owned(),
        ..IssuanceRecord::default()
    }
}

#[test]
fn issuance_records_are_counted_and_do_not_keep_their_log_entries() {
    let meter = HeapMeter::start();
    let mut state = TestLog::new().state;
    for number in 0..2_000 {
        let certificate = IssueCertificate {
            record: record(number).encode_to_vec().into(),
            ..IssueCertificate::default()
        };
        let certificates = vec![certificate];
        run(&mut state, &Command::Issue(Issue { certificates }), 10_000);
    }
    assert_eq!(state.issuance().live_count(), 2_000);
    let counted = state.issuance().live_bytes() + state.responses().bytes();
    assert!(state.issuance().live_bytes() < 2_000 * RECORD_BYTES);
    meter.check("issuance records", counted);
}

#[test]
fn join_tokens_do_not_keep_their_log_entries() {
    let meter = HeapMeter::start();
    let mut state = TestLog::new().state;
    for number in 0..2_000 {
        let token = TokenRecord {
            id: format!("{number:016x}"),
            secret_sha256: vec![1; 32].into(),
            purpose: TokenPurpose::Workload.into(),
            spiffe_id: record(number).spiffe_id,
            expires_at: state.time_seconds() + 3_600,
            ..TokenRecord::default()
        };
        run(&mut state, &Command::CreateToken(token), 10_000);
    }
    assert_eq!(state.tokens().len(), 2_000);
    let each = (meter.bytes() - state.responses().bytes() as u64) / 2_000;
    assert!(each < TOKEN_BYTES, "{each}");
}
