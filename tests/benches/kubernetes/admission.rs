//! Pod admission latency at the API server, alternately with and without the injector.

use std::net::SocketAddr;
use std::time::Instant;

use anyhow::Context;
use k8s_openapi::api::core::v1::Pod;
use kube::api::PostParams;
use kube::{Api, Client};
use maille_tests::kubernetes::{Kubernetes, server_pod};

use crate::table::row;
use crate::{MESHED, PLAIN, metrics, quantile};

/// With fewer samples, a handful of responses would determine the p99.
const PODS: usize = 2_000;
/// Not measured: these open the connections to the API server, and from there to a controller.
const WARMUP_PODS: usize = 100;
/// Seconds that the API server spent on the injector, from the request until the patch is applied.
const WEBHOOK_SECONDS_METRIC: &str = "apiserver_admission_webhook_admission_duration_seconds_sum{name=\"namespace.inject.maille.dev\"";

pub(crate) async fn compare(cluster: &Kubernetes) -> anyhow::Result<()> {
    let dry_run = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    let pod: Pod = serde_json::from_value(server_pod("admitted"))?;
    let client = cluster.client().await?;
    let controllers = metrics::controllers(cluster).await?;
    let mut before = ([0.0; 3], 0.0);
    let mut times = [Vec::new(), Vec::new()];
    for number in 0..WARMUP_PODS + PODS {
        if number == WARMUP_PODS {
            before = (
                injections(&controllers).await?,
                webhook_seconds(&client).await?,
            );
            times = [Vec::new(), Vec::new()];
        }
        for (namespace, times) in [PLAIN, MESHED].into_iter().zip(&mut times) {
            let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
            let started = Instant::now();
            pods.create(&dry_run, &pod).await?;
            times.push(started.elapsed());
        }
    }
    let after = (
        injections(&controllers).await?,
        webhook_seconds(&client).await?,
    );
    let [plain, meshed] = times.each_ref().map(|times| quantile(times, 0.99));
    row(
        &format!("pod admission latency ({plain:.1} ms without the injector), p99 of {PODS}"),
        &format!("{meshed:.1} ms"),
        "20 ms",
        "",
    );
    let [plain, meshed] = times.map(|times| quantile(&times, 0.5));
    row(
        &format!("  p50 ({plain:.1} ms without)"),
        &format!("{meshed:.1} ms"),
        "",
        "",
    );
    let [requests, fast, seconds] = [0, 1, 2].map(|index| after.0[index] - before.0[index]);
    let slow = requests - fast;
    let mean = |seconds: f64| format!("{:.2} ms", seconds * 1e3 / requests);
    row(
        &format!("  injector latency measured by the API server, mean of {requests}"),
        &mean(after.1 - before.1),
        "",
        "",
    );
    row(
        &format!("  time spent in the controller, mean ({slow} took over 5 ms)"),
        &mean(seconds),
        "",
        "",
    );
    Ok(())
}

/// Returns the controllers' total injections, those under 5 ms, and the sum of their seconds.
async fn injections(controllers: &[SocketAddr]) -> anyhow::Result<[f64; 3]> {
    let mut totals = [0.0; 3];
    for controller in controllers {
        let metrics = metrics::scrape(*controller).await?;
        for (sum, name) in totals
            .iter_mut()
            .zip(["count", "bucket{le=\"0.005\"}", "sum"])
        {
            *sum += metrics::value_of::<f64>(&metrics, &format!("injection_seconds_{name}"))?;
        }
    }
    Ok(totals)
}

/// Reads `WEBHOOK_SECONDS_METRIC` from the API server's metrics.
async fn webhook_seconds(client: &Client) -> anyhow::Result<f64> {
    let request = http::Request::get("/metrics").body(Vec::new())?;
    let metrics = client.request_text(request).await?;
    let sample = metrics
        .lines()
        .find(|line| line.starts_with(WEBHOOK_SECONDS_METRIC));
    let sample = sample.and_then(|line| line.rsplit_once(' '));
    let (_, seconds) = sample.context("the API server has no metric for the injector's latency")?;
    Ok(seconds.parse()?)
}
