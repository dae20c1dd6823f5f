//! Workloads of every kind in a strict mesh: each gets its sidecar or is left alone, is ready or comes to an end, answers over mutual TLS, and goes
//! without anything in it being killed.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::kubernetes::{Kubernetes, NODE_ADDRESS, Pod, Pods};
use maille_tests::{client, wait};
use serde_json::Value;

use crate::install::SYSTEM;

const NAMESPACE: &str = "kinds";
const DOMAIN: &str = "kinds.svc.cluster.local";
const VALUES: &str = "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true,replicas=1";
/// The controllers'.
const METRICS_PORT: u16 = 4704;
/// All of them are made at once, on a machine that does other things, too.
const LIMIT: Duration = Duration::from_secs(180);

/// What takes a pod's traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sidecar {
    /// An init container that goes on running.
    Native,
    /// A container beside the application's.
    Classic,
    Nothing,
}

/// What a pod is there for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Work {
    Serves,
    /// Only calls others.
    Calls,
    Ends,
}

use Sidecar::{Classic, Native, Nothing};
use Work::{Calls, Ends, Serves};

/// What is to become of `workloads.yaml` and `classic.yaml`: the label `app` of the pods, how many there are, and how they are.
const WORKLOADS: [(&str, usize, Sidecar, Work); 13] = [
    ("desk", 1, Native, Calls),
    ("deployment", 2, Native, Serves),
    ("stateful-set", 2, Native, Serves),
    ("daemon-set", 1, Native, Serves),
    ("job", 1, Native, Ends),
    ("cron-job", 1, Native, Ends),
    ("replica-set", 1, Native, Serves),
    ("pod", 1, Native, Serves),
    ("asked-classic", 1, Classic, Serves),
    ("classic", 1, Classic, Serves),
    ("classic-job", 1, Classic, Ends),
    ("host-network", 1, Nothing, Serves),
    ("outsider", 1, Nothing, Serves),
];

fn sidecar(pod: &Value) -> Sidecar {
    let has = |list: &str| {
        let mut all = pod["spec"][list].as_array().into_iter().flatten();
        all.any(|one| one["name"] == "maille-proxy")
    };
    match (has("initContainers"), has("containers")) {
        (true, _) => Native,
        (_, true) => Classic,
        _ => Nothing,
    }
}

/// Each has the sidecar that it should have, and is ready or has done its work.
fn check(pods: &Pods) -> anyhow::Result<()> {
    for (app, count, expected, work) in WORKLOADS {
        let all: Vec<_> = pods.of(app).map(|one| &one.object).collect();
        ensure!(all.len() == count, "{app} has {} pods", all.len());
        for pod in all {
            let (sidecar, status) = (sidecar(pod), &pod["status"]);
            ensure!(sidecar == expected, "{app} has {sidecar:?}: {pod}");
            let mut conditions = status["conditions"].as_array().into_iter().flatten();
            let is_ready = conditions.any(|one| one["type"] == "Ready" && one["status"] == "True");
            let is_well = match work {
                Serves | Calls => is_ready,
                Ends => status["phase"] == "Succeeded",
            };
            ensure!(is_well, "{app}: {status}");
        }
    }
    Ok(())
}

async fn install(cluster: &Kubernetes) -> anyhow::Result<()> {
    let namespace = format!(
        "{{apiVersion: v1, kind: Namespace, metadata: {{name: {NAMESPACE}, labels: {{maille.dev/inject: enabled}}}}}}"
    );
    cluster.apply(&namespace).await?;
    cluster.load_product().await?;
    cluster
        .apply(&cluster.maille(&["install", VALUES]).await?)
        .await?;
    cluster.maille(&["check"]).await.map(drop)
}

fn manifests(name: &str) -> String {
    let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kubernetes");
    format!("{directory}/{name}.yaml")
}

async fn make(cluster: &Kubernetes) -> anyhow::Result<()> {
    let create = ["-n", NAMESPACE, "create", "-f", &manifests("workloads")];
    cluster.kubectl(&create).await?;
    // Its time was long ago, so it is made up for at once.
    let past = r#"--patch={"status": {"lastScheduleTime": "2020-06-01T00:00:00Z"}}"#;
    let mut patch = vec!["-n", NAMESPACE, "patch", "cronjob", "cron-job"];
    patch.extend(["--subresource=status", "--type=merge", past]);
    cluster.kubectl(&patch).await?;
    make_classic(cluster).await
}

/// As on a cluster that has no native sidecars.
async fn make_classic(cluster: &Kubernetes) -> anyhow::Result<()> {
    let key = r"jsonpath={.data.controller\.yaml}";
    let read = ["-n", SYSTEM, "get", "configmap", "maille-config", "-o", key];
    let config = cluster.kubectl(&read).await?;
    let without = config.replace("nativeSidecars: true", "nativeSidecars: false");
    ensure!(config != without, "{config}");
    let file = cluster.directory().join("controller.yaml");
    std::fs::write(&file, without)?;
    let injected = cluster.directory().join("classic.yaml");
    let script = r#""$0" inject --config "$1" < "$2" > "$3""#;
    let controller = Binaries::get().controller();
    let arguments = [
        "-c",
        script,
        &controller.to_string_lossy(),
        &file.to_string_lossy(),
        &manifests("classic"),
        &injected.to_string_lossy(),
    ];
    let done = cluster.on_node(Path::new("/bin/sh"), &arguments).await?;
    let is_told = done.err.contains("will not terminate by itself");
    ensure!(done.code == Some(0) && is_told, "{}", done.err);
    let create = ["-n", NAMESPACE, "create", "-f", &injected.to_string_lossy()];
    cluster.kubectl(&create).await.map(drop)
}

/// What a container of a workload is answered.
async fn call(cluster: &Kubernetes, caller: &str, url: &str) -> anyhow::Result<String> {
    let mut all = vec!["-n", NAMESPACE, "exec", caller, "-c", "idle", "--"];
    all.extend(["timeout", "10", "wget", "-qO-", url]);
    cluster.kubectl(&all).await
}

fn url(address: &str, port: u64) -> String {
    match address.contains(':') {
        true => format!("http://[{address}]:{port}/"),
        false => format!("http://{address}:{port}/"),
    }
}

/// Where a pod serves: each of its addresses.
fn places(pod: &Value) -> anyhow::Result<Vec<String>> {
    let mut containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let served = containers.find(|one| one["name"] == "app");
    let port = served.and_then(|one| one["ports"][0]["containerPort"].as_u64());
    let port = port.context("it has a port")?;
    let addresses = pod["status"]["podIPs"].as_array().into_iter().flatten();
    let addresses = addresses.filter_map(|one| one["ip"].as_str());
    Ok(addresses.map(|address| url(address, port)).collect())
}

/// Whoever has a sidecar sees who calls; whoever has none is called as ever.
async fn serve(cluster: &Kubernetes, pods: &Pods) -> anyhow::Result<()> {
    let addresses = "jsonpath={.spec.clusterIPs[*]}";
    let read = [
        "-n",
        NAMESPACE,
        "get",
        "service",
        "deployment",
        "-o",
        addresses,
    ];
    let addresses = cluster.kubectl(&read).await?;
    let mut calls: Vec<_> = addresses.split(' ').map(|ip| (url(ip, 80), true)).collect();
    ensure!(calls.len() == 2, "the service has {addresses}");
    for name in ["deployment", "stateful-set-1.stateful-set"] {
        let port = if name == "deployment" { 80 } else { 8080 };
        calls.push((url(&format!("{name}.{DOMAIN}"), port), true));
    }
    for (app, _, sidecar, work) in WORKLOADS {
        for Pod { object, .. } in pods.of(app).filter(|_| work == Serves) {
            let places = places(object).with_context(|| app.to_owned())?;
            let families = if app == "host-network" { 1 } else { 2 };
            ensure!(places.len() == families, "{app} is at {places:?}");
            calls.extend(places.into_iter().map(|url| (url, sidecar != Nothing)));
        }
    }
    for (url, is_meshed) in calls {
        wait::patiently(&format!("{url} answers"), LIMIT, async || {
            let said = call(cluster, "deployment/desk", &url).await?;
            let is_known = said.contains("/ns/kinds/sa/desk");
            ensure!(is_known == is_meshed, "it says {said:?}");
            Ok::<_, anyhow::Error>(())
        })
        .await?;
    }
    Ok(())
}

/// Whoever is not in the mesh is refused, but where the settings let it in.
async fn refuse(cluster: &Kubernetes) -> anyhow::Result<()> {
    let said = call(
        cluster,
        "outsider",
        &url(&format!("deployment.{DOMAIN}"), 80),
    )
    .await;
    ensure!(said.is_err(), "plain text is answered: {said:?}");
    let at_node = format!("{NODE_ADDRESS}:8088").parse()?;
    let answer = client::get(at_node, "/").await?;
    ensure!(answer.status == 200, "at the node's port: {answer:?}");
    Ok(())
}

/// Whoever owns pods is told what became of them, and so are those who watch the controllers.
async fn tell(cluster: &Kubernetes) -> anyhow::Result<()> {
    for (reason, owner) in [
        ("Injected", "stateful-set"),
        ("InjectionSkipped", "host-network"),
    ] {
        let reason = format!("--field-selector=reason={reason}");
        let owners = "jsonpath={.items[*].involvedObject.name}";
        let asked = ["-n", NAMESPACE, "get", "events", &reason, "-o", owners];
        wait::patiently(&format!("{owner} is told"), LIMIT, async || {
            let told = cluster.kubectl(&asked).await?;
            ensure!(told.contains(owner), "{reason}: {told}");
            Ok::<_, anyhow::Error>(())
        })
        .await?;
    }
    let address = "jsonpath={.status.podIP}";
    let controller = "maille-controller-0";
    let asked = ["-n", SYSTEM, "get", "pod", controller, "-o", address];
    let metrics = SocketAddr::new(cluster.kubectl(&asked).await?.parse()?, METRICS_PORT);
    let metrics = client::get(metrics, "/metrics").await?.body;
    let skipped = "injections_total{outcome=\"skipped\"";
    ensure!(metrics.contains(skipped), "it is not counted");
    Ok(())
}

#[test]
fn workloads_of_every_kind_work_in_a_strict_mesh_and_end_by_themselves() -> anyhow::Result<()> {
    Kubernetes::beside(async |cluster| {
        install(cluster).await?;
        let mut pods = cluster.pods(NAMESPACE).await?;
        make(cluster).await?;
        let begun = pods.until("every workload works", LIMIT, check).await;
        if begun.is_err() {
            let all = ["-n", NAMESPACE, "describe", "pods,replicasets,jobs"];
            eprintln!("{}", cluster.kubectl(&all).await.unwrap_or_default());
        }
        begun?;
        tell(cluster).await?;
        serve(cluster, &pods).await?;
        refuse(cluster).await?;
        let delete = ["delete", "namespace", NAMESPACE, "--wait=false"];
        cluster.kubectl(&delete).await?;
        pods.end(LIMIT).await
    })
}
