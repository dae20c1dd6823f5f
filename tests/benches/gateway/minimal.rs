//! CPU for each minimal HTTPS request on open connections.

use std::time::{Duration, Instant};

use anyhow::ensure;
use maille_tests::gateway::{EdgeConnection, HttpVersion};
use tokio::task::JoinSet;

use crate::comparison::contender::Contender;
use crate::comparison::table::{CPU_TITLE, LOAD_DURATION, Sample, Table, WARM_UP};

/// The requests in flight on one HTTP/2 connection, which is below every proxy's stream limit.
const STREAMS: usize = 16;

/// A row's name, its protocol and its requests in flight.
type Case = (&'static str, HttpVersion, usize);

pub(crate) const CASES: [Case; 4] = [
    ("http1-16", HttpVersion::Http1, 16),
    ("http1-128", HttpVersion::Http1, 128),
    ("http2-16", HttpVersion::Http2, 16),
    ("http2-128", HttpVersion::Http2, 128),
];

pub(crate) async fn compare(cases: &[Case], contenders: &[Contender]) -> anyhow::Result<()> {
    for contender in contenders {
        contender.http1.await_status("GET /", 200).await?;
    }
    let names = contenders.iter().map(|it| it.name).collect();
    let table = Table::print_heading(&format!("Minimal loads: {CPU_TITLE}"), names)?;
    for &(name, version, concurrency) in cases {
        let turn = async |index: usize| measure(&contenders[index], version, concurrency).await;
        table.print_row(name, turn).await?;
    }
    Ok(())
}

async fn measure(
    contender: &Contender,
    version: HttpVersion,
    concurrency: usize,
) -> anyhow::Result<Sample> {
    let client = contender.client(version);
    let mut connections: Vec<EdgeConnection> = Vec::new();
    for index in 0..concurrency {
        let shared = connections.last().and_then(EdgeConnection::share);
        connections.push(match shared {
            Some(shared) if !index.is_multiple_of(STREAMS) => shared,
            _ => client.connect().await?,
        });
    }
    let (connections, _) = send_for(connections, WARM_UP).await?;
    let (before, started) = (contender.cpu()?, Instant::now());
    let (_connections, requests) = send_for(connections, LOAD_DURATION).await?;
    let spent = contender.cpu()?.saturating_sub(before);
    Ok(Sample {
        micros: spent.as_secs_f64() * 1e6 / requests as f64,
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
