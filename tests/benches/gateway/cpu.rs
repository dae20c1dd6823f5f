//! CPU for each HTTPS request on open connections. The proxies take turns, so that a change in the
//! machine's speed affects all alike.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use maille_tests::gateway::{EdgeClient, EdgeConnection, HttpVersion};
use maille_tests::proc_stats;
use tokio::task::JoinSet;

use crate::quantile;

/// Results are medians over the rounds.
const ROUNDS: usize = 5;
const LOAD_DURATION: Duration = Duration::from_millis(1_500);
/// Fills the proxy's pool of connections to the backend.
const WARM_UP: Duration = Duration::from_millis(100);
/// The requests in flight on one HTTP/2 connection, which is below every proxy's stream limit.
const STREAMS: usize = 16;

/// A proxy under measurement.
pub(crate) struct Subject {
    pub(crate) name: &'static str,
    pub(crate) client: EdgeClient,
    pub(crate) pid: u32,
}

#[derive(Clone, Copy)]
struct Sample {
    cpu_micros: f64,
    rate: f64,
}

/// Prints each proxy's medians, and its CPU relative to the first.
pub(crate) async fn compare(subjects: &[Subject]) -> anyhow::Result<()> {
    for version in [HttpVersion::Http1, HttpVersion::Http2] {
        for concurrency in [16, 128] {
            let mut samples: Vec<Vec<Sample>> = vec![Vec::new(); subjects.len()];
            for _ in 0..ROUNDS {
                for (subject, samples) in subjects.iter().zip(&mut samples) {
                    let sample = measure(subject, version, concurrency).await;
                    samples.push(sample.context(subject.name)?);
                }
            }
            println!(
                "\n{version:?} over TLS, concurrency {concurrency}: CPU µs per request | \
                 requests/s | CPU relative to Envoy"
            );
            let cpu = |samples: &[Sample]| quantile(samples.iter().map(|it| it.cpu_micros), 0.5);
            let base = cpu(&samples[0]);
            for (subject, samples) in subjects.iter().zip(&samples) {
                let rate = quantile(samples.iter().map(|it| it.rate), 0.5);
                let (name, cpu) = (subject.name, cpu(samples));
                println!("{name:<8} {cpu:>8.1} | {rate:>9.0} | {:.2}", cpu / base);
            }
        }
    }
    Ok(())
}

async fn measure(
    subject: &Subject,
    version: HttpVersion,
    concurrency: usize,
) -> anyhow::Result<Sample> {
    let client = subject.client.with_version(version);
    let mut connections: Vec<EdgeConnection> = Vec::new();
    for index in 0..concurrency {
        let shared = connections.last().and_then(EdgeConnection::share);
        connections.push(match shared {
            Some(shared) if !index.is_multiple_of(STREAMS) => shared,
            _ => client.connect().await?,
        });
    }
    let (connections, _) = send_for(connections, WARM_UP).await?;
    let (before, started) = (proc_stats::cpu(subject.pid)?, Instant::now());
    let (_connections, requests) = send_for(connections, LOAD_DURATION).await?;
    let spent = proc_stats::cpu(subject.pid)?.saturating_sub(before);
    Ok(Sample {
        cpu_micros: spent.as_secs_f64() * 1e6 / requests as f64,
        rate: requests as f64 / started.elapsed().as_secs_f64(),
    })
}

/// Sends a closed-loop load, and returns the connections and the number of requests. Fails if a
/// request does.
async fn send_for(
    connections: Vec<EdgeConnection>,
    duration: Duration,
) -> anyhow::Result<(Vec<EdgeConnection>, u64)> {
    let deadline = Instant::now() + duration;
    let mut workers = JoinSet::new();
    for connection in connections {
        workers.spawn(send_until(connection, deadline));
    }
    let (mut connections, mut total) = (Vec::new(), 0);
    while let Some(worker) = workers.join_next().await {
        let (connection, requests) = worker??;
        connections.push(connection);
        total += requests;
    }
    Ok((connections, total))
}

async fn send_until(
    mut connection: EdgeConnection,
    deadline: Instant,
) -> anyhow::Result<(EdgeConnection, u64)> {
    let mut requests = 0;
    while Instant::now() < deadline {
        let response = connection.send_line("GET /bench").await?;
        ensure!(response.status == 200, "{response:?}");
        requests += 1;
    }
    Ok((connection, requests))
}
