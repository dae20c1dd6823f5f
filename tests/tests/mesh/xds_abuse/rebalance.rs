//! A controller that has nearly all clients sends some to the others, whatever their kind; nobody is sent anything again by it.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::mesh::{NAMESPACE, route, service};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};
use xds_api::node::{ENVOY_AGENT, NATIVE_AGENT};

/// A few streams a second, with as many handshakes of a debug build.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(120);
/// Some restarts of a sidecar.
const PLACEMENT_TIMEOUT: Duration = Duration::from_secs(120);
/// Of the test's own clients.
const CLIENTS: usize = 18;
/// Streams above the mean that stay: so few that a small fleet moves.
const EXCESS_STREAMS: u32 = 2;
/// As many above the mean of the clients and the sidecars' three streams (an Envoy and its agent have one each).
const MAX_STREAMS: u32 = 9;

/// The name of the controller at which a node has its stream, and when that began; an Envoy's agent has another one, which is not looked at.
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
        text.map(str::to_owned).context("it has no stream")
    };
    Ok((text("controller")?, text("connectedAt")?))
}

/// The same, once the controller that has it answers.
async fn wait_for_stream(
    cluster: &Cluster,
    node: &str,
    kind: SidecarKind,
) -> anyhow::Result<(String, String)> {
    wait::until_slow("its stream is told of", PLACEMENT_TIMEOUT, async || {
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
    // It draws its controller by lot.
    let mut native = Sidecar::start(&cluster, SidecarSpec::client(NAMESPACE, "native")).await?;
    wait::until_slow(
        "the native sidecar is where the Envoy is",
        PLACEMENT_TIMEOUT,
        async || {
            native.wait_for_ack(&cluster, index).await?;
            let (controller, _) = stream_of(&cluster, &native.node(), SidecarKind::Native).await?;
            if controller != crowded {
                native.process.take().context("it runs")?.kill().await?;
                native.restart().await?;
                native.ready().await?;
            }
            ensure!(controller == crowded, "it was at {controller}");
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
    let crowded_index = crowded_index.context("the Envoy's controller is one of them")?;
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
    wait::until(
        "every controller has its share",
        REBALANCE_TIMEOUT,
        async || {
            let streams = stream_counts(&mut cluster).await?;
            ensure!(
                streams.iter().all(|item| *item <= MAX_STREAMS),
                "{streams:?}"
            );
            Ok(())
        },
    )
    .await?;
    eprintln!("streams: {:?}", stream_counts(&mut cluster).await?);
    // They were there first, so they were the first to go. Either may have been sent back since.
    for ((sidecar, kind), first) in sidecars.into_iter().zip(&first) {
        wait::until_slow("it has moved", PLACEMENT_TIMEOUT, async || {
            let now = stream_of(&cluster, &sidecar.node(), kind).await?;
            ensure!(now != *first, "{} is still at {first:?}", sidecar.node());
            Ok(())
        })
        .await?;
    }
    for number in 0..fleet.count() {
        let received = fleet.take_updates(number);
        ensure!(received.is_empty(), "the move has sent {received:?}");
    }

    // Where they are now they are served.
    let rule = json!([{"matches": [{"path": {"value": "/new"}}], "backendRefs": backends}]);
    let file = cluster.path().join("route.yaml");
    std::fs::write(&file, route("app", &rule))?;
    let file = file.to_str().context("a path of the test's")?;
    let output = cluster.cli(&["apply", "-f", file, "--wait=60s"]).await?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(())
}
