//! Whether Kubernetes' storage was restored from a copy: its versions are lower then than they were, and watches, which go on from the version that they
//! have seen last, would say nothing before it is past that again.

use std::time::Duration;

use k8s_openapi::api::core::v1::Namespace;
use kube::api::ListParams;
use kube::{Api, Client};
use tracing::warn;

use crate::model::State;

/// Between two looks. A restore is rare, and the versions take longer to catch up.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The newest version of anything that was observed.
pub(super) fn newest_version(state: &State) -> u64 {
    let instances = state.mesh().instances().values();
    let pods = instances.filter_map(|entry| entry.instance.source.as_ref());
    let sources = state.observed().values().chain(pods);
    sources
        .map(|source| source.version)
        .max()
        .unwrap_or_default()
}

/// Waits until the storage is older than this version, or than it was at a later look; answers its version then.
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

/// None where it is not told. Without a `resourceVersion` the API server has to answer with what a majority of its storage holds, so the answer is as new as
/// anything that was seen before, whichever replica gives it.
async fn storage_version(client: &Client) -> Option<u64> {
    let namespaces = Api::<Namespace>::all(client.clone());
    let list = namespaces.list(&ListParams::default().limit(1)).await;
    list.ok()?.metadata.resource_version?.parse().ok()
}
