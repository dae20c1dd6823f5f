//! The archive of the last day, and the copies of other controllers' periods.

use super::*;
use crate::traffic::slot::Millis;
use crate::traffic::workload::{Tiers, WorkloadTraffic};

const ARCHIVE_BYTES: usize = 8 << 10;

/// Stores ten requests for the ten seconds before `end`, from a new pod and to a new path.
fn report(tiers: &mut Tiers, end: i64) {
    let mut series = inbound(pod("web", end as u32));
    series.flow.operation = format!("GET /{end}");
    tiers.set_party(pod("api", 1));
    let period = ((end - 10) * 1_000, end * 1_000);
    tiers
        .recent
        .record(vec![(series, requests(10))], period, true);
}

fn query(
    workload: &WorkloadTraffic,
    now: i64,
    window_seconds: u32,
    live_tables: &[u64],
) -> Vec<String> {
    let request = TrafficRequest {
        window_seconds,
        ..grouped_by(Granularity::Owner)
    };
    let log = TestLog::new();
    let access = TrafficAccess::all();
    let clock = Clock {
        now: now * 1_000,
        unix_now: now * 1_000,
        interval: 10_000,
    };
    let query = Query::new(log.state.mesh(), &request, &access, clock, now);
    let mut totals = TrafficTotals::new(&request, INTERVAL);
    for history in workload.histories(query.length(), live_tables) {
        query.add(history, &mut totals);
    }
    totals.finish().unwrap().rows.iter().map(describe).collect()
}

#[test]
fn a_day_of_new_pods_and_paths_keeps_exact_totals_in_a_small_archive() {
    let mut workload = WorkloadTraffic::default();
    for end in (10..=86_400).step_by(10) {
        workload.expire(end * 1_000, ARCHIVE_BYTES);
        report(&mut workload.own, end);
    }
    assert!(workload.bytes().archive <= ARCHIVE_BYTES);
    assert_eq!(
        query(&workload, 86_400, 86_400, &[]),
        ["web > api: 86400 in 86400 s"]
    );
    assert_eq!(query(&workload, 86_400, 60, &[]), ["web > api: 60 in 60 s"]);
    let paths = workload
        .own
        .recent
        .series()
        .filter(|(it, ..)| !it.flow.operation.is_empty());
    assert!(paths.count() >= 90, "old paths must not use up the limit");
    workload.expire(2 * 86_400_000, ARCHIVE_BYTES);
    let histories = workload.histories(Millis::MAX, &[]);
    assert!(histories.iter().all(|history| history.bytes() == 0));
    assert!(!workload.is_active());
}

#[test]
fn a_copy_counts_only_while_none_of_its_holders_responds() {
    let mut workload = WorkloadTraffic::default();
    report(workload.copy_of(vec![1, 2]), 10);
    report(workload.copy_of(vec![2]), 20);
    report(&mut workload.own, 30);
    let check = |live_tables: &[u64], expected: &[&str]| {
        assert_eq!(
            query(&workload, 30, 60, live_tables),
            expected,
            "{live_tables:?}"
        );
    };
    check(&[], &["web > api: 10 in 10 s"]);
    check(&[1, 2, 3], &[]);
    check(&[1, 3], &["web > api: 10 in 20 s"]);
    check(&[3], &["web > api: 20 in 30 s"]);
}

#[test]
fn errors_after_a_pause_are_a_new_run() {
    let mut history = connected(pod("api", 1));
    for start in [100, 200, 230] {
        let stats = TrafficStats {
            failed: 1,
            ..requests(1)
        };
        let period = (start * 1_000, (start + 10) * 1_000);
        history.record(vec![(inbound(pod("web", 1)), stats)], period, true);
    }
    assert_eq!(
        Scenario::at(240, vec![history]).run().rows[0].errors_since,
        200
    );
}
