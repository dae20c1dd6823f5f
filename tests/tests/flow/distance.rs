//! Windows grow with the distance. The tests measure the bytes in flight instead of a speed.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::hosts::{Host, LinkProfile, WideAreaLink};
use maille_tests::wait;

use crate::application::{Direction, Protocol};
use crate::testbed::{Entry, Setup, test_entries};
use crate::{MIB, TIMEOUT};

/// Holds 5 MB. The long round trip lets even a slow machine fill a large window.
const LINK: LinkProfile = LinkProfile {
    round_trip: Duration::from_millis(200),
    megabits_per_second: 200,
    loss: 0.0,
};
/// The payload of a full TCP segment on the link.
const SEGMENT_SIZE: usize = 1_448;

test_entries!(a_tunnel_has_two_mebibytes_in_flight, on_hosts check(Protocol::Tcp));

/// In CI, the test of a tunnel covers the growth of windows.
mod full_tier {
    use super::*;

    test_entries!(a_body_has_two_mebibytes_in_flight, on_hosts check(Protocol::Http1));
}

async fn check(entry: Entry, protocol: Protocol) -> anyhow::Result<()> {
    check_in_flight(Setup::new(entry), protocol, 2 * MIB).await
}

/// Checks that an upload, and then a download, reaches `expected` bytes in flight.
pub(crate) async fn check_in_flight(
    setup: Setup,
    protocol: Protocol,
    expected: usize,
) -> anyhow::Result<()> {
    let (testbed, hosts) = setup.start_on_hosts().await?;
    let _link = WideAreaLink::connect_with(hosts.each_ref(), LINK, "reno").await?;
    for (direction, sending_host) in Direction::BOTH.into_iter().zip(&hosts) {
        let mut stream = testbed.client.open_endless(protocol, direction).await?;
        let mut peak = 0;
        let grown = wait::until_slow("the window has grown", TIMEOUT, async || {
            peak = peak.max(bytes_in_flight(sending_host).await?);
            ensure!(peak >= expected, "at most {peak} bytes in flight");
            Ok(())
        });
        let outcome = tokio::select! {
            result = stream.pipe(direction).finish() => result,
            result = grown => result,
        };
        outcome.with_context(|| format!("{direction:?}"))?;
    }
    Ok(())
}

/// Returns the most unacknowledged bytes on any connection of a host.
async fn bytes_in_flight(host: &Host) -> anyhow::Result<usize> {
    let sockets = host
        .shell(&format!("ss -Htin src {}", host.address))
        .await?;
    let segments = sockets
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("unacked:")?.parse().ok());
    Ok(segments.max().unwrap_or(0) * SEGMENT_SIZE)
}
