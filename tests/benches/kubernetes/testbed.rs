//! A namespace with a caller, two servers, and a service of those that are marked as live.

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
use maille_tests::kubernetes::{Kubernetes, find_process, server_pod};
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
/// Kubernetes' own controllers need milliseconds.
const LISTED_TIMEOUT: Duration = Duration::from_secs(10);
/// By then nobody calls a server any more that was taken away. If somebody did, it would seem to answer at once when it comes back.
const REMOVAL_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Testbed {
    namespace: &'static str,
    pods: Api<Pod>,
    slices: Api<EndpointSlice>,
    pub(crate) caller: PodClient,
    /// Of the caller and both servers; none where there are none.
    sidecars: Vec<Pid>,
    /// The server that is live, and the one that is not.
    servers: [String; 2],
}

/// How soon a new endpoint has answered.
pub(crate) struct EndpointSwap {
    /// Since Kubernetes has listed it as ready; none where the answer came before.
    pub(crate) since_listed: Duration,
    /// Since the change itself.
    pub(crate) since_changed: Duration,
    /// The answer itself.
    pub(crate) first: FirstResponse,
    /// How many calls others have answered since Kubernetes has listed it: the news was not there yet, or the balancer chose them.
    pub(crate) missed_calls: usize,
    /// How long somebody on this machine had to wait meanwhile for a processor, and for a disk; none where nobody counts that.
    pub(crate) stalled: Option<[Duration; 2]>,
    /// CPU time that programs have used meanwhile, by name.
    pub(crate) cpu_used: BTreeMap<String, Duration>,
}

impl Testbed {
    pub(crate) async fn open(
        cluster: &Kubernetes,
        namespace: &'static str,
    ) -> anyhow::Result<Testbed> {
        let client = cluster.client().await?;
        let pods: Api<Pod> = Api::namespaced(client.clone(), namespace);
        // Processes are found by their pods' names alone.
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
                .map(|name| find_process(name, "maille-proxy"))
                .collect::<anyhow::Result<_>>()?,
        };
        let [caller, one, two] = names;
        let pid = find_process(&caller, "maille")?;
        let caller = wait::until("the service answers", READY_TIMEOUT, async || {
            let mut caller = PodClient::open(pid, service).await?;
            let reply = caller.call().await?;
            // What a sidecar does not know yet it passes on as it is, for as long as the connection lasts.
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

    /// The pod that nobody calls.
    pub(crate) fn idle_pod(&self) -> String {
        self.servers[1].clone()
    }

    /// Has the other server take the place of the one that is live.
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

    /// The troubles of the caller's sidecar so far.
    pub(crate) async fn retry_counts(&self) -> anyhow::Result<RetryCounts> {
        retry_counts(&self.pods, &format!("{}-caller", self.namespace)).await
    }

    /// Makes the other server live, too; answers its name.
    pub(crate) async fn add_endpoint(&self) -> anyhow::Result<String> {
        set_live(&self.pods, &self.servers[1], true).await?;
        Ok(self.servers[1].clone())
    }

    /// Takes the server away that was live before the other had joined.
    pub(crate) async fn remove_old_endpoint(&mut self) -> anyhow::Result<()> {
        set_live(&self.pods, &self.servers[0], false).await?;
        self.servers.swap(0, 1);
        sleep(REMOVAL_DELAY).await;
        Ok(())
    }

    /// What all of its sidecars have used so far.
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

/// When Kubernetes itself says that a pod is an endpoint, and ready.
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
        bail!("the API server tells no more")
    };
    let listed = timeout(LISTED_TIMEOUT, listed).await;
    listed.with_context(|| format!("Kubernetes does not list {pod} within {LISTED_TIMEOUT:?}"))?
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
