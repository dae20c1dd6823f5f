//! The CPU time of a controller with many Envoys, for changes that few or all of them depend on.
//! The Envoys are simulated: each subscribes to everything, and ACKs every response.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use maille_tests::cluster::{self, Cluster};
use maille_tests::xds_stream::{self, XdsStream};
use maille_tests::{identity, proc_stats, wait};
use tokio::task::JoinSet;
use xds_api::node::ENVOY_AGENT;
use xds_api::type_url::TypeUrl;

use crate::fixture::backend;

/// A controller is idle once it uses less than `IDLE_CPU` in this time.
const IDLE_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_CPU: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(120);

/// The name of a kind of change, the builder of its manifests, and whether all Envoys receive it.
type Change = (&'static str, fn(usize) -> String, bool);

const CHANGES: [Change; 4] = [
    ("a policy of one workload", policy, false),
    ("a Workload without a Service", job, false),
    ("an endpoint", backend, true),
    (
        "a new Service",
        |number| service(&format!("new-{number}")),
        true,
    ),
];

/// Prints the median cost of each kind of change.
pub(crate) async fn run(
    controller: &Path,
    envoys: usize,
    services: usize,
    changes: usize,
) -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(1, |_| ()).await?;
    cluster.start_binary(0, controller)?;
    cluster.ready().await?;
    let objects = (1..services).map(|number| service(&format!("app-{number}")));
    let objects = objects.chain([service("app"), workload("envoy-0", 0)]);
    cluster
        .apply(&Vec::from_iter(objects).join("\n---\n"))
        .await?;
    let responses = Arc::new(AtomicUsize::new(0));
    let mut streams = JoinSet::new();
    for (namespace, count) in [("small", 1), ("bench", envoys - 1)] {
        let tls = identity::obtain(&cluster, namespace, "client")
            .await?
            .tls(b"h2")?;
        for number in 0..count {
            let stream =
                XdsStream::open(tls.clone(), cluster.controllers[0].address("xds")).await?;
            let node = format!("{namespace}/envoy-{number}");
            streams.spawn(simulate(stream, node, responses.clone()));
        }
    }
    wait_for_responses(&responses, envoys * TypeUrl::ALL.len()).await?;
    let (pid, mut admin) = (cluster.controllers[0].pid()?, cluster.any_admin().await?);
    println!(
        "{}, with {envoys} simulated Envoys and {services} Services",
        controller.display()
    );
    println!("{:>28} | CPU ms / change | responses / change", "change");
    for (name, manifest, is_for_all) in CHANGES {
        let (mut before, mut costs) = (cpu_when_idle(pid).await?, Vec::new());
        responses.store(0, Ordering::Relaxed);
        for number in 1..=changes {
            let expected = responses.load(Ordering::Relaxed) + if is_for_all { envoys } else { 0 };
            cluster::apply(&mut admin, &manifest(number)).await?;
            wait_for_responses(&responses, expected).await?;
            let after = cpu_when_idle(pid).await?;
            costs.push(after.saturating_sub(before));
            before = after;
        }
        if let Some(result) = streams.try_join_next() {
            bail!("the stream of a simulated Envoy has closed: {result:?}");
        }
        costs.sort();
        let cpu_ms = costs[changes / 2].as_secs_f64() * 1e3;
        let sent = responses.load(Ordering::Relaxed) / changes;
        println!("{name:>28} | {cpu_ms:>15.1} | {sent:>18}");
    }
    println!();
    Ok(())
}

/// Runs an Envoy's stream until it fails.
async fn simulate(
    mut stream: XdsStream,
    id: String,
    responses: Arc<AtomicUsize>,
) -> anyhow::Result<()> {
    let mut node = xds_stream::node(&id, "client");
    ENVOY_AGENT.clone_into(&mut node.user_agent_name);
    for kind in TypeUrl::ALL {
        let mut request = xds_stream::subscribe(kind, &["*"]);
        request.node = Some(node.clone());
        stream.send(&request)?;
    }
    loop {
        let response = stream.response().await?;
        stream.send(&xds_stream::ack(&response))?;
        responses.fetch_add(1, Ordering::Relaxed);
    }
}

async fn wait_for_responses(responses: &AtomicUsize, expected: usize) -> anyhow::Result<()> {
    wait::until("all Envoys are updated", TIMEOUT, async || {
        let count = responses.load(Ordering::Relaxed);
        ensure!(count >= expected, "{count} of {expected} responses");
        Ok(())
    })
    .await
}

/// Waits until a process is idle, and returns its CPU time. No response shows a needless wake-up.
async fn cpu_when_idle(pid: u32) -> anyhow::Result<Duration> {
    let started = Instant::now();
    loop {
        let before = proc_stats::cpu(pid)?;
        tokio::time::sleep(IDLE_INTERVAL).await;
        let after = proc_stats::cpu(pid)?;
        if after < before + IDLE_CPU {
            return Ok(after);
        }
        ensure!(started.elapsed() < TIMEOUT, "the controller stays busy");
    }
}

fn service(app: &str) -> String {
    format!(
        "
apiVersion: v1
kind: Service
metadata: {{namespace: bench, name: {app}}}
spec: {{selector: {{app: {app}}}, ports: [{{port: 80, appProtocol: http}}]}}"
    )
}

fn policy(port: usize) -> String {
    format!(
        "
apiVersion: maille.dev/v1alpha1
kind: AuthorizationPolicy
metadata: {{namespace: small, name: closed}}
spec: {{action: Deny, rules: [{{to: [{{ports: [{port}]}}]}}]}}"
    )
}

fn job(run: usize) -> String {
    workload("job", run)
}

fn workload(name: &str, run: usize) -> String {
    format!(
        "
apiVersion: maille.dev/v1alpha1
kind: Workload
metadata: {{namespace: small, name: {name}, labels: {{run: run-{run}}}}}
spec: {{serviceAccount: client}}"
    )
}
