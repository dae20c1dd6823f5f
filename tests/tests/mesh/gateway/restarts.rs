//! A new process takes over a gateway's ports, and no request fails.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::gateway::{EdgeClient, GATEWAY, SteadyLoad, listener};
use maille_tests::mesh::{HOST, object};
use maille_tests::{client, ports, process, wait};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::fixture::{Fixture, TIMEOUT};

/// The requests a second on each of HTTP and HTTPS.
const RATE: u32 = 100;
/// Long enough for every client of a load to send a request.
const ROUND: Duration = Duration::from_millis(400);

pub(super) async fn check_no_request_fails(fixture: &mut Fixture) -> anyhow::Result<()> {
    let start = |client| SteadyLoad::start_reconnecting(client, "GET / x-key=load", RATE);
    let loads = [&fixture.http, &fixture.https].map(start);
    let round =
        async || tokio::try_join!(loads[0].continue_for(ROUND), loads[1].continue_for(ROUND));
    round().await?;
    let binary = Binaries::get().proxy();
    fixture.proxy.replace_gateway(&binary).await?;
    round().await.context("after a restart")?;
    fail_to_take_over(fixture).await?;
    fail_to_find_the_predecessor(fixture).await?;
    take_over_twice_during_a_request(fixture).await?;
    close_an_inherited_port(fixture).await?;
    round().await.context("after several takeovers")?;

    // The private key can now only come from the previous process.
    fixture.mesh.cluster.kill(0).await?;
    fixture.proxy.replace_gateway(&binary).await?;
    round().await.context("without controllers")?;

    let mut succeeded = 0;
    for load in loads {
        let (counts, _) = load.finish().await?;
        ensure!(
            counts.reconnects > 0,
            "no connection was reused: {counts:?}"
        );
        succeeded += counts.succeeded;
    }
    let received = fixture.mesh.application("one").attempts("load");
    ensure!(received == succeeded, "received {received} of {succeeded}");
    Ok(())
}

/// Writes a copy of the gateway's config with changes.
fn changed_config(fixture: &Fixture, change: impl Fn(&mut Value)) -> anyhow::Result<PathBuf> {
    let path = fixture.proxy.config_path();
    let mut config = serde_json::from_slice(&std::fs::read(&path)?)?;
    change(&mut config);
    let copy = path.with_file_name("changed.yaml");
    std::fs::write(&copy, config.to_string())?;
    Ok(copy)
}

/// The successor exits after it has received the sockets, because its admin port is in use.
async fn fail_to_take_over(fixture: &mut Fixture) -> anyhow::Result<()> {
    let used = fixture.mesh.caller.admin;
    let config = changed_config(fixture, |config| config["listen"]["admin"] = json!(used))?;
    let result = fixture
        .proxy
        .take_over(&Binaries::get().proxy(), &config)
        .await;
    let error = result.err().context("the successor has taken over")?;
    ensure!(format!("{error:#}").contains("(listen.admin)"), "{error:#}");
    let ready = client::get(fixture.proxy.metrics, "/ready").await?;
    ensure!(ready.status == 200, "{ready:?}");
    Ok(())
}

/// The error must not suggest another admin port, with which a second gateway would start.
async fn fail_to_find_the_predecessor(fixture: &Fixture) -> anyhow::Result<()> {
    let other = tempfile::tempdir()?;
    let config = changed_config(fixture, |config| config["dataDir"] = json!(other.path()))?;
    let config = format!("--config={}", config.display());
    let arguments = ["gateway", &config, "--take-over"];
    let output = process::run(&Binaries::get().proxy(), &arguments, TIMEOUT).await?;
    ensure!(
        output.code == Some(1) && output.stderr.contains("check that dataDir has not changed"),
        "{output:?}"
    );
    Ok(())
}

/// The first process still has a request when the third takes over, with fewer workers than the
/// second. Health checks succeed throughout.
async fn take_over_twice_during_a_request(fixture: &mut Fixture) -> anyhow::Result<()> {
    let (mut slow, binary) = (fixture.https.open_tls().await?, Binaries::get().proxy());
    let head = format!("POST / HTTP/1.1\r\nhost: {HOST}\r\ncontent-length: 2\r\n\r\n");
    slow.write_all(format!("{head}a").as_bytes()).await?;
    let mut draining = Vec::new();
    for workers in [3, 1] {
        let config = changed_config(fixture, |config| config["workers"] = json!(workers))?;
        draining.push(fixture.proxy.take_over(&binary, &config).await?);
        for _ in 0..10 {
            let ready = client::get(fixture.proxy.metrics, "/ready").await?;
            ensure!(ready.status == 200, "with {workers} workers: {ready:?}");
        }
    }
    draining[0].ensure_alive()?;
    slow.write_all(b"b").await?;
    let mut status = [0; 12];
    timeout(TIMEOUT, slow.read_exact(&mut status)).await??;
    ensure!(&status == b"HTTP/1.1 200", "{}", status.escape_ascii());
    drop(slow);
    for mut process in draining {
        let status = process.wait_exit(TIMEOUT).await?;
        ensure!(status.success(), "{status}\n{}", process.tail());
    }
    Ok(())
}

/// A port is added just before a takeover, and removed just after it.
async fn close_an_inherited_port(fixture: &mut Fixture) -> anyhow::Result<()> {
    let original = object("Gateway", GATEWAY, &fixture.spec);
    let client = EdgeClient::http(ports::free());
    let extended = fixture.add_listener(listener("added", "HTTP", client.address.port()));
    fixture.apply(&[extended]).await?;
    let (binary, config) = (Binaries::get().proxy(), fixture.proxy.config_path());
    let mut draining = fixture.proxy.take_over(&binary, &config).await?;
    let response = client.send_line("GET /").await?;
    ensure!(response.status == 200, "{response:?}");
    fixture.apply(&[original]).await?;
    wait::until("the removed port is closed", TIMEOUT, async || {
        wait::ensure(client.open_tcp().await.is_err(), "it accepts connections")
    })
    .await?;
    draining.wait_exit(TIMEOUT).await?;
    Ok(())
}
