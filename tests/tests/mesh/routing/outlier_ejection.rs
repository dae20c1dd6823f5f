//! Outlier ejection of `TrafficPolicy`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::mesh::{Mesh, NAMESPACE, policy, send_line};
use maille_tests::ports;
use maille_tests::sidecar::SidecarKind;
use maille_tests::sidecar::SidecarSpec;
use maille_tests::wait;
use serde_json::json;

for_each_kind!(
    a_failing_endpoint_is_ejected_and_returns,
    ejection_respects_max_percent,
);

/// Starts a mesh with three servers labelled `app: pool`, and waits until each has had a request.
/// Later Services then start with all three, and none joins while a test counts.
pub(crate) async fn start_pool(kinds: [SidecarKind; 2]) -> anyhow::Result<Mesh> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &[]).await?;
    let plans = ["one", "two", "three"].map(|name| {
        SidecarSpec::server(NAMESPACE, name, "http", ports::free()).label("app", "pool")
    });
    mesh.add_servers(plans).await?;
    let listen = mesh.add_service("pool", "pool").await?;
    wait::until(
        "all three servers get requests",
        Duration::from_secs(20),
        async || {
            send_line(listen, "GET /").await?;
            let mut servers = mesh.servers.iter();
            let missing = servers.find(|(_, server)| server.application.requests() == 0);
            ensure!(
                missing.is_none(),
                "{:?} has had none",
                missing.map(|entry| entry.0)
            );
            Ok::<_, anyhow::Error>(())
        },
    )
    .await?;
    Ok(mesh)
}

/// Sends `count` requests and counts the responses by server, or by status if that is not 200.
pub(crate) async fn count_by_server(
    listen: SocketAddr,
    line: &str,
    count: u32,
) -> anyhow::Result<BTreeMap<String, u32>> {
    let mut counts = BTreeMap::new();
    for _ in 0..count {
        let response = send_line(listen, line).await?;
        let key = if response.status == 200 {
            response.echoed()?.field("server")
        } else {
            response.status.to_string()
        };
        *counts.entry(key).or_default() += 1;
    }
    Ok(counts)
}

/// Waits until all three servers respond.
pub(crate) async fn wait_for_all_servers(listen: SocketAddr) -> anyhow::Result<()> {
    wait::until(
        "all three servers respond",
        Duration::from_secs(20),
        async || {
            let counts = count_by_server(listen, "GET /", 30).await?;
            ensure!(
                ["one", "two", "three"]
                    .iter()
                    .all(|name| counts.contains_key(*name))
                    && counts.len() == 3,
                "{counts:?}"
            );
            Ok::<_, anyhow::Error>(())
        },
    )
    .await
}

/// Returns the ejections of a Service's endpoints.
fn ejections(metrics: &str, service: &str) -> f64 {
    let lines = metrics.lines();
    let lines =
        lines.filter(|line| line.starts_with("maille_ejections_total") && line.contains(service));
    lines
        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
        .sum()
}

async fn a_failing_endpoint_is_ejected_and_returns(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = start_pool(kinds).await?;
    let listen = mesh.add_service("ejecting", "pool").await?;
    let never = mesh.add_service("never", "pool").await?;
    let ejection = json!({"consecutiveErrors": 3, "interval": "200ms", "baseTime": "2s", "maxTime": "2s", "maxPercent": 40});
    let documents = [
        policy(
            "ejecting",
            &json!({"ejection": ejection, "balancer": {"type": "roundRobin"}}),
        ),
        policy(
            "never",
            &json!({"ejection": {"consecutiveErrors": 0}, "balancer": {"type": "roundRobin"}}),
        ),
    ];
    mesh.apply(&documents.join("\n---\n")).await?;
    wait_for_all_servers(listen).await?;
    wait_for_all_servers(never).await?;

    // One application starts to fail. Its TCP health check still passes.
    mesh.application("two").fail(true);
    wait::until(
        "the failing endpoint is ejected",
        Duration::from_secs(15),
        async || {
            let counts = count_by_server(listen, "GET /", 30).await?;
            ensure!(!counts.contains_key("500"), "{counts:?}");
            // Maille's proxy also avoids a failing endpoint without ejecting it.
            let metrics = mesh.caller.metrics().await?;
            ensure!(ejections(&metrics, "ejecting") > 0.0, "no ejection");
            Ok::<_, anyhow::Error>(())
        },
    )
    .await?;
    let mut failures = 0;
    wait::until(
        "requests keep failing without ejection",
        Duration::from_secs(60),
        async || {
            let counts = count_by_server(never, "GET /", 30).await?;
            failures += counts.get("500").unwrap_or(&0);
            ensure!(failures >= 6, "{failures} failures");
            Ok(())
        },
    )
    .await?;
    let metrics = mesh.caller.metrics().await?;
    ensure!(ejections(&metrics, "never") == 0.0, "{metrics}");

    mesh.application("two").fail(false);
    wait_for_all_servers(listen).await?;
    Ok(())
}

async fn ejection_respects_max_percent(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = start_pool(kinds).await?;
    let listen = mesh.add_service("bounded", "pool").await?;
    let ejection =
        json!({"consecutiveErrors": 2, "interval": "100ms", "baseTime": "60s", "maxPercent": 34});
    mesh.apply(&policy(
        "bounded",
        &json!({"ejection": ejection, "balancer": {"type": "roundRobin"}}),
    ))
    .await?;
    wait_for_all_servers(listen).await?;
    // All endpoints fail, but only one of three may be ejected.
    let before: Vec<u64> = ["one", "two", "three"]
        .iter()
        .map(|name| mesh.application(name).requests())
        .collect();
    for _ in 0..60 {
        send_line(listen, "GET / x-reply-status=500").await?;
    }
    let after = ["one", "two", "three"]
        .iter()
        .map(|name| mesh.application(name).requests());
    let mut received: Vec<u64> = after
        .zip(&before)
        .map(|(after, before)| after - before)
        .collect();
    received.sort_unstable();
    ensure!(
        received[0] < 15 && received[1] >= 15,
        "requests by server: {received:?}"
    );
    Ok(())
}
