//! The node mode beside sidecars: pod startup, CPU time for each request, and memory.

use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use maille_tests::kubernetes::{Kubernetes, find_by_arguments, find_proxy, server_pod};
use maille_tests::{proc_stats, wait};
use serde_json::json;
use tokio::time::sleep;

use crate::calls::request_latencies;
use crate::table::row;
use crate::testbed::Testbed;
use crate::{MESHED, NODE, READY_TIMEOUT, SETTLE_TIME, quantile, ready};

const ROUNDS: usize = 5;
const IDLE_PODS: usize = 50;

pub(crate) async fn compare(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.install_node_daemon("log.level=info").await?;
    let metadata = json!({"name": NODE, "labels": {"maille.dev/sidecar": "node"}});
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
    cluster.apply(&namespace.to_string()).await?;
    let account = async || cluster.kubectl(&["-n", NODE, "get", "sa", "default"]).await;
    wait::until("the default service account exists", READY_TIMEOUT, account).await?;

    let pod = ready::pod();
    let [sidecar, node] = ready::medians(cluster, [(MESHED, &pod), (NODE, &pod)]).await?;
    let label = format!("pod startup, against {sidecar:.0} ms with a sidecar");
    row(&label, &format!("{:.2}", node / sidecar), "1.00", "");
    compare_cpu(cluster).await?;
    report_memory(cluster).await
}

async fn compare_cpu(cluster: &Kubernetes) -> anyhow::Result<()> {
    let mut sides = [
        Testbed::open(cluster, MESHED).await?,
        Testbed::open(cluster, NODE).await?,
    ];
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (side, times) in sides.iter_mut().zip(&mut times) {
            let before = side.cpu()?;
            let requests = u32::try_from(request_latencies(side).await?.len())?;
            times.push(side.cpu()?.saturating_sub(before) / requests);
        }
    }
    let [sidecar, node] = times.map(|times| quantile(&times, 0.5));
    let label = format!("CPU time for each request, against {sidecar:.3} ms with sidecars");
    row(&label, &format!("{:.2}", node / sidecar), "1.05", "");
    Ok(())
}

async fn report_memory(cluster: &Kubernetes) -> anyhow::Result<()> {
    let names: Vec<String> = (0..IDLE_PODS)
        .map(|number| format!("idle-{number:02}"))
        .collect();
    cluster
        .apply_in(NODE, names.iter().map(|name| server_pod(name)).collect())
        .await?;
    let pods: Api<Pod> = Api::namespaced(cluster.client().await?, NODE);
    let mut processes = find_by_arguments(cluster, "maille-proxy node");
    for name in &names {
        ready::until_ready(&pods, name).await?;
        processes.push(find_proxy(cluster, NODE, name)?);
    }
    sleep(SETTLE_TIME).await;
    let megabytes = |pid: rustix::process::Pid| {
        anyhow::Ok(proc_stats::anonymous(pid.as_raw_pid().unsigned_abs())? as f64 * 1024.0 / 1e6)
    };
    let total: f64 = processes
        .into_iter()
        .map(megabytes)
        .sum::<anyhow::Result<_>>()?;
    let sidecar = megabytes(find_proxy(cluster, MESHED, "meshed-two")?)?;
    let label = format!(
        "private memory for each of {IDLE_PODS} idle pods, with the daemon (sidecar: {sidecar:.1} MB)"
    );
    row(
        &label,
        &format!("{:.1} MB", total / IDLE_PODS as f64),
        "2.5 MB",
        "",
    );
    Ok(())
}
