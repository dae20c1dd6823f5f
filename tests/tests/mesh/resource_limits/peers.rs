//! Metric cardinality: many clients with distinct identities stay within a family's series limit.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, ensure};
use h2::client::SendRequest;
use hyper::Request;
use hyper::body::Bytes;
use maille_tests::identity::{self, TestIdentity};
use maille_tests::mesh::Mesh;
use tokio::task::JoinSet;

use super::{MAX_METRIC_LINES, report_memory};

/// Above a family's limit of 1,000 series, yet few enough to get real certificates within seconds.
/// The environment variable `PEERS` can raise it, up to a mesh's limit of 100,000 tokens.
const PEERS: usize = 1_500;
/// The number of concurrent clients.
const WORKERS: usize = 8;

/// Sends one request over `maille/1` with the identity of `caller`.
async fn call(mesh_port: SocketAddr, caller: &TestIdentity) -> anyhow::Result<()> {
    let tls = caller
        .connect(mesh_port, "80.maille", b"maille/1.1")
        .await?;
    let (send, connection) = h2::client::handshake(tls).await?;
    let driver = tokio::spawn(connection);
    let status = send_request(send).await?;
    driver.abort();
    ensure!(status == 200, "{}: {status}", caller.account);
    Ok(())
}

async fn send_request(send: SendRequest<Bytes>) -> anyhow::Result<u16> {
    let mut send = send.ready().await?;
    let request = Request::get("/")
        .header("host", "one")
        .header("maille-port", "80");
    let (response, _) = send.send_request(request.body(())?, true)?;
    let (head, mut body) = response.await?.into_parts();
    while let Some(data) = body.data().await {
        body.flow_control().release_capacity(data?.len())?;
    }
    Ok(head.status.as_u16())
}

/// In CI, `distinct_paths_and_hosts_create_no_metric_series` covers the number of series.
mod full_tier {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn clients_above_the_series_limit_share_one_series() -> anyhow::Result<()> {
        let peers = match std::env::var("PEERS") {
            Ok(number) => number.parse().context("PEERS is not a number")?,
            Err(_) => PEERS,
        };
        let mesh = Arc::new(Mesh::start("http", &["one"]).await?);
        let server = &mesh.servers["one"].sidecar;
        let before = server.resident_kib()?;
        let mut workers = JoinSet::new();
        for worker in 0..WORKERS {
            let mesh = Arc::clone(&mesh);
            workers.spawn(async move {
                for number in (worker..peers).step_by(WORKERS) {
                    let caller = identity::obtain(&mesh.cluster, "shop", &format!("peer-{number}"))
                        .await
                        .with_context(|| format!("client {number}"))?;
                    call(mesh.servers["one"].sidecar.mesh, &caller).await?;
                }
                Ok::<_, anyhow::Error>(())
            });
        }
        while let Some(worker) = workers.join_next().await {
            worker??;
        }
        let (metrics, after) = (server.metrics().await?, server.resident_kib()?);
        report_memory(&format!("{peers} callers"), before, after, after);
        let lines = metrics.lines().count();
        ensure!(lines < MAX_METRIC_LINES, "{lines} lines of metrics");
        let series = |parts: &[&str]| {
            let has_all = |line: &&str| parts.iter().all(|part| line.contains(part));
            metrics.lines().filter(has_all).count()
        };
        let individual = series(&["maille_requests_total{", "sa/peer-"]);
        let shared = series(&["maille_requests_total{", "peer=\"other\""]);
        ensure!(
            (900..=1_000).contains(&individual) && shared == 1,
            "{individual} series for individual clients, {shared} for the rest"
        );
        ensure!(
            after < before + 16 * 1024,
            "the proxy grew from {before} to {after} KiB"
        );
        Ok(())
    }
}
