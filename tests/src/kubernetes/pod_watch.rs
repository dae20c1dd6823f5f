//! Watches the pods of a namespace, including their final state after deletion.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use k8s_openapi::api::core::v1;
use kube::Api;
use kube::api::{WatchEvent, WatchParams};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::Kubernetes;

/// Pods by name. Deleted pods remain, in their last state.
pub struct PodWatcher {
    api: Api<v1::Pod>,
    events: PodEvents,
    /// The position from which the watch resumes.
    resource_version: String,
    pods: BTreeMap<String, WatchedPod>,
}

type PodEvents = BoxStream<'static, kube::Result<WatchEvent<v1::Pod>>>;

/// The last known state of a pod.
#[derive(Debug)]
pub struct WatchedPod {
    /// The Kubernetes object.
    pub object: Value,
    /// Whether the pod has been deleted, with no containers left running.
    pub is_deleted: bool,
}

impl fmt::Debug for PodWatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(&self.pods).finish()
    }
}

impl Kubernetes {
    /// Starts watching a namespace's pods. Fails if the API server rejects the watch.
    pub async fn watch_pods(&self, namespace: &str) -> anyhow::Result<PodWatcher> {
        let api: Api<v1::Pod> = Api::namespaced(self.client().await?, namespace);
        let resource_version = "0".to_owned();
        Ok(PodWatcher {
            events: watch(&api, &resource_version).await?,
            api,
            resource_version,
            pods: BTreeMap::new(),
        })
    }
}

async fn watch(api: &Api<v1::Pod>, resource_version: &str) -> kube::Result<PodEvents> {
    let events = api.watch(&WatchParams::default(), resource_version).await?;
    Ok(events.boxed())
}

impl PodWatcher {
    /// Processes events until a condition holds. On timeout, fails with the condition's last error.
    pub async fn until(
        &mut self,
        what: &str,
        limit: Duration,
        condition: impl Fn(&PodWatcher) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let deadline = Instant::now() + limit;
        while let Err(last) = condition(self) {
            let Ok(event) = timeout_at(deadline, self.events.next()).await else {
                return Err(last.context(format!("{what}: timed out after {limit:?}")));
            };
            let Some(event) = event else {
                // The API server closes every watch after a few minutes.
                self.events = watch(&self.api, &self.resource_version).await?;
                continue;
            };
            let event = event?;
            let is_deleted = matches!(event, WatchEvent::Deleted(_));
            match event {
                WatchEvent::Added(pod) | WatchEvent::Modified(pod) | WatchEvent::Deleted(pod) => {
                    let name = pod.metadata.name.clone().context("a pod has a name")?;
                    let resource_version = pod.metadata.resource_version.clone();
                    self.resource_version = resource_version.context("a pod has a version")?;
                    let object = serde_json::to_value(pod)?;
                    self.pods.insert(name, WatchedPod { object, is_deleted });
                }
                WatchEvent::Bookmark(bookmark) => {
                    self.resource_version = bookmark.metadata.resource_version
                }
                WatchEvent::Error(error) => bail!("{error:?}"),
            }
        }
        Ok(())
    }

    /// Returns the pods with this `app` label.
    pub fn with_app<'a>(&'a self, app: &'a str) -> impl Iterator<Item = &'a WatchedPod> {
        let pods = self.pods.values();
        pods.filter(move |pod| pod.object["metadata"]["labels"]["app"] == app)
    }

    /// Waits until all pods are deleted. Fails after `limit`, or if a container's exit code was not
    /// 0.
    pub async fn await_clean_exit(&mut self, limit: Duration) -> anyhow::Result<()> {
        let all_deleted = |pods: &PodWatcher| {
            let mut remaining = pods.pods.iter().filter(|(_, pod)| !pod.is_deleted);
            let remaining = remaining
                .next()
                .map(|(name, pod)| (name, &pod.object["status"]));
            ensure!(remaining.is_none(), "{remaining:?} still exists");
            Ok(())
        };
        self.until("all pods are deleted", limit, all_deleted)
            .await?;
        for (name, pod) in &self.pods {
            for container in pod.containers() {
                let code = &container["state"]["terminated"]["exitCode"];
                ensure!(*code == 0, "{name}: {container}");
            }
        }
        Ok(())
    }
}

impl WatchedPod {
    /// Returns the status of each container, including init containers.
    pub fn containers(&self) -> impl Iterator<Item = &Value> {
        let lists = ["initContainerStatuses", "containerStatuses"];
        let statuses = lists.map(|list| self.object["status"][list].as_array());
        statuses.into_iter().flatten().flatten()
    }
}
