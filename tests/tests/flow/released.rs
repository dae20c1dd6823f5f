//! Loads that two proxies of 0.4.0 can carry also pass if only one of them is upgraded.
//!
//! That release has fixed windows: 1 MiB for a stream, and at most 20 MiB for a connection.

use anyhow::Context;
use maille_tests::binaries::{Binaries, Release};
use maille_tests::tier;

use crate::application::{Direction, Protocol};
use crate::mix::{self, MixLimits};
use crate::stalls::StalledStreams;
use crate::testbed::{Entry, Setup, test_entries};
use crate::{KIB, distance};

/// Nearly as many stalled streams as the connection window of 0.4.0 covers.
const STALLED: usize = 15;
const LIMITS: MixLimits = MixLimits {
    // A gateway of 0.4.0 ends an upgraded connection when the server half-closes it.
    protocols: &[
        Protocol::Http1,
        Protocol::Chunked,
        Protocol::Http2,
        Protocol::Grpc,
        Protocol::Tcp,
    ],
    streams: 300,
    max_stalled: STALLED,
    // 0.4.0 closes a connection that has many small unread frames.
    min_message: KIB,
};
/// Most of the stream window of 0.4.0.
const IN_FLIGHT: usize = 900 * KIB;

/// The proxies that run 0.4.0. The tests with `Both` show that the loads are fair.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Old {
    Both,
    Client,
    Server,
}

/// These tests need the release's binaries. In CI, `mix` and `stalls` cover current proxies.
mod full_tier {
    use super::*;

    test_entries!(
        streams_complete_between_old_proxies,
        check_streams(Old::Both)
    );
    test_entries!(
        streams_complete_with_an_old_client,
        check_streams(Old::Client)
    );
    test_entries!(
        streams_complete_with_an_old_server,
        check_streams(Old::Server)
    );
    test_entries!(windows_fill_between_old_proxies, on_hosts check_distance(Old::Both));
    test_entries!(windows_fill_with_an_old_client, on_hosts check_distance(Old::Client));
    test_entries!(windows_fill_with_an_old_server, on_hosts check_distance(Old::Server));
}

fn setup(entry: Entry, old: Old) -> Setup {
    let (mut setup, released) = (Setup::new(entry), Binaries::released(Release::V0_4_0));
    if old != Old::Server {
        setup.client.binary = released.proxy();
    }
    if old != Old::Client {
        setup.server.binary = released.proxy();
    }
    // By default, 0.4.0 gives up after a second, which a burst of streams can exceed.
    setup.connect_timeout = Some("10s");
    setup
}

async fn check_streams(entry: Entry, old: Old) -> anyhow::Result<()> {
    let testbed = setup(entry, old).start().await?;
    mix::run(&testbed.client, tier::seed("FLOW_SEED"), LIMITS).await?;
    drop(testbed);
    for protocol in Protocol::BASIC {
        for direction in Direction::BOTH {
            let outcome = check_stalls(setup(entry, old), protocol, direction).await;
            outcome.with_context(|| format!("beside a stalled {protocol:?} {direction:?}"))?;
        }
    }
    Ok(())
}

async fn check_stalls(
    setup: Setup,
    protocol: Protocol,
    direction: Direction,
) -> anyhow::Result<()> {
    let testbed = setup.start().await?;
    let mut stalled = StalledStreams::default();
    for _ in 0..STALLED {
        stalled.add(
            testbed.client.open_endless(protocol, direction).await?,
            direction,
        );
    }
    stalled.check_isolation(&testbed.client, protocol).await
}

async fn check_distance(entry: Entry, old: Old) -> anyhow::Result<()> {
    distance::check_in_flight(setup(entry, old), Protocol::Tcp, IN_FLIGHT).await
}
