//! Folding and shrinking lose detail, but never counts.

use proptest::collection::vec;
use proptest::{prop_assert, prop_assert_eq, proptest};
use xds_api::maille::v1::LatencyHistogram;

use super::*;
use crate::traffic::series::Fold;

/// The last limit of folding, and the series that takes everything beyond it.
const MAX_SERIES: usize = 513;
/// The number of slots below which a history does not shrink.
const MIN_SLOTS: usize = 4;

#[test]
fn pods_beyond_the_limit_are_counted_under_their_owner() {
    let mut history = connected(pod("api", 1));
    let flows = (0..200).map(|number| (inbound(pod("web", number)), requests(1)));
    assert_eq!(history.record(flows.collect(), (0, 10_000), true), 72);
    assert_eq!(history.series().count(), 129);
    let mut scenario = Scenario::at(10, vec![history]);
    scenario.request = grouped_by(Granularity::Owner);
    check(&scenario, &["web > api: 200 in 10 s"]);
}

#[test]
fn a_crawl_leaves_places_for_busy_and_failing_paths() {
    let flow = |path: &str, count: u64, failed: u64| {
        let mut series = inbound(pod("web", 1));
        series.flow.operation = format!("GET /{path}");
        (
            series,
            TrafficStats {
                failed,
                ..requests(count)
            },
        )
    };
    let mut history = connected(pod("api", 1));
    let crawl = (0..600).map(|number| flow(&format!("page-{number}"), 1, 0));
    history.record(crawl.collect(), (0, 10_000), true);
    let later = [
        flow("rare", 1, 0),
        flow("busy", 50, 0),
        flow("checkout", 1, 1),
    ];
    history.record(later.into(), (10_000, 20_000), true);
    let is_named = |name: &str| history.series().any(|(it, ..)| it.flow.operation == name);
    assert_eq!(
        ["GET /rare", "GET /busy", "GET /checkout"].map(is_named),
        [false, true, true]
    );
}

#[test]
fn full_table_keeps_known_series_and_folds_new_ones() {
    let from = |owner: &str| inbound(pod(owner, 1));
    let mut history = reporting(pod("api", 1), 0..10, from("web"), requests(1));
    let flows = ["web", "cart", "mail"].map(|owner| (from(owner), requests(2)));
    assert_eq!(history.record(flows.into(), (10_000, 20_000), false), 2);
    let expected = ["Any > api-1: 4 in 20 s", "web-1 > api-1: 3 in 20 s"];
    check(&Scenario::at(20, vec![history]), &expected);
}

/// Returns a flow whose owner, operation and latency all depend on `peer`.
fn varied_flow(peer: u32, count: u64) -> (Series, TrafficStats) {
    let mut series = inbound(pod(&format!("web{}", peer / 2), peer));
    series.flow.operation = format!("GET /{}", peer % 7);
    let stats = TrafficStats {
        failed: count / 3,
        latency: Some(LatencyHistogram {
            buckets: vec![peer % 64],
            counts: vec![count],
        }),
        ..requests(count)
    };
    (series, stats)
}

proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(32))]

    #[test]
    fn folding_and_shrinking_keep_totals_exact_and_bound_the_size(
        reports in vec((vec((0..4_000u32, 1..1_000u64), 1..100), 0..10u8), 1..30),
        budget in 0..600_000usize,
        fold_count in 0..=3usize,
    ) {
        let mut history = connected(pod("api", 1));
        let (mut total, mut now) = (TrafficStats::default(), 0);
        for (counts, capacity) in reports {
            let mut flows = Vec::new();
            for (peer, count) in counts {
                let (series, stats) = varied_flow(peer, count);
                total.merge(&stats);
                flows.push((series, stats));
            }
            history.record(flows, (now, now + 10_000), capacity > 0);
            now += 10_000;
            history.shrink(budget, now);
            prop_assert!(history.bytes() <= budget || history.slots().count() <= MIN_SLOTS);
            prop_assert!(history.series().count() <= MAX_SERIES);
        }
        for step in &[Fold::Peer, Fold::Operation, Fold::Everything][..fold_count] {
            history.fold_stored(*step);
        }
        prop_assert!(fold_count < 3 || history.series().count() == 1);
        let mut scenario = Scenario::at(now / 1_000, vec![history]);
        scenario.request = grouped_by(Granularity::None);
        scenario.request.window_seconds = 900;
        let rows = scenario.run().rows;
        prop_assert_eq!(rows.len(), 1);
        prop_assert_eq!(rows[0].stats.as_ref(), Some(&total));
        prop_assert_eq!(rows[0].measured_millis, now.unsigned_abs());
    }
}
