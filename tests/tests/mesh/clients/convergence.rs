//! `apply --wait` returns once every native and Envoy sidecar has ACKed the change. Otherwise it
//! names the lagging proxies or reports the NACK.

use std::process::{Output, Stdio};

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::check::Checker;
use maille_tests::mesh::{Mesh, object, route, send_line};
use maille_tests::sidecar::SidecarKind;
use rustix::process::Signal;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use xds_api::node::ENVOY_AGENT;

use crate::clients::proxy_status;

/// Builds `maille apply --wait=<limit>` for a document.
fn command(mesh: &Mesh, document: &str, timeout: &str) -> anyhow::Result<Command> {
    let file = mesh.cluster.path().join("live.yaml");
    std::fs::write(&file, document)?;
    let mut command = Command::new(Binaries::get().cli());
    command
        .arg("--admin")
        .arg(mesh.cluster.path().join("admin"));
    command.arg("apply").arg(format!("--wait={timeout}"));
    command.arg("--filename").arg(file).kill_on_drop(true);
    Ok(command)
}

/// Runs the command to completion.
async fn apply(mesh: &Mesh, document: &str, timeout: &str) -> anyhow::Result<Output> {
    Ok(command(mesh, document, timeout)?.output().await?)
}

/// Returns a route that sets the response header `x-mark`.
fn tagged_route(tag: &str) -> String {
    let modifier = json!({"set": [{"name": "x-mark", "value": tag}]});
    let filters = json!([{"type": "ResponseHeaderModifier", "responseHeaderModifier": modifier}]);
    let backends = json!([{"name": "waited", "port": 80}]);
    route(
        "waited",
        &json!([{"filters": filters, "backendRefs": backends}]),
    )
}

for_each_kind!(wait_returns_once_all_proxies_ack_and_names_those_that_lag);

async fn wait_returns_once_all_proxies_ack_and_names_those_that_lag(
    [client_kind, _]: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh =
        Mesh::start_with_kinds([client_kind, SidecarKind::Native], "http", &["one"]).await?;
    let listen = mesh.add_service("waited", "one").await?;
    let output = apply(&mesh, &tagged_route("first"), "30s").await?;
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(
        output.status.success() && message.contains("acknowledged by"),
        "{message}"
    );
    // The change has converged, so the very next request must see it.
    let response = send_line(listen, "GET /").await?;
    ensure!(response.header("x-mark") == "first", "{response:?}");

    let client = match client_kind {
        SidecarKind::Native | SidecarKind::Grpc => mesh.caller.process.as_ref(),
        SidecarKind::Envoy => mesh.caller.envoy.as_ref(),
    };
    let client = client.context("the client is not running")?;
    client.signal(Signal::STOP)?;
    let timed_out = apply(&mesh, &tagged_route("second"), "3s").await?;
    let message = String::from_utf8_lossy(&timed_out.stderr).into_owned();
    ensure!(
        timed_out.status.code() == Some(1)
            && message.contains("shop/caller")
            && !message.contains("shop/one"),
        "{message}"
    );
    let mut waiting = command(&mesh, &tagged_route("third"), "60s")?
        .stderr(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(waiting.stderr.take().context("stderr is not piped")?).lines();
    while let Some(line) = lines.next_line().await? {
        if line.starts_with("waiting for") && line.contains("shop/caller") {
            break;
        }
    }
    ensure!(
        waiting.try_wait()?.is_none(),
        "the wait returned without the client's ACK"
    );
    client.signal(Signal::CONT)?;
    while lines.next_line().await?.is_some() {}
    ensure!(waiting.wait().await?.success(), "the wait failed");
    let response = send_line(listen, "GET /").await?;
    ensure!(response.header("x-mark") == "third", "{response:?}");
    Ok(())
}

/// By default, Envoy rejects a regex whose program has more than 100 instructions.
#[tokio::test(flavor = "multi_thread")]
async fn an_envoy_nack_fails_the_wait_with_its_message() -> anyhow::Result<()> {
    let mut mesh =
        Mesh::start_with_kinds([SidecarKind::Envoy, SidecarKind::Native], "http", &["one"]).await?;
    let listen = mesh.add_service("waited", "one").await?;
    let accepted = apply(&mesh, &tagged_route("kept"), "30s").await?;
    ensure!(
        accepted.status.success(),
        "{}",
        String::from_utf8_lossy(&accepted.stderr)
    );
    let long = json!([{"path": {"type": "RegularExpression", "value": "/(a|bc){200}"}}]);
    let rules = json!([{"matches": long, "backendRefs": [{"name": "waited", "port": 80}]}]);
    let rejected = apply(&mesh, &route("waited", &rules), "30s").await?;
    let message = String::from_utf8_lossy(&rejected.stderr).into_owned();
    ensure!(
        rejected.status.code() == Some(1)
            && message.contains("shop/caller rejected the change")
            && message.contains("program size"),
        "{message}"
    );
    // Until it is fixed, the CLI shows the proxy's version, its message and what to do.
    let reason = "program size";
    proxy_status::wait_for_proxy(&mesh.cluster, "shop/caller", "refuses it", |proxy| {
        let text = proxy["lastNack"].as_str().unwrap_or_default();
        proxy["kind"] == ENVOY_AGENT && proxy["version"] != "" && text.contains(reason)
    })
    .await?;
    let summary = "shop/caller (envoy) rejected RDS shop/waited:80: ";
    let message = [summary, reason, "fix the object"];
    Checker::for_hosts(&mesh.cluster)
        .fails("proxies-accept", &message)
        .await?;
    // The rejection does not fail another object's wait, but it fails a repeated apply.
    let other = object("Workload", "other", &json!({"serviceAccount": "other"}));
    for _ in 0..2 {
        let unrelated = apply(&mesh, &other, "30s").await?;
        ensure!(unrelated.status.success(), "{unrelated:?}");
    }
    let repeated = apply(&mesh, &route("waited", &rules), "30s").await?;
    let message = String::from_utf8_lossy(&repeated.stderr);
    ensure!(
        repeated.status.code() == Some(1) && message.contains(reason),
        "{repeated:?}"
    );
    // The previous config stays in effect.
    let response = send_line(listen, "GET /").await?;
    ensure!(response.header("x-mark") == "kept", "{response:?}");
    // A corrected route converges.
    let fixed = apply(&mesh, &tagged_route("mended"), "30s").await?;
    ensure!(
        fixed.status.success(),
        "{}",
        String::from_utf8_lossy(&fixed.stderr)
    );
    let response = send_line(listen, "GET /").await?;
    ensure!(response.header("x-mark") == "mended", "{response:?}");
    Ok(())
}
