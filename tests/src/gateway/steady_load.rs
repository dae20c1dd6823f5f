//! Load at a steady rate on a gateway, for tests in which no request may fail. Half of the clients
//! use HTTP/1 and half HTTP/2. One opens a connection for each request, and the others keep theirs.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval_at, timeout};

use super::{EdgeClient, EdgeConnection, HttpVersion};

/// Enough to sustain 1,000 requests a second while a busy machine delays each response by 40 ms.
const CLIENTS: u32 = 40;
/// Far above the time that the awaited requests take at the load's rate.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// The results of a load so far.
#[derive(Debug, Clone, Default)]
pub struct LoadCounts {
    /// Requests with the status 200.
    pub succeeded: u64,
    /// Requests with another status, or no response.
    pub failed: u64,
    /// The error of the first failed request.
    pub first_error: String,
    /// Connections that the server closed gracefully, and that a client therefore replaced.
    pub reconnects: u64,
    is_stopping: bool,
}

/// A running load. Dropping it aborts the requests in flight.
#[derive(Debug)]
pub struct SteadyLoad {
    clients: JoinSet<()>,
    counts: Arc<watch::Sender<LoadCounts>>,
    rate: u32,
    started: Instant,
}

impl SteadyLoad {
    /// Starts sending a request in the syntax of `mesh::request`, `rate` times a second.
    pub fn start(client: &EdgeClient, line: &'static str, rate: u32) -> SteadyLoad {
        SteadyLoad::start_with(client, line, rate, 1)
    }

    /// Like [`SteadyLoad::start`], but half of the clients open a connection for each request.
    pub fn start_reconnecting(client: &EdgeClient, line: &'static str, rate: u32) -> SteadyLoad {
        SteadyLoad::start_with(client, line, rate, CLIENTS / 2)
    }

    fn start_with(
        client: &EdgeClient,
        line: &'static str,
        rate: u32,
        reconnecting: u32,
    ) -> SteadyLoad {
        let counts = Arc::new(watch::Sender::new(LoadCounts::default()));
        let (started, period) = (Instant::now(), Duration::from_secs(1) * CLIENTS / rate);
        let mut clients = JoinSet::new();
        let versions = [HttpVersion::Http1, HttpVersion::Http2].into_iter().cycle();
        for (index, version) in (0..CLIENTS).zip(versions) {
            let worker = LoadWorker {
                client: client.with_version(version),
                line,
                keeps_connection: index >= reconnecting,
                connection: None,
                counts: Arc::clone(&counts),
            };
            clients.spawn(worker.run(started + period * index / CLIENTS, period));
        }
        SteadyLoad {
            clients,
            counts,
            rate,
            started,
        }
    }

    /// Waits for as many further responses as the load sends in `time`. Fails as soon as any
    /// request has failed.
    pub async fn continue_for(&self, time: Duration) -> anyhow::Result<()> {
        let further = (f64::from(self.rate) * time.as_secs_f64()) as u64;
        let target = self.counts.borrow().succeeded + further;
        let mut receiver = self.counts.subscribe();
        let reached = receiver.wait_for(|counts| counts.failed > 0 || counts.succeeded >= target);
        let is_in_time = timeout(PROGRESS_TIMEOUT, reached).await.is_ok();
        let counts = self.counts.borrow().clone();
        ensure!(is_in_time && counts.failed == 0, "{counts:?}");
        Ok(())
    }

    /// Waits for the requests in flight. Returns the counts and the requests a second. Fails if any
    /// request has failed.
    pub async fn finish(mut self) -> anyhow::Result<(LoadCounts, f64)> {
        let elapsed = self.started.elapsed();
        self.counts.send_modify(|counts| counts.is_stopping = true);
        while let Some(client) = self.clients.join_next().await {
            client.context("a client panicked")?;
        }
        let counts = self.counts.borrow().clone();
        ensure!(counts.failed == 0, "{counts:?}");
        let rate = counts.succeeded as f64 / elapsed.as_secs_f64();
        eprintln!("{rate:.0} requests a second: {counts:?}");
        Ok((counts, rate))
    }
}

struct LoadWorker {
    client: EdgeClient,
    line: &'static str,
    keeps_connection: bool,
    connection: Option<EdgeConnection>,
    counts: Arc<watch::Sender<LoadCounts>>,
}

impl LoadWorker {
    async fn run(mut self, start: Instant, period: Duration) {
        let mut ticks = interval_at(start, period);
        loop {
            ticks.tick().await;
            if self.counts.borrow().is_stopping {
                return;
            }
            let result = self.send().await;
            self.counts.send_modify(|counts| match result {
                Ok(()) => counts.succeeded += 1,
                Err(error) => {
                    if counts.failed == 0 {
                        counts.first_error = format!("{:?}: {error:#}", self.client.version);
                    }
                    counts.failed += 1;
                }
            });
        }
    }

    /// Sends one request. Never repeats a request that the server may have received.
    async fn send(&mut self) -> anyhow::Result<()> {
        if let Some(connection) = self.connection.take() {
            match self.send_on(connection).await {
                Err(error) if is_unprocessed(&error) => {
                    self.counts.send_modify(|counts| counts.reconnects += 1);
                }
                result => return result,
            }
        }
        let connection = self.client.connect().await?;
        self.send_on(connection).await
    }

    async fn send_on(&mut self, mut connection: EdgeConnection) -> anyhow::Result<()> {
        let response = connection.send_line(self.line).await?;
        ensure!(response.status == 200, "{response:?}");
        if self.keeps_connection {
            self.connection = Some(connection);
        }
        Ok(())
    }
}

/// Returns whether the connection had closed before the request was written, or a graceful GOAWAY
/// excluded its stream (RFC 9113 §8.7).
fn is_unprocessed(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        let is_unsent = |error: &hyper::Error| error.is_closed() || error.is_canceled();
        let is_excluded =
            |error: &h2::Error| error.is_go_away() && error.reason() == Some(h2::Reason::NO_ERROR);
        cause.downcast_ref::<hyper::Error>().is_some_and(is_unsent)
            || cause.downcast_ref::<h2::Error>().is_some_and(is_excluded)
    })
}
