//! Recovery times: until a new endpoint has its share, after a controller is silently partitioned,
//! and for the first change after an outage.

use std::collections::VecDeque;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use maille_tests::kubernetes::{Kubernetes, find_process};
use serde_json::Value;
use tokio::time::{Instant, interval, sleep};

use crate::ready::until_ready;
use crate::table::row;
use crate::testbed::{EndpointSwap, Testbed};
use crate::{CONTROLLERS, MESHED, SYSTEM};

/// Requests a second while a second endpoint warms up. Two fifths of them count as its share.
const RATE: usize = 150;
const SHARE_TIMEOUT: Duration = Duration::from_secs(30);
const OUTAGE_DURATION: Duration = Duration::from_secs(30);

pub(crate) async fn run(
    cluster: &Kubernetes,
    side: &mut Testbed,
    envoy: &mut Testbed,
) -> anyhow::Result<()> {
    let format_secs = |time: Duration| format!("{:.1} s", time.as_secs_f64());
    let share = time_to_share(side).await?;
    row(
        &format!("time until a second endpoint serves its share of {RATE} requests/s"),
        &format_secs(share),
        "5 s",
        "",
    );
    let partitioned = partition_controller(cluster, side).await?;
    row(
        "time until a change arrives when the client's controller stops responding",
        &format_secs(partitioned.since_changed),
        "5 s",
        "82 s",
    );
    let [native, envoy] = outage(cluster, [side, envoy]).await?;
    row(
        "time until a change made during an outage arrives, once a controller is back",
        &format_secs(native),
        "2 s",
        "14 to 18 s",
    );
    row("  with Envoys", &format_secs(envoy), "2 s", "");
    Ok(())
}

/// Measures the time until a second endpoint serves its share of one second's requests.
async fn time_to_share(side: &mut Testbed) -> anyhow::Result<Duration> {
    let new = side.add_endpoint().await?;
    let started = Instant::now();
    let mut tick = interval(Duration::from_secs(1) / RATE as u32);
    let mut window = VecDeque::new();
    loop {
        tick.tick().await;
        window.push_back(side.caller.call().await?.server == new);
        if window.len() > RATE {
            window.pop_front();
        }
        let served = window.iter().filter(|by_new| **by_new).count();
        if served * 5 >= RATE * 2 {
            break;
        }
        ensure!(
            started.elapsed() < SHARE_TIMEOUT,
            "{new} served {served} of {RATE} requests"
        );
    }
    let elapsed = started.elapsed();
    side.remove_old_endpoint().await?;
    Ok(elapsed)
}

/// Measures an endpoint change while all packets of the client's controller are dropped.
async fn partition_controller(
    cluster: &Kubernetes,
    side: &mut Testbed,
) -> anyhow::Result<EndpointSwap> {
    let proxies = cluster.maille(&["proxies", "-o", "json"]).await?;
    let proxies: Vec<Value> = serde_json::from_str(&proxies)?;
    let node = format!("{MESHED}/{MESHED}-caller");
    let found = proxies.iter().find(|proxy| proxy["node"] == node.as_str());
    let controller = found.and_then(|proxy| proxy["controller"].as_str());
    let controller = controller.with_context(|| format!("{node} is not connected"))?;
    let target = find_process(controller, "maille-controller")?;
    let target = target.as_raw_pid().to_string();
    let rule = async |action: &str, chain: &str| {
        let args = [
            "--target", &target, "--net", "--", "iptables", action, chain, "-j", "DROP",
        ];
        let output = cluster.on_node(Path::new("nsenter"), &args).await?;
        ensure!(output.code == Some(0), "{}", output.stderr);
        anyhow::Ok(())
    };
    for chain in ["INPUT", "OUTPUT"] {
        rule("-I", chain).await?;
    }
    // This finishes long before the kubelet's liveness probe fails.
    let swap = side.swap_endpoint().await;
    for chain in ["INPUT", "OUTPUT"] {
        rule("-D", chain).await?;
    }
    swap
}

async fn outage(
    cluster: &Kubernetes,
    [native, envoy]: [&mut Testbed; 2],
) -> anyhow::Result<[Duration; 2]> {
    // Confirm that changes propagate before the outage.
    native.swap_endpoint().await?;
    envoy.swap_endpoint().await?;
    let scale = async |replicas: &str| {
        let set = "statefulset/maille-controller";
        let scale = ["-n", SYSTEM, "scale", set, replicas];
        cluster.kubectl(&scale).await
    };
    scale("--replicas=0").await?;
    let wait_args = "wait --for=delete pod --all --timeout=60s";
    let wait_args: Vec<&str> = ["-n", SYSTEM]
        .into_iter()
        .chain(wait_args.split(' '))
        .collect();
    cluster.kubectl(&wait_args).await?;
    let new = [native.add_endpoint().await?, envoy.add_endpoint().await?];
    sleep(OUTAGE_DURATION).await;
    scale("--replicas=3").await?;
    let pods: Api<Pod> = Api::namespaced(cluster.client().await?, SYSTEM);
    let [a, b, c] = CONTROLLERS.map(|name| until_ready(&pods, name));
    tokio::select! {
        ready = a => ready?,
        ready = b => ready?,
        ready = c => ready?,
    }
    let recovered = Instant::now();
    let responses = tokio::try_join!(
        native.caller.call_until(&new[0]),
        envoy.caller.call_until(&new[1])
    )?;
    native.remove_old_endpoint().await?;
    envoy.remove_old_endpoint().await?;
    let first = [responses.0, responses.1];
    Ok(first.map(|first| first.at.saturating_duration_since(recovered)))
}
