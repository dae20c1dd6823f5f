//! Stream rebalancing: an overloaded controller moves clients of any kind to the others, and no
//! resource is sent again.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::mesh::{NAMESPACE, route, service};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};
use xds_api::node::{ENVOY_AGENT, NATIVE_AGENT};

/// A few streams move each second, and each needs a handshake in a debug build.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for several sidecar restarts.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(120);
/// The number of simulated clients.
const CLIENTS: usize = 18;
/// The tolerated streams above the mean. Low enough that a small fleet is rebalanced.
const EXCESS_STREAMS: u32 = 2;
/// The mean plus `EXCESS_STREAMS`. Includes three sidecar streams: the native one, Envoy's and its
/// agent's.
const MAX_STREAMS: u32 = 9;

/// Returns the controller and start time of a node's stream. Ignores the stream of Envoy's agent.
async fn stream_of(
    cluster: &Cluster,
    node: &str,
    kind: SidecarKind,
) -> anyhow::Result<(String, String)> {
    let output = cluster.cli(&["proxies", "--output", "json"]).await?;
    let proxies: Vec<Value> = serde_json::from_str(&output.stdout)?;
    let kind = match kind {
        SidecarKind::Native => NATIVE_AGENT,
        _ => ENVOY_AGENT,
    };
    let proxy = proxies
        .iter()
        .find(|item| item["node"] == node && item["kind"] == kind);
    let text = |field: &str| {
        let text = proxy.and_then(|item| item[field].as_str());
        let text = text.filter(|text| !text.is_empty());
        text.map(str::to_owned).context("the node has no stream")
    };
    Ok((text("controller")?, text("connectedAt")?))
}

/// Retries `stream_of` until the node's controller responds.
async fn wait_for_stream(
    cluster: &Cluster,
    node: &str,
    kind: SidecarKind,
) -> anyhow::Result<(String, String)> {
    wait::until_slow("the stream is listed", PLACEMENT_TIMEOUT, async || {
        stream_of(cluster, node, kind).await
    })
    .await
}

async fn stream_counts(cluster: &mut Cluster) -> anyhow::Result<Vec<u32>> {
    let statuses = cluster.statuses().await?;
    Ok(statuses.iter().map(|item| item.streams).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn native_and_envoy_clients_move_to_less_loaded_controllers() -> anyhow::Result<()> {
    let customize = |config: &mut Value| config["moveStreamsAbove"] = json!(EXCESS_STREAMS);
    let mut cluster = Cluster::bootstrap_with(3, customize).await?;
    let app = format!("{:#}", service("app", "app", "http"));
    let backends = json!([{"name": "app", "port": 80}]);
    let plain = route("app", &json!([{"backendRefs": backends}]));
    let index = cluster.apply(&[app, plain].join("\n---\n")).await?;
    let envoy = Sidecar::start(
        &cluster,
        SidecarSpec::client(NAMESPACE, "envoy").with_kind(SidecarKind::Envoy),
    )
    .await?;
    envoy.wait_for_ack(&cluster, index).await?;
    let (crowded, _) = wait_for_stream(&cluster, &envoy.node(), SidecarKind::Envoy).await?;
    // The sidecar picks its controller at random.
    let mut native = Sidecar::start(&cluster, SidecarSpec::client(NAMESPACE, "native")).await?;
    wait::until_slow(
        "both sidecars use the same controller",
        PLACEMENT_TIMEOUT,
        async || {
            native.wait_for_ack(&cluster, index).await?;
            let (controller, _) = stream_of(&cluster, &native.node(), SidecarKind::Native).await?;
            if controller != crowded {
                native
                    .process
                    .take()
                    .context("the sidecar is not running")?
                    .kill()
                    .await?;
                native.restart().await?;
                native.ready().await?;
            }
            ensure!(
                controller == crowded,
                "the sidecar connected to {controller}"
            );
            Ok(())
        },
    )
    .await?;

    let sidecars = [(&envoy, SidecarKind::Envoy), (&native, SidecarKind::Native)];
    let mut first = Vec::new();
    for (sidecar, kind) in sidecars {
        first.push(wait_for_stream(&cluster, &sidecar.node(), kind).await?);
    }
    let mut controllers = cluster.controllers.iter();
    let crowded_index = controllers.position(|item| item.name == crowded);
    let crowded_index = crowded_index.context("Envoy's controller is unknown")?;
    let fleet = Fleet::start_at(
        &cluster,
        NAMESPACE,
        [crowded_index; CLIENTS],
        "out/app.shop:80",
        "",
    )
    .await?;
    for number in 0..fleet.count() {
        fleet.take_updates(number);
    }
    wait::until("the streams are balanced", REBALANCE_TIMEOUT, async || {
        let streams = stream_counts(&mut cluster).await?;
        ensure!(
            streams.iter().all(|item| *item <= MAX_STREAMS),
            "{streams:?}"
        );
        Ok(())
    })
    .await?;
    eprintln!("streams: {:?}", stream_counts(&mut cluster).await?);
    // The oldest streams move first. Either sidecar may have been moved back since.
    for ((sidecar, kind), first) in sidecars.into_iter().zip(&first) {
        wait::until_slow("the stream has moved", PLACEMENT_TIMEOUT, async || {
            let now = stream_of(&cluster, &sidecar.node(), kind).await?;
            ensure!(now != *first, "{} is still at {first:?}", sidecar.node());
            Ok(())
        })
        .await?;
    }
    for number in 0..fleet.count() {
        let received = fleet.take_updates(number);
        ensure!(received.is_empty(), "rebalancing resent {received:?}");
    }

    // The clients still receive updates after the move.
    let rule = json!([{"matches": [{"path": {"value": "/new"}}], "backendRefs": backends}]);
    let file = cluster.path().join("route.yaml");
    std::fs::write(&file, route("app", &rule))?;
    let file = file.to_str().context("the path is not UTF-8")?;
    let output = cluster.cli(&["apply", "-f", file, "--wait=60s"]).await?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(())
}
