//! What the node daemons' sessions read from the API server, and write to it.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyPort};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::{Patch, PatchParams};
use kube::core::{Selector, SelectorExt};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::runtime::watcher;
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::debug;
use xds_api::enrolment::DAEMON_NAME;
use xds_api::ports;

use super::client::cache::{CachedObjects, WatchCache, reflect};
use controller_core::identity::ServiceAccount;
use controller_core::util::supervise::Stage;
use controller_core::util::telemetry::error_chain;

/// A session sends nothing while it waits for a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const REPORTER: &str = "maille.dev/node-daemon";

/// A pod, of which the sessions read the metadata.
pub type PodObject = Pod;
/// The pods of one node that have not terminated, by UID.
pub type NodePods = CachedObjects<Pod>;

/// Cheap to clone.
#[derive(Clone)]
pub struct NodeApi {
    client: Client,
    policies: WatchCache<NetworkPolicy>,
}

impl std::fmt::Debug for NodeApi {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("NodeApi").finish_non_exhaustive()
    }
}

impl NodeApi {
    pub fn start(stage: &Stage, client: Client) -> Self {
        let key = |it: &NetworkPolicy| Some(format!("{}/{}", it.namespace()?, it.name_any()));
        Self {
            policies: WatchCache::start(stage, client.clone(), watcher::Config::default(), key),
            client,
        }
    }

    /// Returns the node of a pod, or `None` if it does not exist.
    pub async fn node_of(&self, account: &ServiceAccount) -> Result<Option<String>, String> {
        let pods: Api<Pod> = Api::namespaced(self.client.clone(), &account.namespace);
        let pod = request(pods.get_opt(&account.pod)).await?;
        let pod = pod.filter(|pod| pod.metadata.uid.as_ref() == Some(&account.uid));
        Ok(pod.and_then(|pod| pod.spec?.node_name))
    }

    /// Publishes a node's pods, until the future is dropped.
    pub fn watch(
        &self,
        node: &str,
        sender: watch::Sender<NodePods>,
    ) -> impl Future<Output = ()> + use<> {
        let fields = format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed");
        let config = watcher::Config::default().fields(&fields);
        reflect(
            Api::all(self.client.clone()),
            config,
            ResourceExt::uid,
            sender,
        )
    }

    /// Returns whether the DaemonSet is being deleted.
    pub async fn is_uninstalled(&self, namespace: &str) -> Result<bool, String> {
        let sets: Api<DaemonSet> = Api::namespaced(self.client.clone(), namespace);
        let set = request(sets.get_opt(DAEMON_NAME)).await?;
        Ok(set.is_none_or(|set| set.metadata.deletion_timestamp.is_some()))
    }

    /// Merges labels and annotations into a pod. Returns false if it has changed since, or is gone.
    pub async fn patch(&self, pod: &Pod, mut metadata: Value) -> Result<bool, String> {
        metadata["resourceVersion"] = json!(pod.metadata.resource_version);
        let pods: Api<Pod> =
            Api::namespaced(self.client.clone(), &pod.namespace().unwrap_or_default());
        let patch = Patch::Merge(json!({"metadata": metadata}));
        let patching = async {
            match pods
                .patch_metadata(&pod.name_any(), &PatchParams::default(), &patch)
                .await
            {
                Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(false),
                result => result.map(|_| true),
            }
        };
        request(patching).await
    }

    /// Publishes why a pod is not enrolled.
    pub async fn warn(&self, pod: &Pod, reason: &str, note: String) {
        let event = Event {
            type_: EventType::Warning,
            reason: reason.to_owned(),
            note: Some(note),
            action: "Enrol".to_owned(),
            secondary: None,
        };
        // A recorder counts a later event as a repetition of the first, whatever its note.
        let recorder = Recorder::new(self.client.clone(), REPORTER.into());
        if let Err(error) = request(recorder.publish(&event, &pod.object_ref(&()))).await {
            debug!(error, "cannot publish an event");
        }
    }

    /// Returns a NetworkPolicy that lets clients reach a pod now, but not on the mesh port.
    pub fn blocking_policy(&self, pod: &Pod) -> Option<String> {
        let (policies, prefix) = (self.policies.snapshot(), format!("{}/", pod.namespace()?));
        let policies = policies
            .range(prefix.clone()..)
            .take_while(|(key, _)| key.starts_with(&prefix));
        blocking_policy(policies.map(|(_, policy)| policy), pod)
    }
}

async fn request<T>(call: impl Future<Output = kube::Result<T>>) -> Result<T, String> {
    let result = timeout(REQUEST_TIMEOUT, call).await;
    let result = result.map_err(|_| "the request to the API server timed out".to_owned())?;
    result.map_err(|error| error_chain(&error))
}

fn blocking_policy<'a>(
    policies: impl Iterator<Item = &'a Arc<NetworkPolicy>>,
    pod: &Pod,
) -> Option<String> {
    let mut blocking = None;
    for (policy, spec) in policies.filter_map(|it| Some((it, it.spec.as_ref()?))) {
        let selector = Selector::try_from(spec.pod_selector.clone().unwrap_or_default());
        if !selector.is_ok_and(|it| it.matches(pod.labels())) {
            continue;
        }
        for rule in spec.ingress.iter().flatten() {
            let ports = rule.ports.as_deref().unwrap_or_default();
            if ports.is_empty() || ports.iter().any(covers_mesh_port) {
                return None;
            }
            blocking.get_or_insert_with(|| policy.name_any());
        }
    }
    blocking
}

fn covers_mesh_port(allowed: &NetworkPolicyPort) -> bool {
    let covers = match &allowed.port {
        None => true,
        Some(IntOrString::Int(first)) => {
            (*first..=allowed.end_port.unwrap_or(*first)).contains(&ports::MESH.into())
        }
        Some(IntOrString::String(_)) => false,
    };
    covers && allowed.protocol.as_deref().is_none_or(|it| it == "TCP")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn only_a_policy_that_allows_other_ports_blocks_the_enrolment() {
        let pod: Pod =
            serde_json::from_value(json!({"metadata": {"labels": {"app": "api"}}})).unwrap();
        let blocks = |app: &str, ingress: Value| {
            let spec = json!({"podSelector": {"matchLabels": {"app": app}}, "ingress": ingress});
            let policy =
                serde_json::from_value(json!({"metadata": {"name": "only"}, "spec": spec}));
            blocking_policy([Arc::new(policy.unwrap())].iter(), &pod).is_some()
        };
        assert!(blocks(
            "api",
            json!([{"ports": [{"port": 80}, {"port": 4743, "protocol": "UDP"}]}])
        ));
        assert!(!blocks("web", json!([{"ports": [{"port": 80}]}])));
        assert!(!blocks(
            "api",
            json!([{"ports": [{"port": 80}]}, {"ports": [{"port": 4700, "endPort": 4800}]}])
        ));
        assert!(!blocks("api", json!([{}])));
        assert!(!blocks("api", json!([])));
    }
}
