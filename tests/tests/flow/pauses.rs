//! A proxy gives up connecting early only to try another endpoint, or if the user has asked for it.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};

use crate::application::{Client, Protocol};
use crate::testbed::{Entry, Setup, Testbed, test_entries};

/// Longer than the second after which a proxy tries another endpoint.
const PAUSE: Duration = Duration::from_millis(1_500);
/// Shorter than the ten seconds that the last attempt waits by default.
const EARLY: Duration = Duration::from_secs(9);

test_entries!(new_streams_outlast_a_paused_sidecar, check_paused_sidecar());

async fn check_paused_sidecar(entry: Entry) -> anyhow::Result<()> {
    let testbed = Setup::new(entry).start().await?;
    let pause = async || signal_first_replica(&testbed, Signal::STOP);
    let resume = async || signal_first_replica(&testbed, Signal::CONT);
    check_outage(&testbed.client, pause, resume).await
}

test_entries!(new_streams_outlast_packet_loss, on_hosts check_packet_loss());

async fn check_packet_loss(entry: Entry) -> anyhow::Result<()> {
    let (testbed, [_client, server]) = Setup::new(entry).start_on_hosts().await?;
    let pause = async || server.shell("iptables -I INPUT -i eth0 -j DROP").await;
    let resume = async || server.shell("iptables -D INPUT -i eth0 -j DROP").await;
    check_outage(&testbed.client, pause, resume).await
}

async fn check_outage<T>(
    client: &Client,
    pause: impl AsyncFn() -> anyhow::Result<T>,
    resume: impl AsyncFn() -> anyhow::Result<T>,
) -> anyhow::Result<()> {
    for state in [
        "before the proxies are connected",
        "between connected proxies",
    ] {
        pause().await?;
        let outage = async {
            sleep(PAUSE).await;
            resume().await
        };
        tokio::try_join!(exchange_in_all_protocols(client), outage).context(state)?;
    }
    Ok(())
}

test_entries!(
    an_explicit_connect_timeout_applies,
    check_explicit_timeout()
);

async fn check_explicit_timeout(entry: Entry) -> anyhow::Result<()> {
    let mut setup = Setup::new(entry);
    // A proxy must not mistake this value for the default.
    setup.connect_timeout = Some("1s");
    let testbed = setup.start().await?;
    signal_first_replica(&testbed, Signal::STOP)?;
    let attempts = Protocol::BASIC.map(async |protocol| {
        let opened = timeout(EARLY, testbed.client.open(protocol, [0, 0])).await;
        let opened = opened.with_context(|| format!("{protocol:?} still waits"))?;
        ensure!(opened.is_err(), "{protocol:?} passed a paused sidecar");
        Ok(())
    });
    try_join_all(attempts).await.map(drop)
}

test_entries!(new_streams_fail_over_early, check_failover());

async fn check_failover(entry: Entry) -> anyhow::Result<()> {
    /// Enough that some streams of each protocol try the paused replica first.
    const STREAMS: usize = 8;
    let mut setup = Setup::new(entry);
    setup.replicas = 2;
    let testbed = setup.start().await?;
    signal_first_replica(&testbed, Signal::STOP)?;
    let exchanges = (0..STREAMS).map(|_| exchange_in_all_protocols(&testbed.client));
    let outcome = timeout(EARLY, try_join_all(exchanges)).await;
    outcome
        .context("a stream waits for the paused replica")?
        .map(drop)
}

async fn exchange_in_all_protocols(client: &Client) -> anyhow::Result<()> {
    let exchanges = Protocol::ALL.map(|protocol| client.exchange(protocol, 1));
    try_join_all(exchanges).await.map(drop)
}

fn signal_first_replica(testbed: &Testbed, signal: Signal) -> anyhow::Result<()> {
    let process = testbed.replicas[0].process.as_ref();
    process
        .context("the replica is not running")?
        .signal(signal)
}
