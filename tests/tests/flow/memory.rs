//! A thousand stalled streams block no other, and fit in a sidecar's memory limit.

mod cgroup;

use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::{tier, wait};

use crate::application::Client;
use crate::application::Direction::{self, Download, Upload};
use crate::application::Protocol::{self, Http1, Http2, Tcp};
use crate::stalls::StalledStreams;
use crate::testbed::{Entry, Setup, test_entries};
use crate::{MIB, TIMEOUT};
use cgroup::MemoryCgroup;

const STREAMS: usize = 1_000;
/// With this many more, a sidecar is beyond its limit of 1,024 stalled streams.
const EXCESS: usize = 100;
/// The streams that open together. The first of them runs at full speed before it stalls.
const BATCH: usize = 100;
/// Enough for windows and socket buffers to grow.
const FAST_BYTES: usize = 4 * MIB;
const SIDECAR_LIMIT: usize = 128 * MIB;
/// A gateway has a separate allowance for its clients.
const GATEWAY_LIMIT: usize = 256 * MIB;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);

test_entries!(stalled_http1_uploads_fit, check(Http1, Upload));
test_entries!(stalled_http2_downloads_fit, check(Http2, Download));
test_entries!(
    excess_tcp_downloads_are_refused,
    check_excess(Tcp, Download)
);

/// In CI, the tests above cover each protocol and each direction.
mod full_tier {
    use super::*;

    test_entries!(stalled_http1_downloads_fit, check(Http1, Download));
    test_entries!(stalled_http2_uploads_fit, check(Http2, Upload));
    test_entries!(stalled_tcp_uploads_fit, check(Tcp, Upload));
    test_entries!(stalled_tcp_downloads_fit, check(Tcp, Download));
    test_entries!(
        excess_http1_uploads_are_refused,
        check_excess(Http1, Upload)
    );
    test_entries!(
        excess_http2_downloads_are_refused,
        check_excess(Http2, Download)
    );
}

async fn check(entry: Entry, protocol: Protocol, direction: Direction) -> anyhow::Result<()> {
    run_in_cgroups(entry, async |client| {
        stall_streams(client, protocol, direction).await.map(drop)
    })
    .await
}

/// Checks that only new streams fail beyond the limit on stalled ones, only those to the same
/// destination, and only while the others stall.
async fn check_excess(
    entry: Entry,
    protocol: Protocol,
    direction: Direction,
) -> anyhow::Result<()> {
    run_in_cgroups(entry, async |client| {
        let mut older = client.open_endless(protocol, direction).await?;
        let mut stalled = stall_streams(client, protocol, direction).await?;
        let mut admitted = 0;
        wait::until("a new stream is refused", TIMEOUT, async || {
            let Ok(stream) = client.open_endless(protocol, direction).await else {
                return Ok(());
            };
            admitted += 1;
            if admitted <= EXCESS {
                stalled.add(stream, direction);
            }
            Err(format!("{admitted} more were admitted"))
        })
        .await?;
        let advanced = client
            .progress
            .unless_blocked(older.pipe(direction).advance_to(MIB));
        advanced.await.context("an older stream")?;
        // Each protocol has its own port, which is a destination for both proxies.
        for other in Protocol::BASIC
            .into_iter()
            .filter(|other| *other != protocol)
        {
            let exchanged = client.exchange(other, MIB).await;
            exchanged.context("another destination")?;
        }
        stalled.ensure_open()?;

        drop(stalled);
        let exchange = async || client.exchange(protocol, 1).await;
        wait::until("a new stream is admitted again", TIMEOUT, exchange).await
    })
    .await
}

/// Runs a load with each proxy in a cgroup, and checks that both stay within their limits.
async fn run_in_cgroups(
    entry: Entry,
    load: impl AsyncFnOnce(&Client) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let entry_limit = match entry {
        Entry::Sidecar => SIDECAR_LIMIT,
        Entry::Gateway => GATEWAY_LIMIT,
    };
    let mut cgroups = match [entry_limit, SIDECAR_LIMIT].map(MemoryCgroup::create) {
        [Ok(client), Ok(server)] => [client, server],
        [Err(error), _] | [_, Err(error)] => {
            tier::skip(format!("cannot create a memory cgroup: {error:#}"));
            return Ok(());
        }
    };
    let mut setup = Setup::new(entry);
    [setup.client.cgroup, setup.server.cgroup] = cgroups
        .each_ref()
        .map(|cgroup| Some(cgroup.directory.clone()));
    let mut testbed = setup.start().await?;

    let outcome = tokio::select! {
        result = load(&testbed.client) => result,
        result = monitor(&mut cgroups) => result,
    };
    let [client, server] = &cgroups;
    eprintln!(
        "peak memory: client {}, server {}",
        client.peak, server.peak
    );
    testbed.ensure_alive()?;
    outcome?;
    for MemoryCgroup { peak, limit, .. } in &cgroups {
        ensure!(peak.total <= *limit, "{peak} exceeds {} MiB", limit / MIB);
    }
    Ok(())
}

/// Stalls a thousand streams, and checks that another one completes.
async fn stall_streams(
    client: &Client,
    protocol: Protocol,
    direction: Direction,
) -> anyhow::Result<StalledStreams> {
    let mut stalled = StalledStreams::default();
    for _ in 0..STREAMS / BATCH {
        let mut fast = client.open_endless(protocol, direction).await?;
        client
            .progress
            .unless_blocked(fast.pipe(direction).advance_to(FAST_BYTES))
            .await?;
        stalled.add(fast, direction);
        let others = (1..BATCH).map(|_| client.open_endless(protocol, direction));
        for stream in try_join_all(others).await? {
            stalled.add(stream, direction);
        }
    }
    stalled.check_isolation(client, protocol).await?;
    Ok(stalled)
}

/// Samples the cgroups. Returns only with an error.
async fn monitor(cgroups: &mut [MemoryCgroup]) -> anyhow::Result<()> {
    loop {
        for cgroup in &mut *cgroups {
            cgroup.sample()?;
            // A smaller excess fails at the end, so that the test reports its full size.
            ensure!(
                cgroup.peak.total < 2 * cgroup.limit,
                "a proxy uses twice its limit"
            );
        }
        tokio::time::sleep(SAMPLE_INTERVAL).await;
    }
}
