//! Scale test: the controllers' cost for 1,000 services and 10,000 pods that exist only in the API.

use std::cell::Cell;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::{Pod, Service};
use kube::Api;
use kube::api::{Patch, PatchParams, PostParams};
use maille_tests::kubernetes::Kubernetes;
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use crate::metrics::{self, controllers, value_of};
use crate::table::row;
use crate::{CONTROLLERS, ENVOY, READY_TIMEOUT, memory};

const NAMESPACE: &str = "fleet";
const SERVICES: usize = 1_000;
const PODS: usize = 10_000;
/// Maximum number of concurrent requests to the API server.
const CONCURRENCY: usize = 32;
/// Allows for 21,000 writes, of which a busy machine handles 200 a second.
const CREATE_TIMEOUT: Duration = Duration::from_secs(240);
const SYNC_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) async fn run(cluster: &mut Kubernetes) -> anyhow::Result<()> {
    // An Envoy would receive every service and compete for CPU.
    let delete = ["delete", "namespace", ENVOY, "--timeout=100s"];
    cluster.kubectl(&delete).await?;
    cluster.kubectl(&["create", "namespace", NAMESPACE]).await?;
    let args = ["-n", NAMESPACE, "get", "serviceaccount", "default"];
    let found = async || cluster.kubectl(&args).await;
    wait::until("the default service account exists", READY_TIMEOUT, found).await?;
    // Wait until every controller has recovered from the outage.
    let controllers = controllers(cluster).await?;
    // These would delete pods on a missing node, write rules for every service, and process every
    // pod.
    for component in ["kube-controller-manager", "kube-proxy", "kube-scheduler"] {
        cluster.kill_component(component).await?;
    }
    let before = mesh_counts(&controllers).await?;
    let created = Cell::new(0);
    let result = timeout(CREATE_TIMEOUT, create_objects(cluster, &created)).await;
    result.with_context(|| {
        let all = SERVICES + PODS;
        format!(
            "{} of {all} objects within {CREATE_TIMEOUT:?}",
            created.get()
        )
    })??;
    let started = Instant::now();
    let after = wait::until(
        "the controllers have synced all objects",
        SYNC_TIMEOUT,
        async || {
            let now = mesh_counts(&controllers).await?;
            let is_synced = now.iter().zip(&before).all(|(now, before)| {
                now.services >= before.services + SERVICES && now.pods >= before.pods + PODS
            });
            ensure!(is_synced, "{now:?}, initially {before:?}");
            anyhow::Ok(now)
        },
    )
    .await?;
    let elapsed = started.elapsed();
    let entries = |all: &[MeshCounts]| all.iter().map(|one| one.observations).sum::<usize>();
    let entries = entries(&after).saturating_sub(entries(&before));
    row(
        &format!("time until all controllers have the last of {SERVICES} Services and {PODS} pods"),
        &format!("{:.1} s", elapsed.as_secs_f64()),
        "",
        "",
    );
    row("  Raft log entries written", &entries.to_string(), "", "");
    for name in CONTROLLERS {
        let [private, all] = memory::usage(name, "maille-controller")?;
        let label = format!("  private memory of {name} (RSS {all:.0} MB)");
        row(&label, &format!("{private:.0} MB"), "", "");
    }
    Ok(())
}

async fn create_objects(cluster: &Kubernetes, created: &Cell<usize>) -> anyhow::Result<()> {
    let client = cluster.client().await?;
    let services: Api<Service> = Api::namespaced(client.clone(), NAMESPACE);
    let pods: Api<Pod> = Api::namespaced(client, NAMESPACE);
    let (services, pods) = (&services, &pods);
    let create = PostParams::default();
    let create = &create;
    stream::iter(0..SERVICES)
        .map(|number| async move {
            let service = serde_json::from_value(service(number))?;
            services.create(create, &service).await?;
            created.set(created.get() + 1);
            anyhow::Ok(())
        })
        .buffer_unordered(CONCURRENCY)
        .try_collect::<()>()
        .await?;
    stream::iter(0..PODS)
        .map(|number| async move {
            let pod = serde_json::from_value(pod(number))?;
            pods.create(create, &pod).await?;
            let (name, status) = (format!("pod-{number}"), Patch::Merge(running(number)));
            pods.patch_status(&name, &PatchParams::default(), &status)
                .await?;
            created.set(created.get() + 1);
            anyhow::Ok(())
        })
        .buffer_unordered(CONCURRENCY)
        .try_collect::<()>()
        .await
}

fn service(number: usize) -> Value {
    json!({
        "metadata": {"name": format!("service-{number}")},
        "spec": {"selector": {"app": format!("app-{number}")}, "ports": [{"port": 80, "targetPort": 8080}]},
    })
}

/// Builds a pod on a nonexistent node, so that it never starts.
fn pod(number: usize) -> Value {
    let app = format!("app-{}", number % SERVICES);
    json!({
        "metadata": {"name": format!("pod-{number}"), "labels": {"app": app}},
        "spec": {"nodeName": "elsewhere", "containers": [{"name": "app", "image": "none"}]},
    })
}

fn running(number: usize) -> Value {
    let address = format!("10.250.{}.{}", number / 250, number % 250 + 1);
    json!({"status": {
        "phase": "Running", "podIP": address, "podIPs": [{"ip": address}],
        "conditions": [{"type": "Ready", "status": "True"}],
    }})
}

/// A controller's object counts.
#[derive(Debug)]
struct MeshCounts {
    services: usize,
    pods: usize,
    /// Kubernetes sync entries that it committed as leader.
    observations: usize,
}

async fn mesh_counts(controllers: &[SocketAddr]) -> anyhow::Result<Vec<MeshCounts>> {
    let mut all = Vec::new();
    for controller in controllers {
        let metrics = metrics::scrape(*controller).await?;
        all.push(MeshCounts {
            services: value_of(&metrics, "mesh_objects")?,
            pods: value_of(&metrics, "mesh_instances")?,
            observations: value_of(&metrics, "kubernetes_observations_total")?,
        });
    }
    Ok(all)
}
