//! The generator of the ordinary loads, in a closed or an open loop. It fails on any response with
//! an unexpected status or size.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use maille_tests::gateway::{EdgeClient, EdgeConnection, HttpVersion};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::policy::RoutePolicy;
use super::requests::{Exchange, Traffic};

/// The limit on requests in flight.
const WORKERS: usize = 16;
/// The workers that share an HTTP/2 connection.
const STREAMS: usize = 4;

/// The requests of every worker. Each connection belongs to another user.
pub(super) struct Load {
    pub(super) version: HttpVersion,
    /// Whether each request opens a new connection.
    pub(super) reconnects: bool,
    /// The requests a second while CPU time is measured. `None` for a closed loop.
    pub(super) rate: Option<f64>,
    scripts: Vec<Arc<[Exchange]>>,
}

impl Load {
    pub(super) async fn new(
        traffic: Traffic,
        version: HttpVersion,
        policy: Option<&RoutePolicy>,
    ) -> anyhow::Result<Load> {
        let mut scripts = Vec::new();
        for worker in 0..WORKERS {
            let user = match version {
                HttpVersion::Http1 => worker,
                HttpVersion::Http2 => worker / STREAMS,
            };
            let token = match policy {
                Some(policy) => Some(policy.token("sub", json!(format!("user-{user}"))).await?),
                None => None,
            };
            let script = traffic.script(version, worker, user, token.as_deref())?;
            scripts.push(script.into());
        }
        Ok(Load {
            version,
            reconnects: false,
            rate: None,
            scripts,
        })
    }

    pub(super) async fn connect(&self, client: &EdgeClient) -> anyhow::Result<Generator> {
        let mut workers: Vec<Worker> = Vec::new();
        for (index, script) in self.scripts.iter().enumerate() {
            let connection = match workers.last().and_then(|it| it.connection.share()) {
                Some(shared) if !index.is_multiple_of(STREAMS) => shared,
                _ => client.connect().await?,
            };
            workers.push(Worker {
                connection,
                reconnect: self.reconnects.then(|| client.clone()),
                script: Arc::clone(script),
                sent: 0,
            });
        }
        Ok(Generator { workers })
    }
}

/// A load with open connections.
pub(super) struct Generator {
    workers: Vec<Worker>,
}

impl Generator {
    /// Sends `rate` requests a second, or else as many as possible. Returns their latencies.
    pub(super) async fn send(
        &mut self,
        duration: Duration,
        rate: Option<f64>,
    ) -> anyhow::Result<Vec<Duration>> {
        let schedule = Schedule::start(duration, rate);
        let mut tasks = JoinSet::new();
        for worker in self.workers.drain(..) {
            tasks.spawn(worker.run(Arc::clone(&schedule)));
        }
        let mut all = Vec::new();
        for result in tasks.join_all().await {
            let (worker, latencies) = result?;
            self.workers.push(worker);
            all.extend(latencies);
        }
        Ok(all)
    }
}

/// The times at which requests are due.
struct Schedule {
    start: Instant,
    end: Instant,
    /// The time between the requests of an open loop. `None` for a closed loop.
    interval: Option<Duration>,
    /// One permit for each request of an open loop that is due and has no worker yet.
    backlog: Semaphore,
    taken: AtomicU32,
}

impl Schedule {
    fn start(duration: Duration, rate: Option<f64>) -> Arc<Schedule> {
        let start = Instant::now();
        let schedule = Arc::new(Schedule {
            start,
            end: start + duration,
            interval: rate.map(|rate| Duration::from_secs_f64(1.0 / rate)),
            backlog: Semaphore::new(0),
            taken: AtomicU32::new(0),
        });
        if let Some(interval) = schedule.interval {
            let schedule = Arc::clone(&schedule);
            // Tokio's timers round up to a millisecond, which is more than most latencies.
            std::thread::spawn(move || schedule.release_requests(interval));
        }
        schedule
    }

    fn release_requests(&self, interval: Duration) {
        let mut due = self.start;
        while due < self.end {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            self.backlog.add_permits(1);
            due += interval;
        }
        // Each worker needs one more permit to see the end.
        self.backlog.add_permits(WORKERS);
    }

    /// Waits for the next request, and returns the time at which it was due. Its latency counts
    /// from then even if all workers were busy, which avoids coordinated omission.
    async fn next_due(&self) -> Option<Instant> {
        let due = match self.interval {
            Some(interval) => {
                self.backlog.acquire().await.ok()?.forget();
                self.start + interval * self.taken.fetch_add(1, Ordering::Relaxed)
            }
            None => Instant::now(),
        };
        (due < self.end).then_some(due)
    }
}

struct Worker {
    connection: EdgeConnection,
    /// The client that replaces the connection after each request.
    reconnect: Option<EdgeClient>,
    script: Arc<[Exchange]>,
    sent: usize,
}

impl Worker {
    async fn run(mut self, schedule: Arc<Schedule>) -> anyhow::Result<(Worker, Vec<Duration>)> {
        let mut latencies = Vec::new();
        while let Some(due) = schedule.next_due().await {
            let exchange = &self.script[self.sent % self.script.len()];
            let response = self.connection.send(exchange.request.clone()).await?;
            let (status, size) = (response.status, response.body.len());
            ensure!(
                status == 200 && size == exchange.response_size,
                "{} got status {status} and {size} bytes",
                exchange.request.uri()
            );
            if let Some(client) = &self.reconnect {
                self.connection = client.connect().await?;
            }
            self.sent += 1;
            latencies.push(due.elapsed());
        }
        Ok((self, latencies))
    }
}
