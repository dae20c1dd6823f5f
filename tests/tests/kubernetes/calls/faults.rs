//! Fault injection under traffic: no fault may fail a request, as counted at the clients.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::Api;
use kube::api::{EvictParams, PostParams};
use maille_tests::kubernetes::{Kubernetes, caller, find_process, server, server_pod};
use maille_tests::wait;
use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use crate::install::{SYSTEM, prepare_namespace, values, wait_for_rollout};

const SHOP: &str = "shop";
/// The namespace with Envoy sidecars.
const ENVOYS: &str = "envoys";
/// The clients, as (namespace, name, requests per second, new connection for each request).
const CLIENTS: [(&str, &str, f64, bool); 6] = [
    (SHOP, "busy", 200.0, false),
    (SHOP, "fresh", 10.0, true),
    (SHOP, "rare", 0.1, true),
    (ENVOYS, "busy", 100.0, false),
    (ENVOYS, "fresh", 10.0, true),
    (ENVOYS, "rare", 0.1, true),
];
/// A client that calls a new service each time, which needs a controller.
const EXPLORER: &str = "explorer";
const EXPLORER_RATE: f64 = 0.1;
/// Enough for twenty minutes.
const NEW_SERVICES: usize = 120;
/// The client whose sidecar is killed while the controllers or the API server are down.
const VICTIM: (&str, &str, f64, bool) = (SHOP, "victim", 10.0, true);
/// A server that joins the Service while no controller is running.
const SPARE: &str = "spare";
/// Time for a change to reach every client once all controllers are up. `make bench` measures it
/// from the start of the first controller.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between dry-run pod creations while the controllers are replaced.
const POD_CREATE_INTERVAL: Duration = Duration::from_millis(100);
/// Time for a restarted sidecar to serve again.
const RESTART_TIMEOUT: Duration = Duration::from_secs(30);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the controllers are down or unreachable.
const OUTAGE: Duration = Duration::from_secs(30);
const API_SERVER_OUTAGE: Duration = Duration::from_secs(120);

/// A fault to inject into the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    ApplicationReplaced,
    ControllersReplaced,
    LeaderDeleted,
    ControllersEvicted,
    ControllerPartitioned,
    NoController,
    NoApiServer,
}

use Fault::{
    ApplicationReplaced, ControllerPartitioned, ControllersEvicted, ControllersReplaced,
    LeaderDeleted, NoApiServer, NoController,
};

impl Fault {
    /// Injects the fault and waits until the cluster has recovered.
    async fn inject(self, cluster: &mut Kubernetes) -> anyhow::Result<()> {
        match self {
            ApplicationReplaced => replace_app_pods(cluster).await?,
            ControllersReplaced => {
                let restart = ["-n", SYSTEM, "rollout", "restart", "statefulset"];
                cluster.kubectl(&restart).await?;
                return tokio::select! {
                    result = wait_for_rollout(cluster) => result,
                    rejected = create_pods_until_rejected(cluster) => rejected,
                };
            }
            LeaderDeleted => {
                let leader = leader(cluster).await?;
                let delete = ["-n", SYSTEM, "delete", "pod", &leader];
                cluster.kubectl(&delete).await?;
            }
            ControllersEvicted => {
                for number in 0..3 {
                    evict(cluster, &format!("maille-controller-{number}")).await?;
                    wait_for_rollout(cluster).await?;
                }
            }
            ControllerPartitioned => partition_controller(cluster).await?,
            NoController => return without_controllers(cluster).await,
            NoApiServer => {
                let before = response_count(cluster, VICTIM.1).await?;
                cluster.kill_component("kube-apiserver").await?;
                kill_process(find_process(VICTIM.1, "maille-proxy")?, Signal::KILL)?;
                tokio::time::sleep(API_SERVER_OUTAGE).await;
                cluster.start_api_server()?;
                let poll = async || response_count(cluster, VICTIM.1).await;
                let now = wait::until_slow("the API server responds", SETTLE_TIMEOUT, poll).await?;
                // Half of the requests sent during the outage: more than can have succeeded since
                // it ended.
                ensure!(
                    now > before + 5 * API_SERVER_OUTAGE.as_secs(),
                    "{now} responses, {before} before"
                );
            }
        }
        wait_for_rollout(cluster).await
    }
}

/// Replaces the application's pods. The old ones exit immediately on SIGTERM.
async fn replace_app_pods(cluster: &Kubernetes) -> anyhow::Result<()> {
    let restart = ["-n", SHOP, "rollout", "restart", "deployment/api"];
    cluster.kubectl(&restart).await?;
    cluster.await_rollout(SHOP, "deployment/api").await
}

/// Creates pods in dry-run mode to exercise the webhook. Returns only when one is rejected.
async fn create_pods_until_rejected(cluster: &Kubernetes) -> anyhow::Result<()> {
    let pods: Api<Pod> = Api::namespaced(cluster.client().await?, SHOP);
    let pod = json!({
        "metadata": {"generateName": "new-"},
        "spec": {"containers": [{"name": "app", "image": "localhost/app:dev"}]},
    });
    let pod: Pod = serde_json::from_value(pod)?;
    let dry_run = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    let mut interval = tokio::time::interval(POD_CREATE_INTERVAL);
    loop {
        interval.tick().await;
        let created = pods.create(&dry_run, &pod).await;
        created.context("a pod was rejected while controllers were replaced")?;
    }
}

/// Checks that sidecars keep serving without controllers, even across a restart, and later receive
/// the changes that they missed.
async fn without_controllers(cluster: &Kubernetes) -> anyhow::Result<()> {
    scale(cluster, "0").await?;
    let join = ["-n", SHOP, "label", "--overwrite", "pod", SPARE, "app=api"];
    cluster.kubectl(&join).await?;
    let killed = find_process(VICTIM.1, "maille-proxy")?;
    kill_process(killed, Signal::KILL)?;
    // The kubelet decides when to restart it. By then, all earlier responses have been reported.
    wait::until("the sidecar is restarted", SETTLE_TIMEOUT, async || {
        let now = find_process(VICTIM.1, "maille-proxy")?;
        ensure!(now != killed, "the old process is still running");
        anyhow::Ok(())
    })
    .await?;
    let before = response_count(cluster, VICTIM.1).await?;
    wait::until_slow(
        "the sidecar serves again without a controller",
        RESTART_TIMEOUT,
        async || {
            let now = response_count(cluster, VICTIM.1)
                .await
                .map_err(|error| error.to_string())?;
            wait::ensure(
                now > before + 20,
                format!("{now} responses, {before} before"),
            )
        },
    )
    .await?;
    // Requests may fail only until the sidecar is back.
    let lost = failure_count(&cluster.client_tally(SHOP, VICTIM.1).await?)?;
    tokio::time::sleep(OUTAGE).await;
    let later = failure_count(&cluster.client_tally(SHOP, VICTIM.1).await?)?;
    ensure!(
        later == lost,
        "{} requests failed after the restart",
        later - lost
    );
    scale(cluster, "3").await?;
    wait_for_rollout(cluster).await?;
    wait_until_called(cluster, SPARE).await
}

async fn scale(cluster: &Kubernetes, replicas: &str) -> anyhow::Result<()> {
    let replicas = format!("--replicas={replicas}");
    let scale = [
        "-n",
        SYSTEM,
        "scale",
        "statefulset/maille-controller",
        &replicas,
    ];
    cluster.kubectl(&scale).await?;
    if replicas.ends_with('0') {
        // After an outage of the API server, the watches of the controller manager and the kubelet
        // back off for up to a minute, and once more if they have to list again.
        let gone = [
            "-n",
            SYSTEM,
            "wait",
            "--for=delete",
            "pod",
            "--all",
            "--timeout=180s",
        ];
        cluster.kubectl(&gone).await?;
    }
    Ok(())
}

async fn leader(cluster: &Kubernetes) -> anyhow::Result<String> {
    wait::until_slow("a leader is elected", SETTLE_TIMEOUT, async || {
        let members = cluster.maille(&["members", "-o", "json"]).await?;
        let members: Vec<Value> = serde_json::from_str(&members)?;
        let leader = members.iter().find(|member| member["role"] == "leader");
        let name = leader.and_then(|member| member["name"].as_str());
        anyhow::Ok(name.context("no leader")?.to_owned())
    })
    .await
}

/// Evicts a pod through the Eviction API, as a node drain does.
async fn evict(cluster: &Kubernetes, pod: &str) -> anyhow::Result<()> {
    let pods: Api<Pod> = Api::namespaced(cluster.client().await?, SYSTEM);
    wait::until("an eviction is allowed", SETTLE_TIMEOUT, async || {
        pods.evict(pod, &EvictParams::default()).await
    })
    .await
    .map(drop)
}

/// Returns the controller that a client's sidecar is connected to.
async fn controller_of(cluster: &Kubernetes, caller: &str) -> anyhow::Result<String> {
    wait::until_slow("the sidecar is connected", SETTLE_TIMEOUT, async || {
        let proxies = cluster.maille(&["proxies", "-o", "json"]).await?;
        let proxies: Vec<Value> = serde_json::from_str(&proxies)?;
        let is_client = |proxy: &&Value| {
            let node = proxy["node"].as_str().unwrap_or_default();
            node.starts_with(&format!("{SHOP}/{caller}"))
        };
        let proxy = proxies.iter().find(is_client);
        let controller = proxy.and_then(|proxy| proxy["controller"].as_str());
        let controller = controller.filter(|name| !name.is_empty());
        anyhow::Ok(
            controller
                .context("the sidecar has no xDS stream")?
                .to_owned(),
        )
    })
    .await
}

/// Silently drops all packets of a client's controller while the application's pods are replaced.
async fn partition_controller(cluster: &Kubernetes) -> anyhow::Result<()> {
    let controller = controller_of(cluster, CLIENTS[0].1).await?;
    let pid = find_process(&controller, "maille-controller")?;
    // Keep the namespace open: the kubelet may replace the unresponsive process with a new one in
    // the same network namespace.
    let netns = File::open(format!("/proc/{}/ns/net", pid.as_raw_nonzero()))?;
    let network = format!(
        "--net=/proc/{}/fd/{}",
        std::process::id(),
        netns.as_raw_fd()
    );
    let rule = async |action: &str, chain: &str| {
        let args = [&network, "--", "iptables", action, chain, "-j", "DROP"];
        let output = cluster.on_node(Path::new("nsenter"), &args).await?;
        ensure!(output.code == Some(0), "{}", output.stderr);
        Ok(())
    };
    for chain in ["INPUT", "OUTPUT"] {
        rule("-I", chain).await?;
    }
    let replaced = replace_app_pods(cluster).await;
    tokio::time::sleep(OUTAGE).await;
    for chain in ["INPUT", "OUTPUT"] {
        rule("-D", chain).await?;
    }
    replaced
}

async fn response_count(cluster: &Kubernetes, caller: &str) -> anyhow::Result<u64> {
    let stats = cluster.client_tally(SHOP, caller).await?;
    stats["ok"]
        .as_u64()
        .context("the response counter is missing")
}

/// Waits until every high-rate client has received a response from `server`.
async fn wait_until_called(cluster: &Kubernetes, server: &str) -> anyhow::Result<()> {
    let condition = format!("{server} is known to all callers");
    wait::until_slow(&condition, PROPAGATION_TIMEOUT, async || {
        for (namespace, name, rate, _) in CLIENTS {
            let stats = cluster.client_tally(namespace, name).await?;
            let is_called = !stats["servers"][server].is_null();
            ensure!(is_called || rate < 1.0, "{name} in {namespace}: {stats}");
        }
        anyhow::Ok(())
    })
    .await
}

/// Returns the number of a client's failed and refused requests.
fn failure_count(stats: &Value) -> anyhow::Result<u64> {
    let number = |field: &str| stats[field].as_u64().context("the counter is missing");
    Ok(number("failed")? + number("refused")?)
}

/// Returns each client's sent count, failed count and errors.
async fn counts(cluster: &Kubernetes) -> anyhow::Result<Vec<(u64, u64, Value)>> {
    let mut counts = Vec::new();
    for (namespace, name, ..) in CLIENTS {
        let stats = cluster.client_tally(namespace, name).await?;
        let sent = stats["sent"].as_u64().context("the counter is missing")?;
        counts.push((sent, failure_count(&stats)?, stats["errors"].clone()));
    }
    Ok(counts)
}

async fn set_up(cluster: &Kubernetes) -> anyhow::Result<()> {
    prepare_namespace(cluster).await?;
    tokio::try_join!(cluster.load_product(), cluster.load_envoy())?;
    let file = cluster.directory().join("values.json");
    let injector = json!({"injector": {"enabled": true, "envoyImage": "localhost/envoy:dev"}});
    std::fs::write(&file, values(injector).to_string())?;
    let file = format!("--values={}", file.display());
    cluster
        .apply(&cluster.maille(&["install", &file]).await?)
        .await?;
    cluster.maille(&["check"]).await?;
    for (name, sidecar) in [(SHOP, "native"), (ENVOYS, "envoy")] {
        let metadata = json!({
            "name": name, "labels": {"maille.dev/inject": "enabled"}, "annotations": {"maille.dev/sidecar": sidecar},
        });
        let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata});
        cluster.apply(&namespace.to_string()).await?;
    }
    let mut spare = server_pod(SPARE);
    spare["spec"]["serviceAccountName"] = json!("api");
    let mut servers = server("api", 2);
    servers.push(spare);
    cluster.apply_in(SHOP, servers).await?;
    cluster.await_rollout(SHOP, "deployment/api").await?;
    let callers = CLIENTS.into_iter().chain([VICTIM]);
    for (namespace, name, rate, reconnect) in callers.clone() {
        let caller = caller(name, "api.shop:80", rate, reconnect);
        cluster.apply_in(namespace, caller).await?;
    }
    for (namespace, name, ..) in callers {
        let deployment = format!("deployment/{name}");
        cluster.await_rollout(namespace, &deployment).await?;
    }
    start_explorers(cluster).await
}

/// Starts clients that call a new service each time. They can run only while controllers do.
async fn start_explorers(cluster: &Kubernetes) -> anyhow::Result<()> {
    let service = |number: usize| {
        json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": format!("new-{number}")},
            "spec": {"selector": {"app": "api"}, "ports": [{"port": 80, "targetPort": "http"}]},
        })
    };
    let services = (0..NEW_SERVICES).map(service).collect();
    cluster.apply_in(SHOP, services).await?;
    let deployment = format!("deployment/{EXPLORER}");
    for namespace in [SHOP, ENVOYS] {
        let target = "new-{}.shop:80";
        let explorer = caller(EXPLORER, target, EXPLORER_RATE, true);
        cluster.apply_in(namespace, explorer).await?;
    }
    for namespace in [SHOP, ENVOYS] {
        cluster.await_rollout(namespace, &deployment).await?;
    }
    Ok(())
}

/// Checks that no explorer request failed, and deletes the explorers.
async fn stop_explorers(cluster: &Kubernetes) -> anyhow::Result<()> {
    for namespace in [SHOP, ENVOYS] {
        let stats = cluster.client_tally(namespace, EXPLORER).await?;
        eprintln!("new destinations in {namespace}: {stats}");
        ensure!(failure_count(&stats)? == 0, "{stats}");
        let delete = ["-n", namespace, "delete", "deployment", EXPLORER];
        cluster.kubectl(&delete).await?;
    }
    Ok(())
}

/// Injects the faults in turn, and checks that no request fails.
fn check_faults(faults: &[Fault]) -> anyhow::Result<()> {
    Kubernetes::exclusive(async |cluster| {
        set_up(cluster).await?;
        let mut lost = Vec::new();
        let mut before = counts(cluster).await?;
        for &fault in faults {
            if fault == NoController {
                stop_explorers(cluster).await?;
            }
            fault
                .inject(cluster)
                .await
                .with_context(|| format!("{fault:?}"))?;
            let after = counts(cluster).await?;
            for (((namespace, name, ..), old), new) in CLIENTS.iter().zip(&before).zip(&after) {
                let (sent, failed) = (new.0 - old.0, new.1 - old.1);
                let loss = format!(
                    "{fault:?}: {name} of {namespace}: {failed} of {sent} failed: {}",
                    new.2
                );
                eprintln!("{loss}");
                if failed > 0 {
                    lost.push(loss);
                }
            }
            before = after;
        }
        ensure!(lost.is_empty(), "{}", lost.join("\n"));
        if !faults.contains(&NoController) {
            stop_explorers(cluster).await?;
        }
        Ok(())
    })
}

#[test]
fn no_request_fails_while_pods_and_controllers_are_replaced() -> anyhow::Result<()> {
    check_faults(&[ApplicationReplaced, ControllersReplaced])
}

/// In CI, `sidecars` and `sync` cover the outages, and the `mesh` suite a partitioned controller.
mod full_tier {
    use super::*;

    #[test]
    fn no_fault_fails_a_request() -> anyhow::Result<()> {
        check_faults(&[
            ApplicationReplaced,
            ControllersReplaced,
            LeaderDeleted,
            ControllersEvicted,
            ControllerPartitioned,
            NoApiServer,
            NoController,
        ])
    }
}
