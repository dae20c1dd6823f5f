//! `maille stat`, `edges` and `tap` show a gateway's requests.

use anyhow::ensure;
use maille_tests::gateway::{http_route, prefix_rule};
use maille_tests::mesh::service;
use maille_tests::{subset, wait};
use serde_json::json;

use super::fixture::{Fixture, TIMEOUT};
use crate::traffic::live::LiveCommand;

pub(super) async fn check_commands_show_the_gateway(fixture: &Fixture) -> anyhow::Result<()> {
    // No other request goes to this Service, so its counts are exact.
    let objects = [
        service("orders", "one", "http").to_string(),
        http_route("orders", &[prefix_rule("/orders", "orders")]),
    ];
    fixture.apply(&objects).await?;
    let (admin, gateway) = (fixture.admin(), &fixture.proxy.plan.name);
    let line = format!("tap workload/{gateway} -o json --status 5xx");
    let tap = LiveCommand::start(&admin, &line, 1).await?;
    let mut connection = fixture.https.connect().await?;
    for status in [200, 200, 500, 200] {
        let line = format!("GET /orders/7 x-reply-status={status}");
        connection.send_line(&line).await?.echoed()?;
    }

    let event = json!({
        "direction": "outbound", "path": "/orders/7", "status": 500, "server": {"name": "one"},
        "clientAddress": "127.0.0.1",
    });
    tap.await_events(&json!([event])).await?;
    let row = json!({"requests": 4, "succeeded": 3, "failed": 1});
    admin.await_rows(&[("stat svc/orders", row)]).await?;
    let edge = json!({
        "client": {"name": gateway}, "server": {"name": "one"}, "security": "mtls",
        "clientIdentity": fixture.proxy.identity(),
    });
    wait::until_slow("`maille edges` shows the gateway", TIMEOUT, async || {
        let output = admin.json("edges").await?;
        ensure!(subset::find(&output["edges"], &edge).is_some(), "{output}");
        anyhow::Ok(())
    })
    .await
}
