//! The incidents in which the balancer must do better than its oracle, or exactly as well.

use super::incident::FaultKind::{Delays, Fails, Hangs, Lies, Resets};
use super::incident::{Capacity, Fault, FaultKind, Incident, Traffic};
use super::run::run;
use proxy_rules::snapshot::Balancing::{self, LeastRequest, PeakEwma, RoundRobin};
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

const SEEDS: u64 = 5;
const WORKERS: usize = 1_000;
/// The part of a run after the healthy traffic with which it begins.
const INCIDENT: Range<f64> = 0.1..1.0;
const BAD: [FaultKind; 4] = [Fails(1.0), Resets(1.0), Hangs, Delays(20.0)];

/// Two replicas with ample capacity get 20 requests a second. The first has a fault.
fn with_fault(kind: FaultKind) -> Incident {
    Incident {
        unit: Duration::from_millis(50),
        clients: 1,
        replicas: 2,
        scaling: None,
        capacity: Capacity {
            workers: WORKERS,
            backlog: 0,
            drops_abandoned: true,
        },
        distance: 1.0,
        traffic: Traffic {
            requests: 2_000,
            load: 0.5 / WORKERS as f64,
            timeout: 60.0,
            is_exponential: false,
            long: (0.0, 1.0),
            long_from: 0.0,
            streams: 0.0,
            client_errors: 0.0,
            server_errors: 0.0,
            is_opaque: false,
        },
        faults: vec![Fault {
            kind,
            replicas: 0..1,
            period: INCIDENT,
            starts: 1,
        }],
    }
}

/// Checks the first replica's requests in a part of each run, relative to an equal share.
#[track_caller]
fn check_share(
    incident: &Incident,
    balancing: &Balancing,
    part: Range<f64>,
    expected: RangeInclusive<f64>,
) {
    let position = |progress: f64| (progress * incident.traffic.requests as f64) as usize;
    for seed in 0..SEEDS {
        let picks = run(incident, Some(balancing), seed).picks;
        let picks = &picks[position(part.start)..position(part.end)];
        let count = picks.iter().filter(|replica| **replica == 0).count();
        let share = (count * incident.replicas) as f64 / picks.len() as f64;
        assert!(
            expected.contains(&share),
            "{balancing:?}: {share:.3} in {incident:?}"
        );
    }
}

/// Checks that at most `factor` times as many requests fail as with the oracle.
#[track_caller]
fn check_failures(incident: &Incident, factor: f64) {
    let [direct, meshed] = [None, Some(&RoundRobin)].map(|balancing| {
        let counts = (0..SEEDS).map(|seed| run(incident, balancing, seed).failures);
        counts.sum::<usize>() as f64
    });
    assert!(
        meshed <= factor * direct,
        "{meshed} against {direct} in {incident:?}"
    );
}

#[test]
fn a_bad_replica_gets_a_tenth_of_its_share_at_any_time_scale() {
    for kind in BAD {
        for (millis, replicas) in [(15, 2), (50, 5), (60_000, 2), (60_000, 5)] {
            let incident = Incident {
                unit: Duration::from_millis(millis),
                replicas,
                ..with_fault(kind)
            };
            check_share(&incident, &RoundRobin, INCIDENT, 0.0..=0.1);
        }
    }
}

#[test]
fn every_algorithm_avoids_a_bad_replica_until_it_recovers() {
    for kind in BAD {
        let mut incident = with_fault(kind);
        incident.faults[0].period.end = 0.5;
        for balancing in [RoundRobin, LeastRequest, PeakEwma] {
            check_share(&incident, &balancing, 0.1..0.5, 0.0..=0.1);
        }
        check_share(&incident, &RoundRobin, 0.75..1.0, 0.95..=1.05);
    }
}

#[test]
fn a_replica_that_is_broken_from_the_start_is_avoided() {
    for kind in [Fails(1.0), Hangs] {
        let mut incident = with_fault(kind);
        incident.faults[0].period.start = 0.0;
        check_failures(&incident, 0.1);
    }
}

#[test]
fn long_requests_neither_delay_avoidance_nor_end_it() {
    for start in [0.0, 0.5] {
        let mut incident = with_fault(Fails(1.0));
        incident.unit = Duration::from_secs(30);
        incident.traffic.load *= 600.0;
        incident.faults[0].period.start = start;
        check_failures(&incident, 0.1);
    }
}

#[test]
fn the_last_healthy_replica_is_found() {
    let mut incident = with_fault(Fails(1.0));
    incident.replicas = 5;
    incident.faults[0].replicas = 0..4;
    check_failures(&incident, 0.1);
}

#[test]
fn a_bad_replica_is_avoided_despite_background_errors() {
    for kind in [Fails(1.0), Resets(1.0), Hangs] {
        let mut incident = with_fault(kind);
        incident.traffic.server_errors = 0.05;
        incident.traffic.timeout = 10_000.0;
        check_failures(&incident, 0.25);
    }
}

#[test]
fn a_partly_failing_or_flapping_replica_fails_fewer_requests() {
    check_failures(&with_fault(Fails(0.3)), 0.5);
    let mut flapping = with_fault(Fails(1.0));
    flapping.faults[0].starts = 6;
    check_failures(&flapping, 0.3);
}

#[test]
fn wrong_answers_and_a_steady_slowness_are_no_evidence() {
    let mut always_slow = with_fault(Delays(20.0));
    always_slow.faults[0].period.start = 0.0;
    for incident in [with_fault(Lies), always_slow] {
        check_share(&incident, &RoundRobin, INCIDENT, 0.99..=1.01);
    }
}

#[test]
fn replicas_that_fail_alike_keep_their_shares() {
    for kind in [0.01, 0.1, 0.5, 1.0].map(Fails).into_iter().chain(BAD) {
        let mut incident = with_fault(kind);
        incident.faults[0].replicas = 0..2;
        check_share(&incident, &RoundRobin, INCIDENT, 0.84..=1.16);
    }
}

#[test]
fn turns_return_when_the_others_shed_or_queue() {
    for (share, backlog) in [(0.3, 0), (0.3, usize::MAX), (1.0, usize::MAX)] {
        let mut incident = with_fault(Fails(share));
        incident.capacity = Capacity {
            workers: 16,
            backlog,
            drops_abandoned: false,
        };
        incident.traffic.load = 0.85;
        incident.traffic.requests = 8_000;
        incident.traffic.timeout = 10.0;
        check_failures(&incident, 1.05);
    }
}

#[test]
fn a_queue_does_not_become_usual_in_a_long_incident() {
    let mut incident = with_fault(Fails(1.0));
    incident.unit = Duration::from_secs(10);
    incident.capacity = Capacity {
        workers: 4,
        backlog: usize::MAX,
        drops_abandoned: false,
    };
    incident.traffic.load = 0.85;
    incident.traffic.requests = 8_000;
    check_failures(&incident, 1.0);
}

#[test]
fn long_polls_are_no_hang() {
    let mut incident = with_fault(Lies);
    incident.faults.clear();
    incident.replicas = 3;
    incident.capacity.workers = 160;
    incident.traffic.load = 0.7;
    incident.traffic.long = (0.9, 240.0);
    incident.traffic.long_from = 0.1;
    incident.traffic.timeout = 1_000.0;
    check_failures(&incident, 1.0);
    check_share(&incident, &RoundRobin, 0.1..0.25, 0.9..=1.1);
}

#[test]
fn an_earlier_pause_does_not_prevent_avoidance() {
    let mut incident = with_fault(Fails(1.0));
    incident.replicas = 3;
    incident.traffic.requests = 6_000;
    incident.traffic.server_errors = 0.05;
    incident.traffic.timeout = 1_000.0;
    incident.faults[0].period = 0.5..1.0;
    let mut pause = with_fault(Delays(600.0)).faults;
    pause[0].period = 0.1..0.25;
    incident.faults.extend(pause);
    check_share(&incident, &RoundRobin, 0.5..1.0, 0.0..=0.1);
}

#[test]
fn peak_ewma_and_least_request_prefer_a_replica_that_is_always_quicker() {
    let mut incident = with_fault(Delays(20.0));
    incident.faults[0].period.start = 0.0;
    check_share(&incident, &PeakEwma, INCIDENT, 0.0..=0.1);
    check_share(&incident, &LeastRequest, INCIDENT, 0.0..=0.3);
}
