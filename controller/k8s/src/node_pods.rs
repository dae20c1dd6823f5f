//! What the node daemons' sessions read from the API server, and write to it.

use std::time::Duration;

use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{Node, Pod};
use kube::api::{ListParams, Patch, PatchParams};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::runtime::watcher;
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::debug;
use xds_api::enrolment::DAEMON_NAME;

use super::client::cache::{CachedObjects, reflect};
use super::client::event_note::event_note;
use controller_core::identity::ServiceAccount;
use controller_core::util::telemetry::error_chain;

/// A session sends nothing while it waits for a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const REPORTER: &str = "maille.dev/node-daemon";

/// A pod, of which the sessions read the metadata.
pub type PodObject = Pod;
/// The pods of one node that have not terminated, by UID.
pub type NodePods = CachedObjects<Pod>;

/// A node's capacity and its pods that have not terminated, in their JSON form.
#[derive(Debug)]
pub struct NodeUsage {
    pub allocatable: Value,
    pub pods: Vec<Value>,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct NodeApi {
    client: Client,
}

impl std::fmt::Debug for NodeApi {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("NodeApi").finish_non_exhaustive()
    }
}

impl NodeApi {
    pub fn new(client: Client) -> Self {
        Self { client }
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
        let config = watcher::Config::default().fields(&active_pods(node));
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
            note: Some(event_note(&note)),
            action: "Enrol".to_owned(),
            secondary: None,
        };
        // A recorder counts a later event as a repetition of the first, whatever its note.
        let recorder = Recorder::new(self.client.clone(), REPORTER.into());
        if let Err(error) = request(recorder.publish(&event, &pod.object_ref(&()))).await {
            debug!(error, "cannot publish an event");
        }
    }

    /// Reads a node's capacity and its pods.
    pub async fn usage(&self, node: &str) -> Result<NodeUsage, String> {
        let nodes: Api<Node> = Api::all(self.client.clone());
        let pods: Api<Pod> = Api::all(self.client.clone());
        let selection = ListParams::default().fields(&active_pods(node));
        let (node, pods) = tokio::join!(request(nodes.get(node)), request(pods.list(&selection)));
        Ok(NodeUsage {
            allocatable: json!(node?.status.and_then(|status| status.allocatable)),
            pods: pods?.items.iter().map(|pod| json!(pod)).collect(),
        })
    }
}

fn active_pods(node: &str) -> String {
    format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed")
}

async fn request<T>(call: impl Future<Output = kube::Result<T>>) -> Result<T, String> {
    let result = timeout(REQUEST_TIMEOUT, call).await;
    let result = result.map_err(|_| "the request to the API server timed out".to_owned())?;
    result.map_err(|error| error_chain(&error))
}
