//! Drives the default balancer through generated incidents in virtual time. Its oracle is plain
//! round-robin, which stands for no mesh. `INCIDENTS=0..500` selects the incidents.

mod incident;
mod client;
mod run;
mod gains;

use incident::Incident;
use proxy_rules::snapshot::Balancing;
use run::run;
use std::ops::Range;

const SAMPLE: Range<u64> = 0..12;
const SEEDS: u64 = 20;
/// The failures that a client may add at its start, and whenever a replica's fault starts or ends.
const COST_OF_LEARNING: f64 = 32.0;
/// Where nothing fails below this load, the p99 may be this many times that of the oracle.
const MODERATE_LOAD: f64 = 0.7;
const MAX_P99_RATIO: f64 = 1.25;

/// The runs of one incident with all seeds.
#[derive(Debug)]
struct Summary {
    /// The mean failures of a run, and their standard deviation.
    failures: f64,
    deviation: f64,
    p99: f64,
}

impl Summary {
    fn of(incident: &Incident, balancing: Option<&Balancing>) -> Self {
        let mut counts = Vec::new();
        let mut latencies = Vec::new();
        for seed in 0..SEEDS {
            let outcome = run(incident, balancing, seed);
            counts.push(outcome.failures as f64);
            latencies.extend(outcome.latencies);
        }
        let failures = counts.iter().sum::<f64>() / SEEDS as f64;
        let squares = counts.iter().map(|count| (count - failures).powi(2));
        let position = latencies.len() * 99 / 100;
        Self {
            failures,
            deviation: (squares.sum::<f64>() / (SEEDS - 1) as f64).sqrt(),
            p99: *latencies.select_nth_unstable_by(position, f64::total_cmp).1,
        }
    }
}

fn selected() -> Range<u64> {
    let Ok(text) = std::env::var("INCIDENTS") else {
        return SAMPLE;
    };
    let (start, end) = text.split_once("..").expect("a range, such as 0..500");
    start.parse().unwrap()..end.parse().unwrap()
}

#[test]
fn no_generated_incident_is_worse_than_with_round_robin() {
    let mut worse = Vec::new();
    for number in selected() {
        let incident = Incident::generate(number);
        let direct = Summary::of(&incident, None);
        let meshed = Summary::of(&incident, Some(&Balancing::default()));
        let lessons = incident.clients * (1 + incident.changes_of_fault());
        let allowance = 3.0 * direct.deviation + COST_OF_LEARNING * lessons as f64;
        let is_calm = direct.failures == 0.0 && incident.traffic.load < MODERATE_LOAD;
        if meshed.failures > direct.failures + allowance
            || (is_calm && meshed.p99 > MAX_P99_RATIO * direct.p99)
        {
            println!("INCIDENTS={number}..{}: {incident:?}", number + 1);
            println!("direct: {direct:.1?}\nmeshed: {meshed:.1?}");
            worse.push(number);
        }
    }
    assert!(worse.is_empty(), "these incidents are worse: {worse:?}");
}
