//! Clients that read nothing: one whose HTTP/2 still answers pings, one that has stopped altogether. Their connections are closed.

use std::time::{Duration, Instant};

use anyhow::ensure;
use maille_tests::client;
use maille_tests::identity;
use maille_tests::wait;
use maille_tests::xds_stream::{self, XdsStream};
use tokio::io::AsyncWriteExt;
use xds_api::envoy::service::discovery::v3::DeltaDiscoveryRequest;
use xds_api::type_url::TypeUrl;

use super::bystanders::Bystanders;
use super::{Fixture, can_measure, measure, print_header};

/// A minute of patience, a look every ten seconds, five to leave, and a busy machine.
const STALLED_TIMEOUT: Duration = Duration::from_secs(100);
/// A ping every 15 s, and ten for its answer.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// So many unknown names make an answer of several times HTTP/2's window.
const NAMES: usize = 10_000;

/// Asks for more than fits into the window, and takes none of it.
async fn never_read(fixture: &Fixture) -> anyhow::Result<()> {
    let server = fixture.cluster.controllers[0].address("xds");
    let mut stream = XdsStream::open(fixture.abuser_tls.clone(), server).await?;
    let names: Vec<String> = (0..NAMES)
        .map(|number| format!("out/nobody-{number}.bench:80"))
        .collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    stream.send(&DeltaDiscoveryRequest {
        node: Some(xds_stream::node("bench/silent", "offender")),
        ..xds_stream::subscribe(TypeUrl::Listener, &names)
    })?;
    let start = Instant::now();
    wait::until("the connection is closed", STALLED_TIMEOUT, async || {
        wait::ensure(!stream.is_connected(), "it stands")
    })
    .await?;
    eprintln!("reads nothing: closed after {:?}", start.elapsed());
    fixture
        .wait_for_log("bench/silent", "has not acknowledged any response for 60s")
        .await?;
    let health = fixture.cluster.controllers[0].address("health");
    let metrics = client::get(health, "/metrics").await?.body;
    ensure!(
        metrics.contains("xds_stuck_streams_total 1"),
        "it is not counted"
    );
    Ok(())
}

/// Speaks HTTP/2's first bytes, and is never heard of again.
async fn freeze(fixture: &Fixture) -> anyhow::Result<()> {
    let server = fixture.cluster.controllers[0].address("xds");
    let mut tls = identity::connect_tls(
        server,
        fixture.abuser_tls.clone(),
        "maille-controller".to_owned(),
    )
    .await?;
    // The preface and an empty SETTINGS frame (RFC 9113, 3.4 and 6.5).
    tls.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0")
        .await?;
    tls.flush().await?;
    let (tcp, _) = tls.into_inner();
    let start = Instant::now();
    // What came lies unread in the socket; that the peer is gone shows in the socket's error.
    wait::until("the connection is closed", KEEPALIVE_TIMEOUT, async || {
        let mut buffer = [0; 4096];
        let is_closed = matches!(tcp.try_read(&mut buffer), Ok(0) | Err(_))
            && tcp.try_read(&mut buffer).map_or_else(
                |error| error.kind() != std::io::ErrorKind::WouldBlock,
                |read| read == 0,
            );
        wait::ensure(is_closed, "it stands")
    })
    .await?;
    eprintln!("stopped: closed after {:?}", start.elapsed());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_reads_nothing_is_disconnected() -> anyhow::Result<()> {
    if !can_measure() {
        return Ok(());
    }
    let fixture = Fixture::start().await?;
    let mut bystanders = Bystanders::open(&fixture.cluster).await?;
    print_header();
    let attempt = async {
        tokio::try_join!(never_read(&fixture), freeze(&fixture))?;
        anyhow::Ok("its connection closed".to_owned())
    };
    let outcome = measure(&fixture, &mut bystanders, "reads nothing", attempt).await;
    outcome.map(drop)
}
