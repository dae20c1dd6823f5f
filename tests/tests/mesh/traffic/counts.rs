//! `maille stat` agrees with the applications, also after the controller has restarted.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::application::Application;
use maille_tests::client::call_grpc;
use maille_tests::mesh::NAMESPACE;
use maille_tests::opaque;
use maille_tests::sidecar::SidecarSpec;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::fixture::{Fixture, TIMEOUT, send};
use super::user::User;

/// The bytes that each opaque connection carries in each direction.
const QUERY_BYTES: usize = 1_000;
const RESULT_BYTES: usize = 3_000;

#[tokio::test(flavor = "multi_thread")]
async fn counts_and_percentiles_are_true_and_a_restart_loses_none() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let application = fixture.add_server("api", "http").await?;
    let _cart = fixture.add_server("cart", "grpc").await?;
    let _slow = fixture.add_server("slow", "http").await?;
    let database = opaque::serve(answer_query).await?;
    let database = SidecarSpec::server(NAMESPACE, "db", "tcp", database);
    fixture.add_service(database, "tcp").await?;
    let services = ["api", "cart", "slow", "db"];
    let [api, cart, slow, db] = fixture.add_client("caller", services).await?;
    fixture.deny_admin_path().await?;
    fixture.retry_gateway_errors().await?;

    let admin = fixture.admin();
    tokio::try_join!(
        check_http(&admin, api, &application),
        check_grpc(&admin, cart),
        check_connections(&admin, db),
    )?;
    check_percentiles(&admin, slow).await?;
    check_restart(&mut fixture, api).await
}

/// The client's perspective counts a retried request once, and the server's counts each attempt.
async fn check_http(admin: &User, api: SocketAddr, server: &Application) -> anyhow::Result<()> {
    send(api, 3, "GET / x-reply-status=500", 500).await?;
    send(api, 10, "GET /", 200).await?;
    send(api, 1, "GET / x-reply-status=404", 404).await?;
    send(api, 2, "GET /admin", 403).await?;
    let retried = "GET / x-key={} x-reply-status=503 x-fail-first=1";
    send(api, 4, retried, 200).await?;
    let received = server.requests();
    ensure!(received == 22, "the application received {received}");
    let sent = json!({
        "requests": 20, "succeeded": 15, "failed": 3, "denied": 2, "retries": 4,
        "successRate": 0.75, "connections": 0,
    });
    let attempts = json!({
        "requests": received + 2, "succeeded": 15, "failed": 7, "denied": 2, "retries": 0,
        "pods": 1, "meshedPods": 1,
    });
    let cases = [
        ("stat svc/api", sent.clone()),
        ("stat workload --to api", sent),
        ("stat pod/api", attempts),
    ];
    admin.await_rows(&cases).await
}

async fn check_grpc(admin: &User, cart: SocketAddr) -> anyhow::Result<()> {
    // NOT_FOUND is the client's error, and UNAVAILABLE is the server's.
    for status in ["0", "14", "0", "5", "14", "0"] {
        let line = format!("/shop.Cart/Add x-reply-grpc-status={status}");
        let response = call_grpc(cart, &line).await?;
        ensure!(response.grpc_status() == status, "{response:?}");
    }
    let row = json!({"requests": 6, "succeeded": 4, "failed": 2});
    let cases = [("stat svc/cart", row.clone()), ("stat pod/cart", row)];
    admin.await_rows(&cases).await
}

/// Answers one query, and stays connected until the client closes.
async fn answer_query(mut stream: TcpStream) -> std::io::Result<usize> {
    stream.read_exact(&mut [0; QUERY_BYTES]).await?;
    stream.write_all(&[1; RESULT_BYTES]).await?;
    stream.read_to_end(&mut Vec::new()).await
}

async fn check_connections(admin: &User, db: SocketAddr) -> anyhow::Result<()> {
    let mut open = Vec::new();
    for _ in 0..3 {
        let mut stream = TcpStream::connect(db).await?;
        stream.write_all(&[1; QUERY_BYTES]).await?;
        let mut result = [0; RESULT_BYTES];
        timeout(TIMEOUT, stream.read_exact(&mut result)).await??;
        open.push(stream);
    }
    open.truncate(1);
    let row = json!({
        "requests": 0, "connections": 3, "connectionsOpen": 1, "connectionsFailed": 0,
        "clientBytes": 3 * QUERY_BYTES, "serverBytes": 3 * RESULT_BYTES,
    });
    let cases = [("stat svc/db", row.clone()), ("stat pod/db", row)];
    admin.await_rows(&cases).await
}

/// A true percentile lies between the application's delay and the duration that the client
/// measured, however busy the machine is.
async fn check_percentiles(admin: &User, slow: SocketAddr) -> anyhow::Result<()> {
    let delay_millis = |rank: usize| -> u64 {
        match rank {
            0..60 => 300,
            60..97 => 600,
            _ => 1_200,
        }
    };
    let requests = (0..100).map(|rank| async move {
        let line = format!("GET / x-reply-delay={}", delay_millis(rank));
        let start = Instant::now();
        send(slow, 1, &line, 200).await?;
        anyhow::Ok(start.elapsed())
    });
    let mut measured = try_join_all(requests).await?;
    measured.sort();
    let expected = json!({"rows": [{"requests": 100}]});
    for line in ["stat svc/slow", "stat pod/slow"] {
        let output = admin.await_json(line, &expected).await?;
        for rank in [50, 95, 99] {
            let key = format!("p{rank}Seconds");
            let estimate = output["rows"][0][key.as_str()].as_f64();
            let estimate = estimate.with_context(|| format!("no {key} in {output}"))?;
            let low = Duration::from_millis(delay_millis(rank)).as_secs_f64() * 0.95;
            let high = measured[rank].as_secs_f64() * 1.05;
            ensure!(
                (low..=high).contains(&estimate),
                "{line}: {key} is {estimate}, expected {low} to {high}"
            );
        }
    }
    Ok(())
}

/// The proxies resend what the controller had, and what they could not report.
async fn check_restart(fixture: &mut Fixture, api: SocketAddr) -> anyhow::Result<()> {
    let (admin, shortest) = (fixture.admin(), "stat svc/api -t 10s");
    // The first start counts as a restart too, until it has left the window.
    let complete = json!({"restartedControllers": []});
    admin.await_json(shortest, &complete).await?;
    fixture.cluster.kill(0).await?;
    send(api, 2, "GET / x-reply-status=500", 500).await?;
    send(api, 5, "GET /", 200).await?;
    fixture.cluster.start(0)?;
    fixture.cluster.ready().await?;
    let output = admin.json(shortest).await?;
    ensure!(output["restartedControllers"] == json!(["c1"]), "{output}");

    send(api, 4, "GET /", 200).await?;
    let row = json!({"requests": 31, "succeeded": 24, "failed": 5, "denied": 2});
    let cases = [
        ("stat svc/api -t 5m", row),
        (
            "stat pod/api --from caller -t 5m",
            json!({"requests": 35, "failed": 9}),
        ),
        ("stat svc/cart -t 24h", json!({"requests": 6, "failed": 2})),
    ];
    admin.await_rows(&cases).await?;
    let table = admin.run("stat").await?;
    ensure!(
        table.stderr.contains("c1 started within the window"),
        "{table:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_that_stops_before_its_first_report_is_counted() -> anyhow::Result<()> {
    // No periodic report is due during this test, even on a busy machine.
    let mut fixture = Fixture::start_with(1, 60).await?;
    let _api = fixture.add_server("api", "http").await?;
    let [api] = fixture.add_client("batch", ["api"]).await?;
    send(api, 5, "GET /", 200).await?;
    let admin = fixture.admin();
    let before = admin.json("stat svc/api").await?;
    ensure!(before["rows"][0]["requests"] == 0, "{before}");

    let sidecar = fixture.sidecars.get_mut("batch");
    let process = sidecar.and_then(|sidecar| sidecar.process.take());
    let status = process.context("no sidecar")?.stop(TIMEOUT).await?;
    ensure!(status.success(), "the sidecar exited with {status}");
    let row = json!({"requests": 5, "succeeded": 5});
    let cases = [("stat svc/api", row.clone()), ("stat workload/batch", row)];
    admin.await_rows(&cases).await
}
