//! Fault injection by `FaultPolicy`, counted at the applications.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use jiff::Timestamp;
use maille_tests::mesh::{Mesh, await_ok, object, policy, send_line};
use maille_tests::sidecar::SidecarKind;
use maille_tests::wait;
use serde_json::json;

for_each_kind!(aborts_give_the_predicted_success_rate_and_expire);

const REQUESTS: u32 = 600;
/// A correct sample is further from its mean once in two million runs.
const MAX_DEVIATIONS: f64 = 5.0;
/// Long enough to apply the policy and kill the controller.
const LIFETIME_SECONDS: i64 = 3;
const TIMEOUT: Duration = Duration::from_secs(15);

async fn aborts_give_the_predicted_success_rate_and_expire(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    let listen = mesh.add_service("web", "one").await?;
    check_success_rate(&mesh, listen).await?;
    check_expiry_without_controllers(&mut mesh, listen).await
}

/// Aborts half of the attempts of the requests with a header, which have three attempts each.
async fn check_success_rate(mesh: &Mesh, listen: SocketAddr) -> anyhow::Result<()> {
    let retries = json!({"attempts": 2, "on": ["gateway-error"], "backoff": {"base": "1ms"}});
    let faults = json!({
        "targetRef": {"name": "web"}, "headers": [{"name": "x-test", "value": "faults"}],
        "abort": {"percent": 50, "httpStatus": 503},
    });
    let objects = [
        policy("web", &json!({"retries": retries})),
        object("FaultPolicy", "web", &faults),
    ];
    mesh.apply(&objects.join("\n---\n")).await?;
    // Envoy ACKs a listener before its workers use it.
    wait::until("a request is aborted", TIMEOUT, async || {
        let status = send_line(listen, "GET / x-test=faults").await?.status;
        ensure!(status == 503, "status {status}");
        Ok::<_, anyhow::Error>(())
    })
    .await?;

    let mut successes = 0_u32;
    for _ in 0..REQUESTS {
        let response = send_line(listen, "GET / x-test=faults x-key=counted").await?;
        ensure!(matches!(response.status, 200 | 503), "{}", response.body);
        successes += u32::from(response.status == 200);
    }
    let received = mesh.application("one").attempts("counted");
    ensure!(received == u64::from(successes), "{received}, {successes}");
    // Envoy injects faults once for each request.
    let rate: f64 = match mesh.caller.plan.kind {
        SidecarKind::Envoy => 0.5,
        _ => 1.0 - 0.5 * 0.5 * 0.5,
    };
    let mean = f64::from(REQUESTS) * rate;
    let tolerance = MAX_DEVIATIONS * (mean * (1.0 - rate)).sqrt();
    ensure!(
        (f64::from(successes) - mean).abs() <= tolerance,
        "{successes} of {REQUESTS} requests succeeded, expected {mean} ± {tolerance:.0}"
    );

    for _ in 0..30 {
        let status = send_line(listen, "GET /").await?.status;
        ensure!(status == 200, "a request without the header got {status}");
    }
    let metrics = mesh.caller.metrics().await?;
    for label in [r#"fault="abort""#, r#"reason="fault""#] {
        ensure!(metrics.contains(label), "no {label} in {metrics}");
    }
    Ok(())
}

async fn check_expiry_without_controllers(
    mesh: &mut Mesh,
    listen: SocketAddr,
) -> anyhow::Result<()> {
    let expiry = Timestamp::from_second(Timestamp::now().as_second() + LIFETIME_SECONDS)?;
    let faults = json!({
        "targetRef": {"name": "web"}, "abort": {"percent": 100, "httpStatus": 418},
        "expiresAt": expiry.to_string(),
    });
    mesh.apply(&object("FaultPolicy", "web", &faults)).await?;
    wait::until("all requests are aborted", TIMEOUT, async || {
        let status = send_line(listen, "GET /").await?.status;
        // A stalled machine may miss the whole lifetime.
        ensure!(status == 418 || Timestamp::now() >= expiry, "{status}");
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    mesh.cluster.kill(0).await?;
    await_ok(listen).await?;
    ensure!(Timestamp::now() >= expiry, "the faults stopped too early");
    let echoed = send_line(listen, "GET /").await?.body;
    ensure!(!echoed.contains("maille-fault"), "a header leaks: {echoed}");
    Ok(())
}
