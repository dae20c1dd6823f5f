//! Kubernetes benchmark of meshed against plain pods in one cluster and one run: pod startup,
//! endpoint propagation, request overhead, memory, admission, outages and scale. Run it with `make
//! bench ARGS=kubernetes`. `ARGS="kubernetes node-mode"` compares the node mode with sidecars instead.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::time::Duration;

use maille_tests::kubernetes::Kubernetes;
use maille_tests::wait;
use serde_json::json;
use tokio::time::sleep;

mod admission;
mod caller;
mod calls;
mod scale;
mod memory;
mod metrics;
mod node_mode;
mod outage;
mod ready;
mod testbed;
mod table;

use testbed::Testbed;

/// The namespace with native sidecars. `ENVOY` has Envoys, and `PLAIN` has no sidecars.
const MESHED: &str = "meshed";
const ENVOY: &str = "envoy";
const PLAIN: &str = "plain";
/// The namespace of the node mode.
const NODE: &str = "node";
const SYSTEM: &str = "maille-system";
const CONTROLLERS: [&str; 3] = [
    "maille-controller-0",
    "maille-controller-1",
    "maille-controller-2",
];
const VALUES: &str = "--set=image.tag=dev,image.pullPolicy=Never,storage.class=-,node.enabled=true,injector.envoyImage=localhost/envoy:dev";
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for ready sidecars to release their startup memory, and for the node to become idle.
const SETTLE_TIME: Duration = Duration::from_secs(15);

fn main() -> anyhow::Result<()> {
    Kubernetes::exclusive(async |cluster| {
        set_up(cluster).await?;
        table::header();
        if std::env::args().any(|argument| argument == "node-mode") {
            return node_mode::compare(cluster).await;
        }
        ready::compare(cluster).await?;
        let mut plain = Testbed::open(cluster, PLAIN).await?;
        let mut meshed = Testbed::open(cluster, MESHED).await?;
        let mut envoy = Testbed::open(cluster, ENVOY).await?;
        sleep(SETTLE_TIME).await;
        admission::compare(cluster).await?;
        memory::report_idle(&meshed)?;
        calls::endpoint_latency(&mut meshed, "").await?;
        calls::endpoint_latency(&mut envoy, ", with Envoys").await?;
        calls::request_overhead(&mut plain, &mut meshed).await?;
        outage::run(cluster, &mut meshed, &mut envoy).await?;
        scale::run(cluster).await
    })
}

/// Installs the mesh and creates the namespaces.
async fn set_up(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.load_product().await?;
    cluster.load_envoy().await?;
    // Each controller has a volume, so that an outage of all of them loses no state.
    let claims = CONTROLLERS.map(|name| format!("data-{name}"));
    let claims = claims.each_ref().map(String::as_str);
    cluster.create_volumes(SYSTEM, &claims).await?;
    let manifests = cluster.maille(&["install", VALUES]).await?;
    cluster.apply(&manifests).await?;
    cluster.maille(&["check", "--wait=100s"]).await?;
    for (name, inject, sidecar) in [
        (PLAIN, "disabled", "native"),
        (MESHED, "enabled", "native"),
        (ENVOY, "enabled", "envoy"),
    ] {
        let metadata = json!({
            "name": name, "labels": {"maille.dev/inject": inject}, "annotations": {"maille.dev/sidecar": sidecar},
        });
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        cluster.apply(&namespace.to_string()).await?;
        let args = ["-n", name, "get", "serviceaccount", "default"];
        let found = async || cluster.kubectl(&args).await;
        wait::until("the default service account exists", READY_TIMEOUT, found).await?;
    }
    Ok(())
}

/// Returns the `q` quantile (0 to 1) in milliseconds.
fn quantile(times: &[Duration], q: f64) -> f64 {
    let mut sorted = times.to_vec();
    sorted.sort();
    let index = ((sorted.len().saturating_sub(1)) as f64 * q).round() as usize;
    sorted
        .get(index)
        .map_or(f64::NAN, |time| time.as_secs_f64() * 1_000.0)
}
