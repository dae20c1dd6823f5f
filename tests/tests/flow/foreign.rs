//! Distant programs that are not Maille: a gateway's client, and a server outside the mesh. Their
//! windows grow within reserved memory, and never shrink. `mix` covers nearby programs.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::hosts::{Host, LinkProfile, WideAreaLink};
use maille_tests::{tier, wait};

use crate::application::Direction::{self, Download, Upload};
use crate::application::Protocol::{self, Http2, Tcp};
use crate::application::{Client, CreditLog, Stream};
use crate::testbed::{Entry, Layout, Setup, Testbed, direct_client_on, test_entries};
use crate::{KIB, MIB, TIMEOUT, mix};

/// The link of the incident `distant`. Its rate is above what TCP's default buffers allow.
const LINK: LinkProfile = LinkProfile {
    round_trip: Duration::from_millis(80),
    megabits_per_second: 1_000,
    loss: 0.0,
};
/// The window of a proxy without a memory limit, which is the largest fixed one.
const FIXED_WINDOW: usize = 256 * KIB;
/// Even a slow machine has the demand for this window.
const RAISED_WINDOW: usize = MIB;
/// With raised windows, these streams would hold more than a proxy may reserve.
const STALLED: usize = 40;
const STALLED_SIZE: usize = 3 * MIB;

/// Two hosts and the link between them, which exist until this is dropped.
struct Network {
    _link: WideAreaLink,
    hosts: [Host; 2],
}

async fn start(entry: Entry, layout: Layout) -> anyhow::Result<(Testbed, Network)> {
    let mut setup = Setup::new(entry);
    setup.layout = layout;
    let (testbed, hosts) = setup.start_on_hosts().await?;
    let link = WideAreaLink::connect_with(hosts.each_ref(), LINK, "bbr").await?;
    let network = Network { _link: link, hosts };
    Ok((testbed, network))
}

/// Transfers data until its sender's window has been raised, and returns the idle stream.
async fn raise_window(
    client: &Client,
    direction: Direction,
    credit: &CreditLog,
) -> anyhow::Result<Stream> {
    let mut stream = client.open_endless(Http2, direction).await?;
    let transfer = async {
        let mut position = 0;
        while credit.largest_window() < RAISED_WINDOW {
            position += 4 * MIB;
            stream.pipe(direction).advance_to(position).await?;
        }
        anyhow::Ok(())
    };
    let raised = tokio::time::timeout(TIMEOUT, transfer).await;
    raised.context("the window does not grow")??;
    Ok(stream)
}

/// Opens streams whose receivers wait until `meanwhile` has completed. All must then complete.
async fn stall_during(
    client: &Client,
    direction: Direction,
    meanwhile: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let sizes = match direction {
        Upload => [STALLED_SIZE, 0],
        Download => [0, STALLED_SIZE],
    };
    let mut streams = try_join_all((0..STALLED).map(|_| client.open(Http2, sizes))).await?;
    let pipes = streams.iter_mut().map(|stream| stream.pipe(direction));
    let (senders, receivers): (Vec<_>, Vec<_>) = pipes
        .map(|pipe| (pipe.sender.finish(), pipe.receiver.finish()))
        .unzip();
    let receive = async {
        client.progress.await_backpressure().await?;
        meanwhile.await?;
        client
            .progress
            .unless_blocked(try_join_all(receivers))
            .await
    };
    tokio::try_join!(try_join_all(senders), receive).map(drop)
}

test_entries!(stalled_downloads_block_no_other, on_hosts check_server());

async fn check_server(entry: Entry) -> anyhow::Result<()> {
    let (testbed, _network) = start(entry, Layout::UnmeshedServer).await?;
    let client = &testbed.client;
    let _raised = raise_window(client, Download, client.server_credit()).await?;
    stall_during(client, Download, client.exchange(Http2, MIB)).await?;
    let connections = client.server_credit().connections().len();
    ensure!(connections > 1, "all streams have got the raised window");
    client.server_credit().ensure_never_lowered()
}

#[test]
fn stalled_uploads_delay_no_other_connection_to_a_gateway() {
    /// A connection's half of the gateway's budget.
    const RESERVED: usize = 16 * MIB;
    /// The backend's sidecar has a budget of 20 MiB, and the rest of the path holds little.
    const BEYOND_GATEWAY: usize = 20 * MIB + STALLED * 512 * KIB;
    maille_tests::hosts::run_in_netns(async {
        let (testbed, _network) = start(Entry::Gateway, Layout::DistantClient).await?;
        let client = &testbed.client;
        let _raised = raise_window(client, Upload, &client.credit).await?;
        let received = || client.credit.connections()[0].clone();
        let granted_before = received().granted;
        let meanwhile = async {
            let has_goaway = async || wait::ensure(received().has_goaway, "no GOAWAY");
            wait::until("the full connection is retired", TIMEOUT, has_goaway).await?;
            client.abandon_http2_connection().await;
            client.exchange(Http2, MIB).await?;
            let granted = received().granted - granted_before;
            let limit = STALLED * FIXED_WINDOW + RESERVED + BEYOND_GATEWAY;
            ensure!(granted <= limit, "stalled streams got {granted} bytes");
            Ok(())
        };
        stall_during(client, Upload, meanwhile).await?;
        client.credit.ensure_never_lowered()
    });
}

mod full_tier {
    use super::*;

    test_entries!(a_mix_completes_with_an_unmeshed_server, on_hosts check_mix());

    async fn check_mix(entry: Entry) -> anyhow::Result<()> {
        let (testbed, _network) = start(entry, Layout::UnmeshedServer).await?;
        mix::run(&testbed.client, tier::seed("FLOW_SEED")).await?;
        testbed.client.server_credit().ensure_never_lowered()
    }

    test_entries!(a_long_download_from_a_sidecar_completes, on_hosts print_meshed());
    test_entries!(a_long_download_from_an_unmeshed_server_completes, on_hosts print_unmeshed());

    #[test]
    fn a_long_upload_to_a_gateway_completes() {
        let printing = print_rates(Entry::Gateway, Layout::DistantClient, Upload);
        maille_tests::hosts::run_in_netns(printing);
    }

    async fn print_meshed(entry: Entry) -> anyhow::Result<()> {
        print_rates(entry, Layout::Meshed, Download).await
    }

    async fn print_unmeshed(entry: Entry) -> anyhow::Result<()> {
        print_rates(entry, Layout::UnmeshedServer, Download).await
    }

    /// Prints the rates of an HTTP/2 transfer through the mesh, and of plain TCP without it. They
    /// depend on the machine, so they are not checked.
    async fn print_rates(entry: Entry, layout: Layout, direction: Direction) -> anyhow::Result<()> {
        let (testbed, network) = start(entry, layout).await?;
        let direct = rates(&direct_client_on(&network.hosts).await?, Tcp, direction).await?;
        let meshed = rates(&testbed.client, Http2, direction).await?;
        eprintln!("{entry:?}, {layout:?}: {meshed}; directly {direct}");
        Ok(())
    }

    /// Transfers 200 MB on a new connection, and describes the speed.
    async fn rates(
        client: &Client,
        protocol: Protocol,
        direction: Direction,
    ) -> anyhow::Result<String> {
        let mut stream = client.open_endless(protocol, direction).await?;
        let mut seconds = Vec::new();
        for position in [100_000_000, 200_000_000] {
            let started = Instant::now();
            let transfer = stream.pipe(direction).advance_to(position);
            client.progress.unless_blocked(transfer).await?;
            seconds.push(started.elapsed().as_secs_f64());
        }
        let overall = 200.0 / (seconds[0] + seconds[1]);
        let steady = 100.0 / seconds[1];
        Ok(format!(
            "{overall:.1} MB/s ({steady:.1} in the second half)"
        ))
    }
}
