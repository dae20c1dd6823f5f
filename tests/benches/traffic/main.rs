//! Traffic statistics of 1,000 workloads and 5,000 edges on one controller. Measures the time of
//! the graph's query and of its page, and the growth of the controller's anonymous memory.
//!
//! Run it with `make bench ARGS=traffic`. The table is full after 15 minutes of reports.
//! `TRAFFIC_SECONDS` shortens that.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::dashboard::DashboardServer;
use maille_tests::reporters::SyntheticMesh;
use maille_tests::{client, proc_stats};
use xds_api::maille::v1::TrafficRequest;
use xds_api::maille::v1::traffic_request::{Dimension, Granularity, Perspective};
use xds_api::traffic::WINDOW_SECONDS;

const NAMESPACES: usize = 20;
const WORKLOADS: usize = 1_000;
const EDGES: usize = 5_000;
/// The number of queries for each window.
const QUERIES: usize = 11;
/// The controller's own estimate of the table's size.
const TABLE_METRIC: &str = "maille_controller_traffic_bytes";
const MEGABYTE: f64 = 1e6;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let retention = *WINDOW_SECONDS.end();
    let seconds: u32 = match std::env::var("TRAFFIC_SECONDS") {
        Ok(text) => text.parse().context("TRAFFIC_SECONDS must be a number")?,
        Err(_) => retention,
    };
    let cluster = Cluster::bootstrap(1).await?;
    let pid = cluster.controllers[0].pid()?;
    let memory = || proc_stats::anonymous(pid).map(|kib| kib as f64 * 1024.0 / MEGABYTE);

    println!("Traffic of {WORKLOADS} workloads and {EDGES} edges, reported for {seconds} s");
    let empty = memory()?;
    let _mesh = SyntheticMesh::start(&cluster, NAMESPACES, WORKLOADS, EDGES).await?;
    let started = memory()? - empty;
    tokio::time::sleep(Duration::from_secs(seconds.into())).await;
    let loaded = memory()? - empty;
    for window in [60, retention] {
        let millis = median_query_time(&cluster, window).await?.as_millis();
        println!("graph query over {window} s, median: {millis} ms (goal: 200 ms)");
    }
    let dashboard = DashboardServer::start(cluster.credentials.directory()).await?;
    let page = median_time(async || dashboard.page("graph").await.map(drop)).await?;
    println!("graph page, median: {} ms (goal: 200 ms)", page.as_millis());
    let queried = memory()? - empty;
    println!("growth of anonymous memory, with Services, instances and streams (goal: 100 MB)");
    println!("  after the first reports: {started:.1} MB");
    println!("  after {seconds} s: {loaded:.1} MB");
    println!("  after the queries: {queried:.1} MB");
    println!("{TABLE_METRIC}: {:.1} MB", table_megabytes(&cluster).await?);
    Ok(())
}

/// Times the request that the CLI's `edges_request` builds for the graph.
async fn median_query_time(cluster: &Cluster, window_seconds: u32) -> anyhow::Result<Duration> {
    let mut admin = cluster.admin(0).await?;
    median_time(async || {
        let request = TrafficRequest {
            window_seconds,
            perspective: Perspective::Server.into(),
            clients: Granularity::Owner.into(),
            servers: Granularity::Owner.into(),
            group_by: vec![Dimension::Security.into()],
            ..TrafficRequest::default()
        };

        let rows = admin.traffic(request).await?.into_inner().rows;

        ensure!(rows.len() == EDGES, "the graph has {} edges", rows.len());
        Ok(())
    })
    .await
}

async fn median_time(
    mut query: impl AsyncFnMut() -> anyhow::Result<()>,
) -> anyhow::Result<Duration> {
    let mut times = Vec::new();
    for _ in 0..QUERIES {
        let start = Instant::now();
        query().await?;
        times.push(start.elapsed());
    }
    times.sort_unstable();
    Ok(times[QUERIES / 2])
}

async fn table_megabytes(cluster: &Cluster) -> anyhow::Result<f64> {
    let metrics = client::get(cluster.controllers[0].address("health"), "/metrics").await?;
    let mut lines = metrics.body.lines();
    let value = lines.find_map(|line| line.strip_prefix(TABLE_METRIC));
    let value = value.with_context(|| format!("{TABLE_METRIC} is missing"))?;
    Ok(value.trim().parse::<f64>()? / MEGABYTE)
}
