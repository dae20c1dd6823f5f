//! One controller answers for the proxies that report to the others.

use std::time::Duration;

use anyhow::Context;
use maille_tests::wait;
use rustix::process::Signal;
use serde_json::json;

use super::fixture::{Fixture, TIMEOUT, send};
use super::live::LiveCommand;

#[tokio::test(flavor = "multi_thread")]
async fn a_query_and_a_tap_reach_the_proxies_of_other_controllers() -> anyhow::Result<()> {
    // The CLI connects to c1, the server's sidecar to c2, and the client's to c3.
    let mut fixture = Fixture::start_with(3, 1).await?;
    let _api = fixture.add_server("api", "http").await?;
    let [api] = fixture.add_client("caller", ["api"]).await?;
    let admin = fixture.admin();
    let tap = LiveCommand::start(&admin, "tap --path /last -o json", 2).await?;
    send(api, 6, "GET /", 200).await?;
    send(api, 1, "GET /last", 200).await?;

    let (client, server) = (json!({"name": "caller"}), json!({"name": "api"}));
    let events = json!([
        {"direction": "outbound", "client": client, "server": server, "status": 200},
        {"direction": "inbound", "client": client, "server": server, "status": 200},
    ]);
    tap.await_events(&events).await?;
    let row = json!({"requests": 7, "succeeded": 7});
    let cases = [("stat svc/api", row.clone()), ("stat pod/api", row)];
    admin.await_rows(&cases).await?;
    let edge = json!({
        "client": client, "server": server, "security": "mtls", "requests": 7,
        "clientIdentity": fixture.sidecars["caller"].identity(),
        "serverIdentity": fixture.sidecars["api"].identity(),
    });
    admin.await_json("edges", &json!({"edges": [edge]})).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tap_outlives_the_restart_of_each_controller() -> anyhow::Result<()> {
    let mut fixture = Fixture::start_with(3, 1).await?;
    let _api = fixture.add_server("api", "http").await?;
    let [api] = fixture.add_client("caller", ["api"]).await?;
    let tap = LiveCommand::start(&fixture.admin(), "tap -o json", 2).await?;
    for index in 0..3 {
        fixture.cluster.kill(index).await?;
        fixture.cluster.start(index)?;
        fixture.cluster.ready().await?;
        let path = format!("/after/{index}");
        wait::until("both sidecars are tapped again", TIMEOUT, async || {
            send(api, 1, &format!("GET {path}"), 200).await?;
            let events = tap.events();
            let has = |side| {
                events
                    .iter()
                    .any(|it| it["path"] == path && it["direction"] == side)
            };
            anyhow::ensure!(has("inbound") && has("outbound"), tap.process.tail());
            anyhow::Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_death_of_each_controller_neither_loses_nor_doubles_a_count() -> anyhow::Result<()> {
    let mut fixture = Fixture::start_with(3, 1).await?;
    fixture.pins_sidecars = false;
    let _api = fixture.add_server("api", "http").await?;
    let [api] = fixture.add_client("caller", ["api"]).await?;
    for index in 0..3 {
        send(api, 7, "GET /", 200).await?;
        send(api, 3, "GET / x-reply-status=500", 500).await?;
        let rounds = index + 1;
        let row = json!({"requests": 10 * rounds, "failed": 3 * rounds});
        let cases = [
            ("stat svc/api -t 5m", row.clone()),
            ("stat pod/api -t 5m", row),
        ];
        let survivor = fixture.admin().at(&fixture.cluster, (index + 1) % 3);
        survivor.await_rows(&cases).await?;
        fixture.cluster.kill(index).await?;
        survivor.await_rows(&cases).await?;
        fixture.cluster.start(index)?;
        fixture.cluster.ready().await?;
        survivor.await_rows(&cases).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_controller_neither_loses_nor_doubles_a_count() -> anyhow::Result<()> {
    let mut fixture = Fixture::start_with(3, 1).await?;
    let _api = fixture.add_server("api", "http").await?;
    let [api] = fixture.add_client("caller", ["api"]).await?;
    let admin = fixture.admin();
    let _tap = LiveCommand::start(&admin, "tap -o json", 2).await?;
    send(api, 3, "GET /", 200).await?;
    admin
        .await_rows(&[("stat svc/api", json!({"requests": 3}))])
        .await?;

    // The client's sidecar reports to c3, and gives up on it after 15 s.
    let frozen = fixture.cluster.controllers[2]
        .process
        .as_ref()
        .context("c3 is not running")?;
    frozen.signal(Signal::STOP)?;
    for _ in 0..20 {
        send(api, 1, "GET /", 200).await?;
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    frozen.signal(Signal::CONT)?;
    send(api, 1, "GET / x-reply-status=500", 500).await?;
    admin
        .await_rows(&[("stat svc/api -t 15m", json!({"requests": 24, "failed": 1}))])
        .await
}
