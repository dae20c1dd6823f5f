//! Detection of an etcd restore. Resource versions then go backwards, and watches, which resume
//! from the last version seen, would report nothing until the versions catch up.
//!
//! Each built-in resource can have an etcd of its own (`--etcd-servers-overrides`), so versions are
//! compared only within one resource. That flag cannot separate custom resources.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{ApiResource, DynamicObject, ListParams};
use kube::{Api, Client};
use tracing::warn;

use crate::client::watch::{WatchedKind, api_resource};
use crate::translate::endpoint_slices::is_from_slice;
use controller_model::{Kind, State};

/// Restores are rare, and the versions take longer than this to catch up.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The API version of the built-in kinds that the mesh commits as objects.
const CORE_API: &str = "v1";

/// A resource version for each [`storage`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StorageVersions(BTreeMap<WatchedKind, u64>);

impl StorageVersions {
    /// Returns the highest versions of the committed objects.
    pub(super) fn committed(state: &State) -> Self {
        let mut versions = Self::default();
        // These are polled even if none is committed yet.
        versions.raise(WatchedKind::Namespaces, 0);
        versions.raise(WatchedKind::Pods, 0);
        for (key, source) in state.observed() {
            versions.raise(WatchedKind::Objects(key.kind()), source.version);
        }
        for entry in state.mesh().instances().values() {
            let Some(source) = &entry.instance.source else {
                continue;
            };
            let kind = if is_from_slice(&entry.instance) {
                WatchedKind::Slices
            } else {
                WatchedKind::Pods
            };
            versions.raise(kind, source.version);
        }
        versions
    }

    /// Returns the version of a kind's storage, or 0.
    pub(super) fn get(&self, kind: WatchedKind) -> u64 {
        self.0.get(&storage(kind)).copied().unwrap_or_default()
    }

    /// Raises the version of a kind's storage to at least `version`.
    pub(super) fn raise(&mut self, kind: WatchedKind, version: u64) {
        let newest = self.0.entry(storage(kind)).or_default();
        *newest = version.max(*newest);
    }
}

/// Returns the kind that represents all those that certainly share an etcd with `kind`.
fn storage(kind: WatchedKind) -> WatchedKind {
    match kind {
        WatchedKind::Namespaces => WatchedKind::Objects(Kind::Namespace),
        WatchedKind::Objects(kind) if kind.api_version() != CORE_API => {
            WatchedKind::Objects(Kind::MeshSettings)
        }
        other => other,
    }
}

/// Waits until a storage's version drops below that in `versions` or of a later poll. Returns the
/// versions with which to detect the next restore.
pub(super) async fn wait_for_restore(
    client: &Client,
    mut versions: StorageVersions,
) -> StorageVersions {
    while !poll(client, &mut versions).await {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    versions
}

/// Updates the versions of the storages that respond, and returns whether any went backwards.
async fn poll(client: &Client, versions: &mut StorageVersions) -> bool {
    let requests = versions.0.keys().map(|kind| current_version(client, *kind));
    let current = join_all(requests).await;
    let mut restored = Vec::new();
    for ((kind, version), current) in versions.0.iter_mut().zip(current) {
        let Some(current) = current else {
            continue;
        };
        if current < *version {
            restored.push(format!("{} from {version} to {current}", kind.name()));
        }
        *version = current;
    }
    if !restored.is_empty() {
        warn!(
            versions = restored.join(", "),
            "the Kubernetes resource version went backwards, so its storage was restored; listing all objects again and adopting the restored state"
        );
    }
    !restored.is_empty()
}

/// Returns the current version of a storage, or `None` on failure. A list without `resourceVersion`
/// is a quorum read, so no replica returns a version older than one seen before.
async fn current_version(client: &Client, storage: WatchedKind) -> Option<u64> {
    let resource = match storage {
        WatchedKind::Objects(kind) => api_resource(storage, kind.api_version()),
        WatchedKind::Slices => ApiResource::erase::<EndpointSlice>(&()),
        _ => ApiResource::erase::<Pod>(&()),
    };
    let api = Api::<DynamicObject>::all_with(client.clone(), &resource);
    let first = ListParams::default().limit(1);
    let list = tokio::time::timeout(POLL_INTERVAL, api.list_metadata(&first)).await;
    list.ok()?.ok()?.metadata.resource_version?.parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use http::StatusCode;
    use serde_json::json;

    use super::*;
    use crate::stub;
    use controller_model::testing::TestLog;
    use controller_model::testing::observe::{k8s_service, pod, source};
    use controller_model::{Command, Observe};

    /// Returns a client of a cluster whose pods have their own etcd.
    fn cluster(pods: u64, others: u64) -> Client {
        stub::client(move |path, _| {
            let version = if path == "/api/v1/pods" { pods } else { others };
            let list = json!({"metadata": {"resourceVersion": version.to_string()}, "items": []});
            (StatusCode::OK, list)
        })
    }

    #[tokio::test]
    async fn versions_are_compared_only_within_one_resource() {
        let mut log = TestLog::new();
        let observed = log.run(Command::Observe(Observe {
            term: 1,
            namespaces: vec!["shop".to_owned()],
            objects: vec![k8s_service("web", "10.96.0.1", source("web", 50))],
            pods: vec![pod("web-1", source("web-1", 9_000))],
            ..Observe::default()
        }));
        observed.into_result().unwrap();
        for (pods, others, is_restored) in
            [(9_000, 50, false), (8_000, 60, true), (9_500, 40, true)]
        {
            let client = cluster(pods, others);
            let mut versions = StorageVersions::committed(&log.state);
            assert_eq!(
                poll(&client, &mut versions).await,
                is_restored,
                "{pods} {others}"
            );
            assert!(
                !poll(&client, &mut versions).await,
                "one restore counts once"
            );
        }
    }
}
