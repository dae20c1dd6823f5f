//! The controller disconnects stalled clients: one that still ACKs HTTP/2 pings, and one that has
//! frozen.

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

/// A 60 s timeout, a 10 s check interval, 5 s to close, and a margin for a busy machine.
const STALLED_TIMEOUT: Duration = Duration::from_secs(100);
/// Covers the 15 s ping interval and the 10 s ping timeout.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(60);
/// This many unknown names make a response several times the HTTP/2 window.
const NAMES: usize = 10_000;

/// Requests more than fits in the flow control window, and reads nothing.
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
        wait::ensure(!stream.is_connected(), "the connection is still open")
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
        "the stuck stream is not counted"
    );
    Ok(())
}

/// Sends the HTTP/2 preface and then nothing more.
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
    // Discard the unread data. EOF or an error then shows that the peer has closed.
    wait::until("the connection is closed", KEEPALIVE_TIMEOUT, async || {
        let mut buffer = [0; 4096];
        let is_closed = matches!(tcp.try_read(&mut buffer), Ok(0) | Err(_))
            && tcp.try_read(&mut buffer).map_or_else(
                |error| error.kind() != std::io::ErrorKind::WouldBlock,
                |read| read == 0,
            );
        wait::ensure(is_closed, "the connection is still open")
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
