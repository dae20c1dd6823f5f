//! A namespace with a client, two servers, and a service that selects the servers labelled live.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures_util::{Stream, StreamExt};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::Api;
use kube::api::{Patch, PatchParams, WatchEvent, WatchParams};
use maille_tests::kubernetes::{Kubernetes, find_process, find_proxy, server_pod};
use maille_tests::proc_stats;
use maille_tests::wait;
use rustix::process::Pid;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::caller::{FirstResponse, PodClient};
use crate::metrics::{RetryCounts, retry_counts};
use crate::ready::until_ready;
use crate::{PLAIN, READY_TIMEOUT};

const SERVICE: &str = "live";
/// Kubernetes' endpoint controller normally needs milliseconds.
const LISTED_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for a removed server to stop getting calls. Otherwise it would seem to respond instantly
/// when it is added again.
const REMOVAL_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Testbed {
    namespace: &'static str,
    pods: Api<Pod>,
    slices: Api<EndpointSlice>,
    pub(crate) caller: PodClient,
    /// The sidecars of the client and both servers, if any.
    sidecars: Vec<Pid>,
    /// The live server and the idle one.
    servers: [String; 2],
}

/// The measurements of one endpoint change.
pub(crate) struct EndpointSwap {
    /// Time from being listed as ready to the first response. Zero if the response came first.
    pub(crate) since_listed: Duration,
    /// Time from the label change to the first response.
    pub(crate) since_changed: Duration,
    pub(crate) first: FirstResponse,
    /// Calls that other servers handled after the listing: the update had not arrived, or the load
    /// balancer chose them.
    pub(crate) missed_calls: usize,
    /// CPU and disk stall time on this machine during the change, if the kernel reports it.
    pub(crate) stalled: Option<[Duration; 2]>,
    /// CPU time used during the change, by program name.
    pub(crate) cpu_used: BTreeMap<String, Duration>,
}

impl Testbed {
    pub(crate) async fn open(
        cluster: &Kubernetes,
        namespace: &'static str,
    ) -> anyhow::Result<Testbed> {
        let client = cluster.client().await?;
        let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
        // Names include the namespace, because processes are found by pod name alone.
        let names = ["caller", "one", "two"].map(|name| format!("{namespace}-{name}"));
        let mut objects = names.each_ref().map(|name| server_pod(name)).to_vec();
        objects[1]["metadata"]["labels"][SERVICE] = json!("yes");
        let port = json!({"name": "http", "port": 80, "targetPort": 8080});
        objects.push(json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": SERVICE},
            "spec": {"selector": {SERVICE: "yes"}, "ports": [port]},
        }));
        cluster.apply_in(namespace, objects).await?;
        for name in &names {
            until_ready(&pods, name).await?;
        }
        let address = "jsonpath={.spec.clusterIP}";
        let args = ["-n", namespace, "get", "service", SERVICE, "-o", address];
        let service = SocketAddr::new(cluster.kubectl(&args).await?.parse()?, 80);
        let sidecars = match namespace {
            PLAIN => Vec::new(),
            _ => names
                .iter()
                .map(|name| find_proxy(cluster, namespace, name))
                .collect::<anyhow::Result<_>>()?,
        };
        let [caller, one, two] = names;
        let pid = find_process(&caller, "maille")?;
        let caller = wait::until("the service responds", READY_TIMEOUT, async || {
            let mut caller = PodClient::open(pid, service).await?;
            let reply = caller.call().await?;
            // A sidecar passes a connection to an unknown destination through, for its whole
            // lifetime.
            let is_meshed = !reply.xfcc.is_empty();
            ensure!(is_meshed == (namespace != PLAIN), "{reply:?}");
            anyhow::Ok(caller)
        })
        .await?;
        Ok(Testbed {
            namespace,
            pods,
            slices: Api::namespaced(client, namespace),
            caller,
            sidecars,
            servers: [one, two],
        })
    }

    /// Returns the name of the pod that gets no calls.
    pub(crate) fn idle_pod(&self) -> String {
        self.servers[1].clone()
    }

    /// Replaces the live server with the idle one, and measures the change.
    pub(crate) async fn swap_endpoint(&mut self) -> anyhow::Result<EndpointSwap> {
        let [_, other] = self.servers.clone();
        let before = proc_stats::cpu_by_program()?;
        let selector = format!("kubernetes.io/service-name={SERVICE}");
        let selector = WatchParams::default().labels(&selector);
        let events = self.slices.watch(&selector, "0").await?;
        let stalled = proc_stats::stalled();
        let changed = async {
            set_live(&self.pods, &other, true).await?;
            Ok(Instant::now())
        };
        let (changed, listed, first) = tokio::try_join!(
            changed,
            await_listed(events, &other),
            self.caller.call_until(&other)
        )
        .with_context(|| format!("a change in the namespace {}", self.namespace))?;
        let since = |before: [Duration; 2]| {
            let [cpu, disk] = proc_stats::stalled()?;
            Some([cpu - before[0], disk - before[1]])
        };
        let stalled = stalled.and_then(since);
        let mut cpu_used = proc_stats::cpu_by_program()?;
        for (program, cpu_used) in &mut cpu_used {
            let before = before.get(program).copied().unwrap_or_default();
            *cpu_used = cpu_used.saturating_sub(before);
        }
        self.remove_old_endpoint().await?;
        Ok(EndpointSwap {
            since_listed: first.at.saturating_duration_since(listed),
            since_changed: first.at.saturating_duration_since(changed),
            missed_calls: first.others.iter().filter(|at| **at > listed).count(),
            first,
            stalled,
            cpu_used,
        })
    }

    /// Reads the retry counters of the client's sidecar.
    pub(crate) async fn retry_counts(&self) -> anyhow::Result<RetryCounts> {
        retry_counts(&self.pods, &format!("{}-caller", self.namespace)).await
    }

    /// Makes the idle server live too, and returns its name.
    pub(crate) async fn add_endpoint(&self) -> anyhow::Result<String> {
        set_live(&self.pods, &self.servers[1], true).await?;
        Ok(self.servers[1].clone())
    }

    /// Removes the server that was live before the other was added.
    pub(crate) async fn remove_old_endpoint(&mut self) -> anyhow::Result<()> {
        set_live(&self.pods, &self.servers[0], false).await?;
        self.servers.swap(0, 1);
        sleep(REMOVAL_DELAY).await;
        Ok(())
    }

    /// Returns the total CPU time of the sidecars.
    pub(crate) fn cpu(&self) -> anyhow::Result<Duration> {
        let cpu_used = self.sidecars.iter();
        cpu_used
            .map(|pid| proc_stats::cpu(pid.as_raw_pid().unsigned_abs()))
            .sum()
    }
}

async fn set_live(pods: &Api<Pod>, name: &str, is_live: bool) -> anyhow::Result<()> {
    let label = if is_live { json!("yes") } else { Value::Null };
    let patch = json!({"metadata": {"labels": {SERVICE: label}}});
    pods.patch(name, &PatchParams::default(), &Patch::Merge(patch))
        .await?;
    Ok(())
}

/// Returns the time at which an EndpointSlice lists the pod as ready.
async fn await_listed(
    events: impl Stream<Item = kube::Result<WatchEvent<EndpointSlice>>>,
    pod: &str,
) -> anyhow::Result<Instant> {
    let listed = async {
        let mut events = pin!(events);
        while let Some(event) = events.next().await {
            if let WatchEvent::Added(slice) | WatchEvent::Modified(slice) = event?
                && is_ready_endpoint(&slice, pod)
            {
                return Ok(Instant::now());
            }
        }
        bail!("the API server closed the watch")
    };
    let listed = timeout(LISTED_TIMEOUT, listed).await;
    listed.with_context(|| format!("Kubernetes did not list {pod} within {LISTED_TIMEOUT:?}"))?
}

fn is_ready_endpoint(slice: &EndpointSlice, pod: &str) -> bool {
    slice.endpoints.iter().any(|endpoint| {
        let name = endpoint
            .target_ref
            .as_ref()
            .and_then(|one| one.name.as_deref());
        let conditions = endpoint.conditions.as_ref();
        name == Some(pod) && conditions.and_then(|one| one.ready) == Some(true)
    })
}
