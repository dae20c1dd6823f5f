//! Detection of an etcd restore. Resource versions then go backwards, and watches, which resume
//! from the last version seen, would report nothing until the versions catch up.

use std::time::Duration;

use k8s_openapi::api::core::v1::Namespace;
use kube::api::ListParams;
use kube::{Api, Client};
use tracing::warn;

use controller_model::State;

/// Restores are rare, and the versions take longer than this to catch up.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Returns the highest committed resource version.
pub(super) fn newest_version(state: &State) -> u64 {
    let instances = state.mesh().instances().values();
    let pods = instances.filter_map(|entry| entry.instance.source.as_ref());
    let sources = state.observed().values().chain(pods);
    sources
        .map(|source| source.version)
        .max()
        .unwrap_or_default()
}

/// Waits until the storage's version drops below `version` or a later poll's value, and returns it.
pub(super) async fn wait_for_restore(client: &Client, mut version: u64) -> u64 {
    loop {
        let result = tokio::time::timeout(POLL_INTERVAL, storage_version(client)).await;
        if let Ok(Some(now)) = result {
            if now < version {
                warn!(
                    before = version,
                    now,
                    "the Kubernetes resource version went backwards, so its storage was restored; listing all objects again and adopting the restored state"
                );
                return now;
            }
            version = now;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the current resource version, or `None` on failure. A list without `resourceVersion` is
/// a quorum read, so no replica returns a version older than one seen before.
async fn storage_version(client: &Client) -> Option<u64> {
    let namespaces = Api::<Namespace>::all(client.clone());
    let list = namespaces.list(&ListParams::default().limit(1)).await;
    list.ok()?.metadata.resource_version?.parse().ok()
}
