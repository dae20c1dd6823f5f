//! Simulated incidents: the default balancer against round robin, which stands for no mesh.

use super::*;
use std::collections::BTreeMap;

/// The runs whose counts are averaged. The balancer is random.
const RUNS: u32 = 20;

/// A request at a simulated replica. All times are in units of the healthy latency.
#[derive(Clone, Copy)]
struct Arrival {
    replica: usize,
    /// The part of the incident that has passed.
    progress: f64,
    /// The requests in progress at the replica.
    busy: usize,
}

type Reply = (Verdict, f64);
const OK: Reply = (Verdict::Success, 1.0);
const ERROR: Reply = (Verdict::Failure, 0.02);
const HANG: Reply = (Verdict::Success, f64::INFINITY);

#[derive(Clone, Copy)]
struct Incident {
    replicas: u16,
    /// Whether replica 0 is the only one in the client's zone.
    has_zones: bool,
    unit: Duration,
    /// Requests in each unit.
    rate: f64,
    timeout: f64,
    /// Healthy requests before the incident.
    warm_up: u32,
    requests: u32,
    clients: usize,
}

/// A minute of 20 requests a second.
const USUAL: Incident = Incident {
    replicas: 2,
    has_zones: false,
    unit: Duration::from_millis(50),
    rate: 1.0,
    timeout: 40.0,
    warm_up: 200,
    requests: 1_200,
    clients: 1,
};

/// Shares of the incident's requests.
#[derive(Debug, Default)]
struct Shares {
    failed: f64,
    first_replica: f64,
    /// The same in the last quarter.
    first_replica_at_end: f64,
}

impl Incident {
    fn run(self, balancing: &Balancing, reply: impl Fn(Arrival) -> Reply) -> Shares {
        let mut shares = Shares::default();
        (0..RUNS).for_each(|_| self.run_once(balancing, &reply, &mut shares));
        shares
    }

    fn meshed(self, reply: impl Fn(Arrival) -> Reply) -> Shares {
        self.run(&Balancing::PeakEwma, reply)
    }

    /// Replica 0 replies with `bad`, and the others are healthy.
    fn with_one(self, bad: Reply) -> Shares {
        self.meshed(|request| if request.replica == 0 { bad } else { OK })
    }

    fn run_once(
        self,
        balancing: &Balancing,
        reply: impl Fn(Arrival) -> Reply,
        shares: &mut Shares,
    ) {
        let place = |port| Endpoint {
            priority: (self.has_zones && port > 0).into(),
            ..endpoint(port)
        };
        let source = endpoints((0..self.replicas).map(place).collect());
        let clients =
            Vec::from_iter((0..self.clients).map(|_| balancer(balancing.clone(), source.clone())));
        let (start, share) = (Instant::now(), 1.0 / f64::from(RUNS * self.requests));
        let mut open = BTreeMap::<_, (EndpointLease<()>, Option<Verdict>)>::new();
        let mut busy = vec![0; self.replicas.into()];
        let replica_of =
            |lease: &EndpointLease<()>| usize::from(lease.state.endpoint.address.port());
        for number in 0..self.warm_up + self.requests {
            let now = start + self.unit.mul_f64(f64::from(number) / self.rate);
            for ((end, _), (lease, verdict)) in open.extract_if(..(now, 0), |_, _| true) {
                busy[replica_of(&lease)] -= 1;
                match verdict {
                    Some(verdict) => lease.record(verdict, end),
                    None => lease.record_cancelled(end),
                }
            }
            let lease = clients[rand::random_range(0..self.clients)]
                .pick(now, 0, &[])
                .unwrap();
            let replica = replica_of(&lease);
            let progress = (f64::from(number) - f64::from(self.warm_up)) / f64::from(self.requests);
            let request = Arrival {
                replica,
                progress,
                busy: busy[replica],
            };
            let (verdict, latency) = if progress < 0.0 { OK } else { reply(request) };
            let latency = latency * rand::random_range(0.8..1.2);
            let verdict = (latency < self.timeout).then_some(verdict);
            shares.failed += share * f64::from(verdict != Some(Verdict::Success));
            shares.first_replica += share * f64::from(replica == 0 && progress >= 0.0);
            shares.first_replica_at_end +=
                4.0 * share * f64::from(replica == 0 && progress >= 0.75);
            busy[replica] += 1;
            let end = now + self.unit.mul_f64(latency.min(self.timeout));
            open.insert((end, number), (lease, verdict));
        }
    }

    /// Checks that at most `factor` times as many requests fail as with round robin.
    #[track_caller]
    fn check(self, factor: f64, reply: impl Fn(Arrival) -> Reply) {
        let direct = self.run(&Balancing::RoundRobin, &reply);
        let meshed = self.meshed(&reply);
        assert!(
            meshed.failed <= factor * direct.failed,
            "direct {direct:.3?}; meshed {meshed:.3?}"
        );
    }
}

fn fails_with(probability: f64) -> Reply {
    if rand::random_bool(probability) {
        ERROR
    } else {
        OK
    }
}

#[test]
fn a_bad_replica_gets_little_traffic_at_any_time_scale() {
    for unit in [SECOND / 1_000, USUAL.unit, 60 * SECOND] {
        for (replicas, warm_up) in [(2, 200), (5, 200), (2, 0), (5, 0)] {
            for bad in [ERROR, HANG, (Verdict::Success, 20.0)] {
                let share = Incident {
                    replicas,
                    unit,
                    warm_up,
                    ..USUAL
                }
                .with_one(bad)
                .first_replica;
                println!(
                    "{unit:?}, {replicas} replicas, warm-up of {warm_up}, {bad:?}: {share:.3}"
                );
                assert!(share * f64::from(replicas) < 0.1);
            }
        }
    }
}

#[test]
fn a_failing_replica_is_avoided_before_the_first_long_request_ends() {
    let cold = Incident {
        unit: 60 * SECOND,
        rate: 1_200.0,
        warm_up: 0,
        ..USUAL
    };
    let shares = cold.with_one((Verdict::Failure, 0.0));
    assert!(shares.failed < 0.05, "{shares:?}");
}

#[test]
fn long_requests_from_before_a_failure_are_no_sign_of_recovery() {
    let warm = Incident {
        unit: 60 * SECOND,
        rate: 1_200.0,
        warm_up: 2_400,
        ..USUAL
    };
    let shares = warm.with_one((Verdict::Failure, 0.0));
    assert!(shares.failed < 0.05, "{shares:?}");
}

#[test]
fn a_recovered_replica_regains_its_share() {
    for unit in [USUAL.unit, 60 * SECOND] {
        for bad in [ERROR, HANG, (Verdict::Success, 20.0)] {
            let reply = |request: Arrival| {
                if request.replica == 0 && request.progress < 0.5 {
                    bad
                } else {
                    OK
                }
            };
            let shares = Incident { unit, ..USUAL }.meshed(reply);
            assert!(
                shares.first_replica_at_end > 0.45,
                "{unit:?}, {bad:?}: {shares:?}"
            );
        }
    }
}

#[test]
fn a_bad_replica_in_the_nearest_zone_is_avoided_too() {
    let zones = Incident {
        has_zones: true,
        timeout: 10_000.0,
        ..USUAL
    };
    assert!(zones.with_one(OK).first_replica > 0.999);
    for bad in [ERROR, HANG, (Verdict::Success, 20.0)] {
        let shares = zones.with_one(bad);
        assert!(shares.first_replica < 0.1, "{bad:?}: {shares:?}");
    }
}

#[test]
fn replicas_that_fail_alike_keep_their_shares() {
    let scales = [
        USUAL,
        Incident {
            unit: 10 * SECOND,
            rate: 20.0,
            ..USUAL
        },
    ];
    let cases = scales.map(|scale| [0.01, 0.1, 0.5, 1.0].map(|probability| (scale, probability)));
    for (scale, probability) in cases.concat() {
        // A mean of several runs would hide that each run has a favourite.
        let mut shares = Shares::default();
        let long = Incident {
            requests: 10_000,
            ..scale
        };
        long.run_once(
            &Balancing::PeakEwma,
            |_| fails_with(probability),
            &mut shares,
        );
        let share = shares.first_replica * f64::from(RUNS);
        assert!((0.42..0.58).contains(&share), "{probability}: {share}");
    }
}

#[test]
fn quick_rejections_neither_attract_nor_repel_traffic() {
    let shares = USUAL.with_one((Verdict::Rejected, 0.02));
    assert!((0.47..0.53).contains(&shares.first_replica), "{shares:?}");
}

#[test]
fn the_last_healthy_replica_is_found() {
    Incident {
        replicas: 5,
        ..USUAL
    }
    .check(0.1, |request| if request.replica == 0 { OK } else { ERROR });
}

#[test]
fn a_dead_replica_is_avoided_despite_background_errors() {
    USUAL.check(0.25, |request| {
        fails_with(if request.replica == 0 { 1.0 } else { 0.05 })
    });
}

#[test]
fn a_partly_failing_or_flapping_replica_fails_fewer_requests() {
    USUAL.check(0.5, |request| {
        if request.replica == 0 {
            fails_with(0.3)
        } else {
            OK
        }
    });
    USUAL.check(0.3, |request| {
        let is_down = request.replica == 0 && (request.progress * 6.0).fract() < 0.5;
        if is_down { ERROR } else { OK }
    });
}

#[test]
fn clients_that_send_rarely_do_no_worse() {
    for bad in [ERROR, HANG] {
        let rare = Incident {
            clients: 200,
            ..USUAL
        };
        rare.check(1.0, |request| if request.replica == 0 { bad } else { OK });
    }
}

#[test]
fn avoidance_does_not_overload_a_replica_that_sheds_load() {
    // At a capacity of 6, evenly paced round robin just fits. The balancer has to find that limit,
    // and fails about 17 % instead of 15 %. Moving all traffic would fail 45 %.
    for (probability, capacity, factor) in [(1.0, 6, 1.0), (0.3, 8, 1.05), (0.3, 6, 1.3)] {
        Incident {
            rate: 10.0,
            ..USUAL
        }
        .check(factor, |request| match request.replica {
            0 => fails_with(probability),
            _ if request.busy >= capacity => ERROR,
            _ => OK,
        });
    }
}

#[test]
fn avoidance_does_not_overload_a_replica_that_queues() {
    for probability in [1.0, 0.3] {
        let busy = Incident {
            rate: 5.0,
            timeout: 20.0,
            requests: 3_000,
            ..USUAL
        };
        busy.check(1.0, |request| match request.replica {
            0 => fails_with(probability),
            // Three workers.
            _ => (Verdict::Success, (request.busy as f64 / 3.0).max(1.0)),
        });
    }
}

#[test]
fn an_overloaded_service_fails_no_more_requests() {
    Incident {
        rate: 12.0,
        ..USUAL
    }
    .check(1.1, |request| if request.busy >= 4 { ERROR } else { OK });
}
