//! How soon things are as they should be: a new endpoint's share, a controller that is lost without a word, and the first change after an outage.

use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use maille_tests::kubernetes::{Kubernetes, program};
use serde_json::Value;
use tokio::time::{Instant, interval, sleep};

use crate::ready::until_ready;
use crate::table::row;
use crate::testbed::{Side, Turn};
use crate::{CONTROLLERS, MESHED, SYSTEM};

/// Requests a second while a second endpoint takes its share, of which two fifths count as one.
const RATE: usize = 150;
const SHARE_LIMIT: Duration = Duration::from_secs(30);
const AWAY: Duration = Duration::from_secs(30);

pub(crate) async fn run(
    cluster: &Kubernetes,
    side: &mut Side,
    envoy: &mut Side,
) -> anyhow::Result<()> {
    let figure = |time: Duration| format!("{:.1} s", time.as_secs_f64());
    let share = share(side).await?;
    row(
        &format!("a second endpoint has its share of {RATE} requests a second after"),
        &figure(share),
        "5 s",
        "",
    );
    let silent = silent(cluster, side).await?;
    row(
        "a change arrives though the caller's controller has gone silent, after",
        &figure(silent.since_changed),
        "5 s",
        "82 s",
    );
    let [native, envoy] = outage(cluster, [side, envoy]).await?;
    row(
        "a change made while all controllers are away arrives after the first is back",
        &figure(native),
        "2 s",
        "14 to 18 s",
    );
    row("  with Envoys", &figure(envoy), "2 s", "");
    Ok(())
}

/// From a second endpoint's beginning until it answers its share of the requests of a second.
async fn share(side: &mut Side) -> anyhow::Result<Duration> {
    let new = side.join().await?;
    let begun = Instant::now();
    let mut tick = interval(Duration::from_secs(1) / RATE as u32);
    let mut last = VecDeque::new();
    loop {
        tick.tick().await;
        last.push_back(side.caller.call().await?.server == new);
        if last.len() > RATE {
            last.pop_front();
        }
        let its = last.iter().filter(|by_new| **by_new).count();
        if its * 5 >= RATE * 2 {
            break;
        }
        ensure!(
            begun.elapsed() < SHARE_LIMIT,
            "{new} answers {its} of {RATE} requests"
        );
    }
    let took = begun.elapsed();
    side.replace().await?;
    Ok(took)
}

/// Nothing passes between the caller's controller and anybody.
async fn silent(cluster: &Kubernetes, side: &mut Side) -> anyhow::Result<Turn> {
    let proxies = cluster.maille(&["proxies", "-o", "json"]).await?;
    let proxies: Vec<Value> = serde_json::from_str(&proxies)?;
    let node = format!("{MESHED}/{MESHED}-caller");
    let found = proxies.iter().find(|proxy| proxy["node"] == node.as_str());
    let controller = found.and_then(|proxy| proxy["controller"].as_str());
    let controller = controller.with_context(|| format!("{node} is not connected"))?;
    let target = program(controller, "maille-controller")?;
    let target = target.as_raw_pid().to_string();
    let rule = async |action: &str, chain: &str| {
        let all = [
            "--target", &target, "--net", "--", "iptables", action, chain, "-j", "DROP",
        ];
        let done = cluster.on_node(Path::new("nsenter"), &all).await?;
        ensure!(done.code == Some(0), "{}", done.err);
        anyhow::Ok(())
    };
    for chain in ["INPUT", "OUTPUT"] {
        rule("-I", chain).await?;
    }
    // It is over long before the kubelet takes the controller for dead.
    let turn = side.turn().await;
    for chain in ["INPUT", "OUTPUT"] {
        rule("-D", chain).await?;
    }
    turn
}

async fn outage(
    cluster: &Kubernetes,
    [native, envoy]: [&mut Side; 2],
) -> anyhow::Result<[Duration; 2]> {
    // Changes arrive as ever before they cannot.
    native.turn().await?;
    envoy.turn().await?;
    let scale = async |replicas: &str| {
        let set = "statefulset/maille-controller";
        let scale = ["-n", SYSTEM, "scale", set, replicas];
        cluster.kubectl(&scale).await
    };
    scale("--replicas=0").await?;
    let gone = "wait --for=delete pod --all --timeout=60s";
    let gone: Vec<&str> = ["-n", SYSTEM].into_iter().chain(gone.split(' ')).collect();
    cluster.kubectl(&gone).await?;
    let new = [native.join().await?, envoy.join().await?];
    sleep(AWAY).await;
    scale("--replicas=3").await?;
    let pods: Api<Pod> = Api::namespaced(cluster.client().await?, SYSTEM);
    let [a, b, c] = CONTROLLERS.map(|name| until_ready(&pods, name));
    tokio::select! {
        ready = a => ready?,
        ready = b => ready?,
        ready = c => ready?,
    }
    let back = Instant::now();
    let answered = tokio::try_join!(native.caller.until(&new[0]), envoy.caller.until(&new[1]))?;
    native.replace().await?;
    envoy.replace().await?;
    let first = [answered.0, answered.1];
    Ok(first.map(|first| first.at.saturating_duration_since(back)))
}
