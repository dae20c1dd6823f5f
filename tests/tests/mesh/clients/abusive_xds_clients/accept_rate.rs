//! The rate limit for new connections: excess connections wait, and cause no election.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{identity, wait};

use maille_tests::mesh::service;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// The accept rate, followed by the burst size.
const PER_SECOND: u32 = 20;
const BURST: u32 = 10;
/// The number of simultaneous connection attempts.
const CONNECTIONS: u32 = 90;
/// The time in which the rate admits a quarter of them.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);
/// Ten times what the rate needs for all.
const STORM_TIMEOUT: Duration = Duration::from_secs(45);

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_storm_is_accepted_at_the_configured_rate() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap_with(3, |config| {
        config["acceptPerSecond"] = json!(PER_SECOND);
        config["acceptBurst"] = json!(BURST);
    })
    .await?;
    let tls = identity::obtain(&cluster, "bench", "storm")
        .await?
        .tls(b"h2")?;
    let leader = cluster.ready().await?;
    let server = cluster.controllers[leader].address("xds");
    let terms: Vec<u64> = cluster
        .statuses()
        .await?
        .iter()
        .map(|status| status.term)
        .collect();
    let start = Instant::now();
    let mut storm = JoinSet::new();
    for _ in 0..CONNECTIONS {
        storm.spawn(identity::connect_tls(
            server,
            tls.clone(),
            "maille-controller".to_owned(),
        ));
    }
    // Waiting connections must not delay a write.
    let document = format!("{:#}", service("app", "app", "http"));
    cluster.apply_at(leader, &document).await?;
    let write_time = start.elapsed();
    let mut open = Vec::new();
    while let Some(connection) = storm.join_next().await {
        open.push(connection?.context("a connection failed")?);
    }
    let accept_time = start.elapsed();
    eprintln!("{CONNECTIONS} connections in {accept_time:?}, a concurrent write in {write_time:?}");
    // Only a lower bound can be checked, because a busy machine takes longer.
    let min = Duration::from_secs_f64(f64::from(CONNECTIONS - BURST) / f64::from(PER_SECOND));
    ensure!(
        accept_time + Duration::from_millis(100) >= min,
        "took {accept_time:?}, expected at least {min:?}"
    );
    ensure!(
        write_time < accept_time,
        "the write took as long as the storm"
    );
    let after: Vec<u64> = cluster
        .statuses()
        .await?
        .iter()
        .map(|status| status.term)
        .collect();
    ensure!(
        terms == after,
        "there was an election: {terms:?}, {after:?}"
    );
    Ok(())
}

/// After an outage, more proxies wait than a controller admits within their timeout.
#[tokio::test(flavor = "multi_thread")]
async fn clients_that_time_out_and_retry_all_get_through() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap_with(1, |config| {
        config["acceptPerSecond"] = json!(PER_SECOND);
        config["acceptBurst"] = json!(BURST);
    })
    .await?;
    let tls = identity::obtain(&cluster, "bench", "storm")
        .await?
        .tls(b"h2")?;
    let server = cluster.controllers[0].address("xds");
    let mut storm = JoinSet::new();
    for _ in 0..CONNECTIONS {
        let tls = tls.clone();
        storm.spawn(async move {
            let connect =
                || identity::connect_tls(server, tls.clone(), "maille-controller".to_owned());
            while !matches!(timeout(CLIENT_TIMEOUT, connect()).await, Ok(Ok(_))) {}
        });
    }
    let finished = timeout(STORM_TIMEOUT, async {
        while storm.join_next().await.is_some() {}
    });
    finished
        .await
        .with_context(|| format!("{} clients are still waiting", storm.len()))
}

/// The storm renews the head of the queue far more often than the controller admits a client.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_sidecar_passes_a_storm_and_its_statistics_wait() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap_with(1, |config| {
        config["acceptPerSecond"] = json!(2);
        config["acceptBurst"] = json!(1);
    })
    .await?;
    let controller = &cluster.controllers[0];
    let tls = identity::obtain(&cluster, "bench", "storm")
        .await?
        .tls(b"h2")?;
    let mut storm = JoinSet::new();
    for _ in 0..2 * CONNECTIONS {
        let (server, tls) = (controller.address("xds"), tls.clone());
        storm.spawn(async move {
            loop {
                let connecting =
                    identity::connect_tls(server, tls.clone(), "maille-controller".to_owned());
                timeout(
                    CLIENT_TIMEOUT.mul_f64(rand::random_range(0.5..1.5)),
                    connecting,
                )
                .await
                .ok();
            }
        });
    }
    let await_gauge = async |name: &str, least: u32| {
        wait::until(name, STORM_TIMEOUT, async || {
            let value = controller.gauge(name).await?;
            ensure!(value >= least.into(), "it is {value}");
            Ok(())
        })
        .await
    };
    await_gauge("connections_waiting", CONNECTIONS).await?;

    let sidecar = Sidecar::start(&cluster, SidecarSpec::client("bench", "new")).await?;
    let index = cluster
        .apply(&service("app", "app", "http").to_string())
        .await?;
    sidecar.wait_for_ack(&cluster, index).await?;
    ensure!(
        controller.gauge("load_streams").await? == 0,
        "statistics did not wait"
    );

    drop(storm);
    await_gauge("load_streams", 1).await
}
