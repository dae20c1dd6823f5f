//! One run of an incident in virtual time.

use super::client::Client;
use super::incident::{FaultKind, Incident};
use crate::balance::{EndpointLease, Verdict};
use proxy_rules::snapshot::Balancing;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use tokio::time::Instant;

/// The duration of an answer that needs no worker.
const AT_ONCE: f64 = 0.02;
/// The replicas that either client tries while its connections are refused, as a sidecar does.
const CONNECT_ATTEMPTS: usize = 3;

#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) failures: usize,
    /// A failure counts as the timeout, or quick errors would flatter the percentiles.
    pub(super) latencies: Vec<f64>,
    /// The replica of each request.
    pub(super) picks: Vec<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Answer {
    Good,
    Rejected,
    Wrong,
    Error,
    Reset,
    Refused,
}

/// Each event belongs to one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    LeavesWorker,
    IsAnswered(Answer),
    TimesOut,
}

struct Request {
    started: f64,
    replica: usize,
    /// The time that it occupies a worker, and the time that its answer takes after that.
    work: f64,
    delay: f64,
    answer: Answer,
    is_stream: bool,
    is_pending: bool,
    lease: Option<EndpointLease<()>>,
}

#[derive(Default, Clone)]
struct Replica {
    busy: usize,
    queue: VecDeque<usize>,
}

struct Run<'a> {
    incident: &'a Incident,
    start: Instant,
    now: f64,
    /// The bits of a positive time sort like the time.
    events: BinaryHeap<Reverse<(u64, usize, Event)>>,
    requests: Vec<Request>,
    replicas: Vec<Replica>,
    outcome: Outcome,
}

/// Runs an incident through the balancer, or without `balancing` through the oracle. One seed gives
/// both the same requests.
pub(super) fn run(incident: &Incident, balancing: Option<&Balancing>, seed: u64) -> Outcome {
    let traffic_rng = &mut SmallRng::seed_from_u64(seed);
    let client_rng = &mut SmallRng::seed_from_u64(!seed);
    let mut count = incident.replicas;
    let new_client = |_| Client::new(balancing, count, client_rng);
    let mut clients = Vec::from_iter((0..incident.clients).map(new_client));
    let mut run = Run {
        incident,
        start: Instant::now(),
        now: 0.0,
        events: BinaryHeap::new(),
        requests: Vec::new(),
        replicas: vec![Replica::default(); count.max(incident.replicas_at(1.0))],
        outcome: Outcome::default(),
    };
    for number in 0..incident.traffic.requests {
        run.advance_to(run.now + incident.interval() * exponential(traffic_rng));
        let progress = number as f64 / incident.traffic.requests as f64;
        if incident.replicas_at(progress) != count {
            count = incident.replicas_at(progress);
            for client in &mut clients {
                client.scale(count, run.instant());
            }
        }
        let client = &mut clients[traffic_rng.random_range(0..incident.clients)];
        let (replica, lease) = run.connect(client, progress, client_rng);
        run.send(replica, lease, progress, traffic_rng);
    }
    run.advance_to(run.now + 2.0 * incident.traffic.timeout);
    run.outcome
}

impl Run<'_> {
    fn instant(&self) -> Instant {
        self.start + self.incident.unit.mul_f64(self.now)
    }

    fn schedule(&mut self, delay: f64, id: usize, event: Event) {
        let at = (self.now + delay).to_bits();
        self.events.push(Reverse((at, id, event)));
    }

    fn advance_to(&mut self, time: f64) {
        while let Some(&Reverse((at, id, event))) = self.events.peek()
            && at <= time.to_bits()
        {
            self.events.pop();
            self.now = f64::from_bits(at);
            match event {
                Event::LeavesWorker => self.leave_worker(id),
                Event::IsAnswered(answer) => self.finish(id, Some(answer)),
                Event::TimesOut => self.finish(id, None),
            }
        }
        self.now = time;
    }

    fn connect(
        &self,
        client: &mut Client,
        progress: f64,
        rng: &mut SmallRng,
    ) -> (usize, Option<EndpointLease<()>>) {
        let mut tried = Vec::new();
        for _ in 1..CONNECT_ATTEMPTS {
            let (replica, lease) = client.pick(self.instant(), &tried, rng);
            if self.incident.fault_at(replica, progress) != Some(FaultKind::RefusesConnections) {
                return (replica, lease);
            }
            if let Some(lease) = lease {
                lease.record(Verdict::Failure, self.instant());
                tried.push(lease.state.clone());
            }
        }
        client.pick(self.instant(), &tried, rng)
    }

    /// Draws equally many numbers for every request, so that the contenders' traffic stays equal.
    fn send(
        &mut self,
        replica: usize,
        lease: Option<EndpointLease<()>>,
        progress: f64,
        rng: &mut SmallRng,
    ) {
        let traffic = self.incident.traffic;
        let [size, spread, stream, error, luck]: [f64; 5] = rng.random();
        let mean = if size < traffic.long.0 && progress >= traffic.long_from {
            traffic.long.1
        } else {
            1.0
        };
        let factor = if traffic.is_exponential {
            -(1.0 - spread).ln()
        } else {
            0.8 + 0.4 * spread
        };
        let is_distant = replica == self.incident.replicas - 1;
        let mut request = Request {
            started: self.now,
            replica,
            work: mean * factor,
            delay: f64::from(is_distant) * (self.incident.distance - 1.0),
            answer: Answer::Good,
            is_stream: stream < traffic.streams,
            is_pending: true,
            lease,
        };
        let fault = self.incident.fault_at(replica, progress);
        let immediate = match fault {
            Some(FaultKind::Fails(share)) if luck < share => Some(Answer::Error),
            Some(FaultKind::Resets(share)) if luck < share => Some(Answer::Reset),
            Some(FaultKind::RefusesConnections) => Some(Answer::Refused),
            Some(FaultKind::Lies) => Some(Answer::Wrong),
            _ if error < traffic.client_errors => Some(Answer::Rejected),
            _ => None,
        };
        match fault {
            Some(FaultKind::Slow(factor)) => request.work *= factor,
            Some(FaultKind::Delays(factor)) => request.delay += factor - 1.0,
            _ => {}
        }
        if error > 1.0 - traffic.server_errors {
            request.answer = Answer::Error;
        }
        if traffic.is_opaque
            && immediate != Some(Answer::Refused)
            && let Some(lease) = &request.lease
        {
            // The balancer sees only that the connection is accepted.
            lease.record(Verdict::Success, self.instant());
            lease.record(Verdict::NoEvidence, self.instant());
        }

        let id = self.requests.len();
        self.requests.push(request);
        self.outcome.picks.push(replica);
        self.schedule(traffic.timeout, id, Event::TimesOut);
        match (fault, immediate) {
            (Some(FaultKind::Hangs), _) => {}
            (_, Some(answer)) => self.schedule(AT_ONCE, id, Event::IsAnswered(answer)),
            (_, None) => self.admit(id),
        }
    }

    fn admit(&mut self, id: usize) {
        let replica = &mut self.replicas[self.requests[id].replica];
        if replica.busy < self.incident.capacity.workers {
            replica.busy += 1;
            self.schedule(self.requests[id].work, id, Event::LeavesWorker);
        } else if replica.queue.len() < self.incident.capacity.backlog {
            replica.queue.push_back(id);
        } else {
            self.schedule(AT_ONCE, id, Event::IsAnswered(Answer::Error));
        }
    }

    fn leave_worker(&mut self, id: usize) {
        let request = &self.requests[id];
        let replica = request.replica;
        self.schedule(request.delay, id, Event::IsAnswered(request.answer));
        self.replicas[replica].busy -= 1;
        while let Some(next) = self.replicas[replica].queue.pop_front() {
            if self.requests[next].is_pending || !self.incident.capacity.drops_abandoned {
                return self.admit(next);
            }
        }
    }

    /// Ends a request with its answer, or with none at its timeout.
    fn finish(&mut self, id: usize, answer: Option<Answer>) {
        let now = self.instant();
        let request = &mut self.requests[id];
        if !std::mem::take(&mut request.is_pending) {
            return;
        }
        let is_good = matches!(answer, Some(Answer::Good | Answer::Rejected));
        self.outcome.failures += usize::from(!is_good);
        self.outcome.latencies.push(if is_good {
            self.now - request.started
        } else {
            self.incident.traffic.timeout
        });

        let Some(lease) = request.lease.take() else {
            return;
        };
        match answer {
            None => lease.record_cancelled(now),
            Some(Answer::Error | Answer::Refused) => lease.record(Verdict::Failure, now),
            Some(Answer::Rejected) => lease.record(Verdict::Rejected, now),
            Some(Answer::Good | Answer::Wrong | Answer::Reset) => {
                lease.record(Verdict::Success, now);
            }
        }
        if answer == Some(Answer::Reset) {
            lease.record(Verdict::Failure, now);
        }
        if is_good && request.is_stream {
            request.lease = Some(lease);
        }
    }
}

fn exponential(rng: &mut SmallRng) -> f64 {
    -(1.0 - rng.random::<f64>()).ln()
}
