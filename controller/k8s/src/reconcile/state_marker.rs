//! The ConfigMap that tells lost state from a new installation.
//!
//! The leader makes the StatefulSet its owner. Empty volumes or missing secrets under that same
//! StatefulSet are then an accident. A reinstallation has another UID, and starts afresh.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::json;
use tokio::sync::watch;
use tracing::warn;

use super::FIELD_MANAGER;
use crate::client::timeout::with_request_timeout;
use controller_core::util::rate_limit::RepeatFilter;
use controller_core::util::telemetry::error_chain;

const CONFIG_MAP: &str = "maille-state";
const STATEFUL_SET: &str = "maille-controller";
/// An operator may be waiting for the controllers to notice the marker's deletion.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The StatefulSet's UID changes under running pods only after `--cascade=orphan`.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The marker in the client's namespace.
#[derive(Debug, Clone)]
pub struct StateMarker {
    maps: Api<ConfigMap>,
    sets: Api<StatefulSet>,
    namespace: String,
}

impl StateMarker {
    pub fn new(client: &Client) -> Self {
        Self {
            maps: Api::default_namespaced(with_request_timeout(client)),
            sets: Api::default_namespaced(with_request_timeout(client)),
            namespace: client.default_namespace().to_owned(),
        }
    }

    /// Returns whether the current StatefulSet has had a mesh on its volumes.
    pub(super) async fn is_set(&self) -> Result<bool, kube::Error> {
        let Some(marker) = self.maps.get_opt(CONFIG_MAP).await? else {
            return Ok(false);
        };
        let uid = self.durable_set().await?.and_then(|set| set.uid());
        Ok(marker
            .owner_references()
            .iter()
            .any(|owner| Some(&owner.uid) == uid.as_ref()))
    }

    /// Returns the StatefulSet, unless it is being deleted or has `storage.memory`.
    async fn durable_set(&self) -> Result<Option<StatefulSet>, kube::Error> {
        let is_durable = |set: &StatefulSet| {
            let pod = set.spec.iter().flat_map(|spec| &spec.template.spec);
            let mut volumes = pod.flat_map(|pod| pod.volumes.iter().flatten());
            set.metadata.deletion_timestamp.is_none()
                && !volumes.any(|volume| volume.name == "data" && volume.empty_dir.is_some())
        };
        Ok(self.sets.get_opt(STATEFUL_SET).await?.filter(is_durable))
    }

    /// Publishes what controllers with empty volumes must wait for. Never returns.
    pub async fn block_founding(&self, blocker: &watch::Sender<Option<String>>) {
        loop {
            blocker.send_replace(match self.is_set().await {
                Ok(false) => None,
                Ok(true) => Some(format!(
                    "an operator, because the mesh's state is lost: all volumes are empty. Put them back, restore a backup, or start again with `kubectl -n {} delete configmap {CONFIG_MAP}`; see docs/guides/disaster-recovery.md",
                    self.namespace
                )),
                Err(error) => Some(format!("the API server, to check for an earlier mesh: {error}")),
            });
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Keeps the marker set while this controller is the leader.
    pub async fn maintain(&self, mut is_leader: watch::Receiver<bool>) {
        let mut repeats = RepeatFilter::default();
        while is_leader.wait_for(|is_leader| *is_leader).await.is_ok() {
            let failure = self.set().await.err().map(|error| error_chain(&error));
            if let Some(failure) = failure.as_ref().filter(|text| repeats.should_log(text)) {
                warn!(
                    failure,
                    "cannot write the ConfigMap {CONFIG_MAP}, which guards against lost volumes"
                );
            }
            tokio::time::sleep(failure.map_or(REFRESH_INTERVAL, |_| POLL_INTERVAL)).await;
        }
    }

    async fn set(&self) -> Result<(), kube::Error> {
        if !self.is_set().await?
            && let Some(set) = self.durable_set().await?
        {
            let marker = json!({
                "apiVersion": "v1",
                "kind": "ConfigMap",
                "metadata": {"name": CONFIG_MAP, "ownerReferences": [set.owner_ref(&())]},
                "data": {"purpose": "While this exists, controllers that have lost their state found no new mesh."},
            });
            let parameters = PatchParams::apply(FIELD_MANAGER).force();
            self.maps
                .patch(CONFIG_MAP, &parameters, &Patch::Apply(marker))
                .await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use http::StatusCode;
    use serde_json::Value;

    use super::*;
    use crate::stub;

    async fn is_set_under(set: Value) -> bool {
        let client = stub::client(move |path, _| {
            let owner = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": STATEFUL_SET, "uid": "first"});
            let marker = json!({"metadata": {"ownerReferences": [owner]}});
            let is_marker = path.contains(CONFIG_MAP);
            (StatusCode::OK, if is_marker { marker } else { set.clone() })
        });
        StateMarker::new(&client).is_set().await.unwrap()
    }

    #[tokio::test]
    async fn only_the_same_durable_set_has_lost_its_state() {
        assert!(is_set_under(json!({"metadata": {"uid": "first"}})).await);
        let in_memory = json!({"volumes": [{"name": "data", "emptyDir": {}}], "containers": []});
        for set in [
            json!({"metadata": {"uid": "reinstalled"}}),
            json!({"metadata": {"uid": "first", "deletionTimestamp": "2027-01-01T00:00:00Z"}}),
            json!({"metadata": {"uid": "first"}, "spec": {"selector": {}, "template": {"spec": in_memory}}}),
        ] {
            assert!(!is_set_under(set.clone()).await, "{set}");
        }
    }
}
