//! Collects pods, proxy state and the logs of Maille's containers, but not those of applications.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use cli_core::failure::{FailureContext, Outcome};
use cli_core::kubernetes::objects::{ContainerStatus, ObjectExt, ObjectMeta, Pod};
use cli_core::kubernetes::pod;
use futures_util::future::join_all;
use futures_util::{AsyncReadExt, StreamExt, stream};
use serde_json::Value;
use xds_api::ports;

use super::admin_port::{AdminPort, CONTROLLER_PAGES, ENVOY_PAGES, PROXY_PAGES};
use super::collector::Content;
use super::log;
use super::objects::{CONCURRENCY, ClusterSource};

/// Maille's containers in meshed pods and gateways.
const SIDECARS: [&str; 4] = ["maille-init", "maille-gate", "maille-proxy", "maille-envoy"];
/// The containers of the charts. Another product may have injected more.
const COMPONENTS: [&str; 6] = [
    "controller",
    "secrets",
    "backup",
    "daemon",
    "install",
    "watch",
];
/// Enough for the daemons on the nodes of the meshed pods that are collected by default.
const MAX_SYSTEM_PODS: usize = 50;
/// More pods of one workload, or unready pods of one node, rarely show anything new.
const SIMILAR_PODS: usize = 3;
/// A silent node must not hold up the pods of other nodes.
const POD_TIMEOUT: Duration = Duration::from_secs(20);

/// The facts about a pod that decide whether and how it is collected.
struct PodSummary {
    /// The object with only its namespace and name.
    reference: Pod,
    node: String,
    /// The UID of the pod's owner, or else its own.
    owner: String,
    is_ready: bool,
    is_enrolled: bool,
    is_completed: bool,
    /// Maille's containers, each with its number of restarts.
    containers: Vec<(String, i32)>,
}

impl PodSummary {
    fn new(pod: &Pod, names: &[&str]) -> PodSummary {
        let statuses = pod::container_statuses(pod).filter(|it| names.contains(&it.name.as_str()));
        let container = |it: &ContainerStatus| (it.name.clone(), it.restart_count);
        let metadata = &pod.metadata;
        let owners = metadata.owner_references.iter().flatten();
        let mut uids = owners.map(|owner| &owner.uid).chain(&metadata.uid);
        PodSummary {
            reference: Pod {
                metadata: ObjectMeta {
                    namespace: metadata.namespace.clone(),
                    name: metadata.name.clone(),
                    ..ObjectMeta::default()
                },
                ..Pod::default()
            },
            node: pod::node_name(pod).unwrap_or_default().to_owned(),
            owner: uids.next().cloned().unwrap_or_default(),
            is_ready: pod::is_ready(pod),
            is_enrolled: pod::enrolment(pod).is_some(),
            is_completed: pod::is_completed(pod),
            containers: statuses.map(container).collect(),
        }
    }

    fn has(&self, container: &str) -> bool {
        self.containers.iter().any(|(name, _)| name == container)
    }

    /// Sorts unready pods first, then restarted ones, and completed ones last.
    fn rank(&self) -> (bool, bool, Reverse<i32>) {
        let restarts = self.containers.iter().map(|(_, restarts)| restarts).sum();
        (self.is_completed, self.is_ready, Reverse(restarts))
    }
}

pub(super) async fn collect(source: &ClusterSource<'_>, max_pods: usize) {
    let named = |names: &str| format!("pods?labelSelector=app.kubernetes.io%2Fname+in+({names})&");
    let controllers = async {
        let path = format!(
            "namespaces/{}/{}",
            source.control_plane,
            named("maille-controller,maille-backup")
        );
        let pods = list(source, "control-plane/pods", &path, &COMPONENTS).await;
        if pods.is_empty() {
            source
                .collector
                .omit("control-plane", "found no pod that has started");
        }
        collect_first(source, "control-plane", &pods, MAX_SYSTEM_PODS).await;
    };
    let data_plane = async {
        let scope = source
            .namespace
            .map(|it| format!("namespaces/{it}/"))
            .unwrap_or_default();
        let pods = list(source, "pods/pods", &format!("{scope}pods?"), &SIDECARS).await;
        let daemons = async {
            let nodes: BTreeSet<_> = pods.iter().take(max_pods).map(|pod| &pod.node).collect();
            let mut daemons = list(
                source,
                "daemons/pods",
                &named("maille-node,maille-cni"),
                &COMPONENTS,
            )
            .await;
            daemons.sort_by_key(|it| it.is_ready && !nodes.contains(&it.node));
            collect_first(source, "daemons", &daemons, MAX_SYSTEM_PODS).await;
        };
        tokio::join!(collect_first(source, "proxies", &pods, max_pods), daemons);
    };
    tokio::join!(controllers, data_plane);
}

/// Adds a list of pods, and returns those in which Maille runs, by rank.
async fn list(
    source: &ClusterSource<'_>,
    item: &str,
    path: &str,
    containers: &[&str],
) -> Vec<PodSummary> {
    let mut pods = Vec::new();
    let visit = |object: &mut Value| match serde_json::from_value(object.clone()) {
        Ok(pod) => pods.push(PodSummary::new(&pod, containers)),
        Err(_) => source
            .collector
            .omit(item, "cannot parse a pod, so its logs are missing"),
    };
    source.list(item, &format!("/api/v1/{path}"), visit).await;
    pods.retain(|pod| pod.is_enrolled || !pod.containers.is_empty());
    prioritize(pods)
}

/// Sorts by rank, but keeps one crashing workload or dead node from using up the limits.
fn prioritize(mut pods: Vec<PodSummary>) -> Vec<PodSummary> {
    pods.sort_by_key(PodSummary::rank);
    let mut counts = BTreeMap::<String, usize>::new();
    let mut is_early = |group: &str| {
        let count = counts.entry(group.to_owned()).or_default();
        *count += 1;
        *count <= SIMILAR_PODS
    };
    let (mut first, rest): (Vec<_>, Vec<_>) = pods.into_iter().partition(|pod| {
        !pod.is_completed && (pod.is_ready || is_early(&pod.node)) && is_early(&pod.owner)
    });
    first.extend(rest);
    first
}

async fn collect_first(
    source: &ClusterSource<'_>,
    folder: &str,
    pods: &[PodSummary],
    limit: usize,
) {
    if pods.len() > limit {
        let reason = format!(
            "only {limit} of {} pods were collected; see -n and --max-pods",
            pods.len()
        );
        source.collector.omit(folder, &reason);
    }
    let collect = async |pod: &PodSummary| {
        let folder = format!("{folder}/{}", pod.reference.qualified_name());
        let work = async { tokio::join!(logs(source, &folder, pod), state(source, &folder, pod)) };
        if tokio::time::timeout(POD_TIMEOUT, work).await.is_err() {
            source
                .collector
                .omit(&folder, "timed out; check the pod's node");
        }
    };
    stream::iter(pods)
        .take(limit)
        .for_each_concurrent(CONCURRENCY, &collect)
        .await;
}

async fn state(source: &ClusterSource<'_>, folder: &str, pod: &PodSummary) {
    let namespace = pod.reference.namespace();
    let name = pod.reference.name();
    for (is_present, port, pages) in [
        (
            pod.is_enrolled || pod.has("maille-proxy"),
            ports::PROXY_ADMIN,
            PROXY_PAGES,
        ),
        // The agent reads the socket of an Envoy, whose own port opens only once it is configured.
        (pod.has("maille-envoy"), ports::PROXY_ADMIN, ENVOY_PAGES),
        (
            pod.has("controller"),
            ports::CONTROLLER_HEALTH,
            CONTROLLER_PAGES,
        ),
    ] {
        if is_present && !pod.is_completed {
            let port = AdminPort::Pod(source.client.port(namespace, name, port));
            port.collect(source.collector, folder, pages).await;
        }
    }
}

async fn logs(source: &ClusterSource<'_>, folder: &str, pod: &PodSummary) {
    let collect = async |(name, restarts): &(String, i32)| {
        let current = read_log(source, pod, name, false);
        source
            .collector
            .collect(&format!("{folder}/{name}.log"), current)
            .await;
        if *restarts > 0 {
            let previous = read_log(source, pod, name, true);
            source
                .collector
                .collect(&format!("{folder}/{name}.previous.log"), previous)
                .await;
        }
    };
    join_all(pod.containers.iter().map(collect)).await;
}

async fn read_log(
    source: &ClusterSource<'_>,
    pod: &PodSummary,
    container: &str,
    previous: bool,
) -> Outcome<Content> {
    let options = format!("tailLines={}&previous={previous}", log::MAX_LINES);
    let stream = pin!(
        source
            .client
            .log(&pod.reference, container, &options)
            .await?
    );
    let mut bytes = Vec::new();
    let read = stream
        .take(log::MAX_READ_BYTES)
        .read_to_end(&mut bytes)
        .await;
    read.context("cannot read the log")?;
    Ok(Content::Log(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_node_and_a_crashing_workload_leave_room_for_a_healthy_pod() {
        let pod = |owner: &str, node: &str, is_ready| PodSummary {
            owner: owner.to_owned(),
            node: node.to_owned(),
            is_ready,
            ..PodSummary::new(&Pod::default(), &[])
        };
        let mut pods = vec![pod("healthy", "node-0", true)];
        for number in 0..10 {
            pods.push(pod("crashing", &format!("node-{number}"), false));
            pods.push(pod(&format!("app-{number}"), "dead", false));
        }
        assert_eq!(prioritize(pods)[2 * SIMILAR_PODS].owner, "healthy");
    }
}
