//! `maille tap` and `maille top` under load: a tap drops events, and `top` counts every request.

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::{subset, wait};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::fixture::{Fixture, TIMEOUT, send};
use super::live::LiveCommand;

const WORKERS: u64 = 8;
const REQUESTS_PER_WORKER: u64 = 250;
const REQUESTS: u64 = WORKERS * REQUESTS_PER_WORKER;

/// Sums the numbers in the lines such as `12 events dropped; narrow the filters`.
fn dropped_events(output: &str) -> u64 {
    let lines = output.lines().filter(|line| line.contains(" dropped;"));
    lines
        .filter_map(|line| line.split(' ').next()?.parse::<u64>().ok())
        .sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_reader_blocks_no_request_and_top_counts_them_all() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let application = fixture.add_server("api", "http").await?;
    let [api] = fixture.add_client("caller", ["api"]).await?;
    let admin = fixture.admin();
    let (stopped, mut top, markers) = tokio::try_join!(
        LiveCommand::start(&admin, "tap svc/api --path /items --max-rps 20 -o json", 1),
        LiveCommand::start(&admin, "top svc/api --path /items -o json", 1),
        LiveCommand::start(&admin, "tap svc/api --path /marker -o json", 1),
    )?;

    stopped.process.signal(Signal::STOP)?;
    let workers = (0..WORKERS).map(|_| send(api, REQUESTS_PER_WORKER, "GET /items/{}", 200));
    try_join_all(workers).await?;
    let received = application.requests();
    ensure!(received == REQUESTS, "the application received {received}");
    stopped.process.signal(Signal::CONT)?;
    wait::until("each event is shown or dropped", TIMEOUT, async || {
        let shown = stopped.events().len() as u64;
        let dropped = dropped_events(&stopped.process.log());
        let observed = format!("{shown} shown and {dropped} dropped");
        wait::ensure(dropped > 0 && shown + dropped == REQUESTS, observed)
    })
    .await?;

    // `top` prints nothing until it exits. A proxy reports all its taps together, so `top` has had
    // its last counts for a whole interval when the second marker arrives.
    for marker in ["/marker/first", "/marker/second"] {
        send(api, 1, &format!("GET {marker}"), 200).await?;
        markers.await_text(marker).await?;
    }
    top.process.signal(Signal::INT)?;
    let status = top.process.wait_exit(TIMEOUT).await?;
    let output = top.process.log();
    ensure!(status.success(), "{status}: {output}");
    let (_, rows) = output.split_once('\n').context("top printed no rows")?;
    let rows: Value = serde_json::from_str(rows).with_context(|| output.clone())?;
    let expected = json!([{
        "direction": "inbound", "client": {"name": "caller"}, "server": {"name": "api"},
        "operation": "GET /items/{id}", "requests": REQUESTS, "succeeded": REQUESTS,
    }]);
    ensure!(subset::matches(&rows, &expected), "{rows:#}");

    let idle = admin.json("top svc/api --duration 1s").await?;
    ensure!(idle == json!([]), "top shows earlier requests: {idle}");
    Ok(())
}
