//! Pod startup time, from creation to readiness, alternately with and without a sidecar.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{DeleteParams, PostParams};
use maille_tests::binaries::Binaries;
use maille_tests::kubernetes::{Kubernetes, server_pod};
use maille_tests::{process, wait};
use serde_json::{Value, json};

use crate::table::row;
use crate::{MESHED, PLAIN, READY_TIMEOUT, SYSTEM, quantile};

const ROUNDS: usize = 15;
/// How often the kubelet polls for exited containers and pods. Rounds start at all phases of it.
const KUBELET_PERIOD: Duration = Duration::from_secs(1);

pub(crate) async fn compare(cluster: &Kubernetes) -> anyhow::Result<()> {
    let pod = pod();
    let [plain, added] = alternate(cluster, &pod, &pod).await?;
    row(
        &format!("added pod startup time ({plain:.0} ms without a sidecar), p50 of {ROUNDS}"),
        &format!("{added:.0} ms"),
        "600 ms",
        "2,800 ms",
    );
    let [plain, added] = alternate(cluster, &pod, &with_idle_init_container(&pod)).await?;
    row(
        &format!("  with only an init container that does nothing ({plain:.0} ms without)"),
        &format!("{added:.0} ms"),
        "",
        "",
    );
    cluster.install_cni(false).await?;
    let redirected = inject_for_cni(cluster, &pod).await?;
    let [plain, added] = alternate(cluster, &pod, &redirected).await?;
    cluster.install_cni(true).await?;
    row(
        &format!("  with the CNI plugin ({plain:.0} ms without)"),
        &format!("{added:.0} ms"),
        "600 ms",
        "",
    );
    Ok(())
}

pub(crate) fn pod() -> Value {
    let mut pod = server_pod("ready");
    // The pod has no clients that need time to learn of its shutdown.
    pod["metadata"]["annotations"] = json!({"config.maille.dev/stop-delay-seconds": "0"});
    pod
}

/// Adds a no-op init container: the lower bound for any mesh that uses one.
fn with_idle_init_container(pod: &Value) -> Value {
    let mut pod = pod.clone();
    pod["metadata"]["annotations"] = json!({"maille.dev/inject": "disabled"});
    pod["spec"]["initContainers"] = json!([{
        "name": "idle", "image": "localhost/busybox:1", "imagePullPolicy": "Never", "command": ["/bin/true"],
    }]);
    pod
}

/// Injects the pod as the controllers would with the CNI plugin enabled.
async fn inject_for_cni(cluster: &Kubernetes, pod: &Value) -> anyhow::Result<Value> {
    let text = r"jsonpath={.data.controller\.yaml}";
    let args = [
        "-n",
        SYSTEM,
        "get",
        "configmap",
        "maille-config",
        "-o",
        text,
    ];
    let text = cluster.kubectl(&args).await?;
    ensure!(text.contains("cni: false"), "{text}");
    let [config, input] = ["cni.yaml", "pod.json"].map(|name| cluster.directory().join(name));
    std::fs::write(&config, text.replace("cni: false", "cni: true"))?;
    std::fs::write(&input, pod.to_string())?;
    let arguments = [Path::new("inject"), Path::new("--config"), &config];
    let program = Binaries::get().controller();
    let output = process::run_with_stdin(&input, &program, &arguments, READY_TIMEOUT).await?;
    ensure!(output.code == Some(0), "{}", output.stderr);
    Ok(serde_json::from_str(&output.stdout)?)
}

/// Returns the median startup time of `plain`, and what `meshed` adds, in milliseconds.
async fn alternate(
    cluster: &Kubernetes,
    plain: &Value,
    meshed: &Value,
) -> anyhow::Result<[f64; 2]> {
    let [plain, meshed] = medians(cluster, [(PLAIN, plain), (MESHED, meshed)]).await?;
    Ok([plain, meshed - plain])
}

/// Returns the median startup times of two pods, each in its namespace, in milliseconds.
pub(crate) async fn medians(
    cluster: &Kubernetes,
    sides: [(&str, &Value); 2],
) -> anyhow::Result<[f64; 2]> {
    let mut times = [Vec::new(), Vec::new()];
    for number in 0..ROUNDS {
        let name = format!("ready-{number}");
        let phase = KUBELET_PERIOD * u32::try_from(number)? / u32::try_from(ROUNDS)?;
        for ((namespace, pod), times) in sides.into_iter().zip(&mut times) {
            tokio::time::sleep(phase).await;
            times.push(time_to_ready(cluster, namespace, &name, pod).await?);
        }
    }
    Ok(times.map(|times| quantile(&times, 0.5)))
}

async fn time_to_ready(
    cluster: &Kubernetes,
    namespace: &str,
    name: &str,
    pod: &Value,
) -> anyhow::Result<Duration> {
    let pods: Api<Pod> = Api::namespaced(cluster.client().await?, namespace);
    let mut pod: Pod = serde_json::from_value(pod.clone())?;
    pod.metadata.name = Some(name.to_owned());
    let started = Instant::now();
    pods.create(&PostParams::default(), &pod).await?;
    until_ready(&pods, name).await?;
    let elapsed = started.elapsed();
    pods.delete(name, &DeleteParams::default()).await?;
    // A terminating pod would disturb the next measurement.
    wait::until("the pod is gone", READY_TIMEOUT, async || {
        let remaining = pods.get_opt(name).await?;
        ensure!(
            remaining.is_none(),
            "{:?}",
            remaining.and_then(|pod| pod.status)
        );
        Ok(())
    })
    .await?;
    Ok(elapsed)
}

/// Waits until a pod exists and is ready.
pub(crate) async fn until_ready(pods: &Api<Pod>, name: &str) -> anyhow::Result<()> {
    wait::until(&format!("{name} is ready"), READY_TIMEOUT, async || {
        let status = pods.get(name).await?.status.unwrap_or_default();
        let mut conditions = status.conditions.iter().flatten();
        let is_ready = conditions.any(|one| one.type_ == "Ready" && one.status == "True");
        ensure!(is_ready, "{status:?}");
        Ok(())
    })
    .await
}
