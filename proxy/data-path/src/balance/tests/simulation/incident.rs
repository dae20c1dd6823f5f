//! A service, its traffic and its faults. Times are multiples of a quick request's duration.

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::ops::Range;
use std::time::Duration;

/// No client gives up sooner.
const MIN_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub(super) struct Incident {
    /// The real duration of a quick request, on average.
    pub(super) unit: Duration,
    pub(super) clients: usize,
    pub(super) replicas: usize,
    /// The progress at which the number of replicas changes, and the new number.
    pub(super) scaling: Option<(f64, usize)>,
    pub(super) capacity: Capacity,
    /// The last replica always takes this many times as long to respond, like a distant one.
    pub(super) distance: f64,
    pub(super) traffic: Traffic,
    pub(super) faults: Vec<Fault>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Capacity {
    pub(super) workers: usize,
    /// The requests that can wait for a worker. Further ones are shed.
    pub(super) backlog: usize,
    /// Whether a request leaves the queue when its client gives up.
    pub(super) drops_abandoned: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Traffic {
    pub(super) requests: usize,
    /// The part of all workers that is busy, with the smaller number of replicas.
    pub(super) load: f64,
    pub(super) timeout: f64,
    /// Whether durations are exponentially distributed, instead of within 20 % of their mean.
    pub(super) is_exponential: bool,
    /// The share of long requests, and their mean duration.
    pub(super) long: (f64, f64),
    /// The progress before which there are none.
    pub(super) long_from: f64,
    /// The share of responses that stay open and idle.
    pub(super) streams: f64,
    /// The share of requests that any replica answers at once with a 4xx.
    pub(super) client_errors: f64,
    /// The share of requests that any replica fails.
    pub(super) server_errors: f64,
    /// Whether requests are TCP connections, whose outcome the balancer does not see.
    pub(super) is_opaque: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) replicas: Range<usize>,
    /// The part of the run, from 0 to 1, in which it occurs.
    pub(super) period: Range<f64>,
    /// The number of times that it starts in that period. The pauses are as long as the faults.
    pub(super) starts: u32,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum FaultKind {
    /// Fails this share of the requests at once.
    Fails(f64),
    /// Fails this share of the requests after a good response head.
    Resets(f64),
    RefusesConnections,
    Hangs,
    /// Occupies a worker this many times as long.
    Slow(f64),
    /// Responds this many times as late, with the same capacity.
    Delays(f64),
    /// Answers at once, wrongly, with a status that is no server error.
    Lies,
}

impl Incident {
    pub(super) fn generate(number: u64) -> Self {
        let rng = &mut SmallRng::seed_from_u64(number);
        let replicas = one_of(rng, &[2, 2, 2, 3, 3, 5, 8, 20]);
        let capacity = Capacity::generate(rng);
        let scaled = one_of(rng, &[replicas - 1, replicas + 1, 2 * replicas]);
        let unit = Duration::from_millis(one_of(rng, &[2, 20, 50, 200, 2_000]));
        Self {
            unit,
            clients: one_of(rng, &[1, 1, 2, 5, 20]),
            replicas,
            scaling: rng.random_bool(0.25).then(|| (rng.random(), scaled)),
            capacity,
            distance: one_of(rng, &[1.0, 1.0, 1.0, 1.0, 1.0, 3.0]),
            traffic: Traffic::generate(replicas * capacity.workers, unit, rng),
            faults: Fault::generate_all(replicas, rng),
        }
    }

    pub(super) fn replicas_at(&self, progress: f64) -> usize {
        match self.scaling {
            Some((at, count)) if progress >= at => count,
            _ => self.replicas,
        }
    }

    pub(super) fn fault_at(&self, replica: usize, progress: f64) -> Option<FaultKind> {
        let mut faults = self.faults.iter();
        let fault = faults.find(|it| it.replicas.contains(&replica) && it.is_active(progress))?;
        Some(fault.kind)
    }

    /// Returns how often a fault starts or ends at a replica.
    pub(super) fn changes_of_fault(&self) -> usize {
        let changes = |fault: &Fault| {
            let ends = fault.starts - u32::from(fault.period.end >= 1.0);
            (fault.starts + ends) as usize * fault.replicas.len()
        };
        self.faults.iter().map(changes).sum()
    }

    /// Returns the mean time between two requests.
    pub(super) fn interval(&self) -> f64 {
        let (long_share, long_duration) = self.traffic.long;
        let duration = 1.0 - long_share + long_share * long_duration;
        let workers = self.replicas.min(self.replicas_at(1.0)) * self.capacity.workers;
        duration / (self.traffic.load * workers as f64)
    }
}

impl Capacity {
    fn generate(rng: &mut SmallRng) -> Self {
        let workers = one_of(rng, &[1, 4, 4, 16, 32]);
        Self {
            workers,
            backlog: one_of(rng, &[0, 2 * workers, usize::MAX, usize::MAX]),
            drops_abandoned: rng.random(),
        }
    }
}

impl Traffic {
    fn generate(workers: usize, unit: Duration, rng: &mut SmallRng) -> Self {
        let long = one_of(
            rng,
            &[
                (0.0, 1.0),
                (0.0, 1.0),
                (0.02, 100.0),
                (0.1, 20.0),
                (0.3, 30.0),
                (0.9, 200.0),
            ],
        );
        Self {
            requests: (100 * workers).clamp(4_000, 12_000),
            load: rng.random_range(0.1..1.1),
            timeout: MIN_TIMEOUT
                .div_duration_f64(unit)
                .max(long.1 * one_of(rng, &[3.0, 10.0, 30.0, 100.0])),
            is_exponential: rng.random(),
            long,
            long_from: one_of(rng, &[0.0, 0.0, 0.2]),
            streams: one_of(rng, &[0.0, 0.0, 0.0, 0.1, 1.0]),
            client_errors: one_of(rng, &[0.0, 0.0, 0.05, 0.4]),
            server_errors: one_of(rng, &[0.0, 0.0, 0.0, 0.002, 0.05]),
            is_opaque: rng.random_bool(0.15),
        }
    }
}

impl Fault {
    /// Wrong answers come alone. No client can tell them from right ones, so any balancer that
    /// avoids another replica must give them more requests.
    fn generate_all(replicas: usize, rng: &mut SmallRng) -> Vec<Self> {
        let count = one_of(rng, &[0, 1, 1, 1, 2]);
        let faults = Vec::from_iter((0..count).map(|_| Self::generate(replicas, rng)));
        match faults.iter().find(|fault| fault.kind == FaultKind::Lies) {
            Some(lies) => vec![lies.clone()],
            None => faults,
        }
    }

    fn generate(replicas: usize, rng: &mut SmallRng) -> Self {
        let kinds = [
            FaultKind::Fails(1.0),
            FaultKind::Fails(rng.random()),
            FaultKind::Fails(rng.random()),
            FaultKind::Resets(one_of(rng, &[0.3, 1.0])),
            FaultKind::RefusesConnections,
            FaultKind::Hangs,
            FaultKind::Slow(rng.random_range(1.5..20.0)),
            FaultKind::Delays(rng.random_range(1.5..20.0)),
            FaultKind::Lies,
        ];
        let count = one_of(rng, &[1, 1, 1, replicas / 2, replicas - 1, replicas]);
        let first = rng.random_range(0..=replicas - count);
        let start = one_of(rng, &[0.0, 0.1, 0.3]);
        Self {
            kind: one_of(rng, &kinds),
            replicas: first..first + count,
            period: start..one_of(rng, &[start + 0.05, 0.6, 1.0, 1.0]),
            starts: one_of(rng, &[1, 1, 1, 4]),
        }
    }

    fn is_active(&self, progress: f64) -> bool {
        let part = (progress - self.period.start) / (self.period.end - self.period.start);
        let phase = part * f64::from(2 * self.starts - 1);
        self.period.contains(&progress) && phase % 2.0 < 1.0
    }
}

fn one_of<T: Copy>(rng: &mut SmallRng, choices: &[T]) -> T {
    *choices.choose(rng).unwrap()
}
