//! `maille stat`, `edges` and `tap` show a gateway's requests.

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{http_route, prefix_rule};
use maille_tests::mesh::{HOST, NAMESPACE, object_in, service};
use maille_tests::{subset, wait};
use serde_json::json;

use super::fixture::{Fixture, TIMEOUT};
use crate::traffic::dashboard::Dashboard;
use crate::traffic::live::LiveCommand;
use maille_tests::check::Checker;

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

/// On hosts, only the deletion of a ReferenceGrant leaves a route with an unusable backend.
#[tokio::test(flavor = "multi_thread")]
async fn every_view_names_a_backend_that_lost_its_grant() -> anyhow::Result<()> {
    let interval = |config: &mut serde_json::Value| config["loadReportSeconds"] = json!(1);
    let fixture = Fixture::start(Cluster::bootstrap_with(1, interval).await?, &["one"]).await?;
    let from =
        json!({"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": NAMESPACE});
    let grant = json!({"from": [from], "to": [{"group": "", "kind": "Service"}]});
    let backends = json!([
        {"name": "orders", "port": 80},
        {"name": "vault", "namespace": "bank", "port": 80},
    ]);
    let rule = json!({"matches": [{"path": {"value": "/orders"}}], "backendRefs": backends});
    let objects = [
        service("orders", "one", "http").to_string(),
        object_in(
            "bank",
            "Service",
            "vault",
            &json!({"selector": {"app": "vault"}, "ports": [{"port": 80}]}),
        ),
        object_in("bank", "ReferenceGrant", "routes", &grant),
        http_route("orders", &[rule]),
    ];
    fixture.apply(&objects).await?;
    let (admin, gateway) = (fixture.admin(), &fixture.proxy.plan.name);
    admin.run("delete refgrant routes -n bank --wait").await?;
    let line = format!("tap workload/{gateway} -o json --reason no_backend");
    let tap = LiveCommand::start(&admin, &line, 1).await?;
    fixture.https.await_status("GET /orders/7", 500).await?;

    tap.await_events(&json!([{"error": "no_backend"}])).await?;
    let dashboard = Dashboard::start(&admin).await?;
    wait::until_slow("all views name the reason", TIMEOUT, async || {
        let stat = admin.json(&format!("stat workload/{gateway}")).await?;
        let expected = json!({"no_backend": 1});
        ensure!(stat["rows"][0]["errors"] == expected, "{stat}");
        let routes = admin.json("routes").await?;
        let mut rows = routes.as_array().into_iter().flatten();
        ensure!(
            rows.any(|it| it["traffic"]["errors"] == expected),
            "{routes}"
        );
        let errors = dashboard.errors("graph").await?;
        ensure!(errors == ["no_backend"], "{errors:?}");
        anyhow::Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backend_that_denies_the_gateway_and_a_dead_gateway_are_named() -> anyhow::Result<()> {
    let interval = |config: &mut serde_json::Value| config["loadReportSeconds"] = json!(1);
    let mut fixture = Fixture::start(Cluster::bootstrap_with(1, interval).await?, &["one"]).await?;
    let (admin, cluster) = (fixture.admin(), &fixture.mesh.cluster);
    let asked = format!("why http://{HOST}:{}/", fixture.http.address.port());
    let await_recent = async |expected: &str, result: &str| {
        wait::until_slow(expected, TIMEOUT, async || {
            let text = admin
                .run(&format!("{asked} --expect {result}"))
                .await?
                .stdout;
            let mut recent = text.lines().filter(|it| it.starts_with("recent"));
            ensure!(recent.any(|it| it.contains(expected)), "{text}");
            anyhow::Ok(())
        })
        .await
    };

    let spec =
        json!({"targetRef": {"name": "one"}, "rules": [{"from": [{"namespaces": ["bank"]}]}]});
    let policy = object_in(NAMESPACE, "AuthorizationPolicy", "one", &spec);
    let written = cluster.cli_with_file(&["apply"], &policy).await?;
    let cause = "port 80 of Service shop/one, which denies Gateway shop/edge";
    ensure!(written.stderr.contains(cause), "{written:?}");
    fixture.http.await_status("GET /", 403).await?;
    let checker = Checker::for_hosts(cluster);
    checker.fails("objects-work", &[cause]).await?;
    await_recent("with `denied`", "deny").await?;
    admin.run("delete authorizationpolicy one").await?;
    checker.passes("objects-work").await?;

    let gateway = fixture.proxy.process.take();
    gateway
        .context("the gateway is not running")?
        .kill()
        .await?;
    await_recent("Gateway shop/edge: no proxy", "allow").await
}
