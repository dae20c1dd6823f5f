//! The desired number of controller replicas. A stopping controller reads it to detect a
//! scale-down.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::{Api, Client};
use tracing::warn;

use crate::client::timeout::with_request_timeout;
use controller_core::config::{Config, split_ordinal};
use controller_core::util::telemetry::error_chain;

/// Short, because the termination grace period is running.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The StatefulSet that runs the controllers.
#[derive(Debug, Clone)]
pub struct ControllerStatefulSet {
    pub(super) api: Api<StatefulSet>,
    pub(super) set: String,
    /// The name of this controller's pod.
    pub(super) own_pod: String,
}

/// The pods that the StatefulSet retains: the first `count` ordinals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredReplicas {
    set: String,
    count: u32,
}

impl ControllerStatefulSet {
    /// Returns the StatefulSet of this controller, or `None` if it does not run in one.
    pub fn for_controller(client: Client, config: &Config) -> Option<Self> {
        let (set, _) = split_ordinal(&config.name)?;
        (config.is_pod() && config.peers_are_members).then(|| Self {
            api: Api::default_namespaced(with_request_timeout(&client)),
            set: set.to_owned(),
            own_pod: config.name.clone(),
        })
    }

    /// Returns the pods that remain, or `None` if no pod is known to be removed permanently.
    pub async fn desired_replicas(&self) -> Option<DesiredReplicas> {
        let why = match tokio::time::timeout(REQUEST_TIMEOUT, self.api.get_opt(&self.set)).await {
            Ok(Ok(set)) => return desired_replicas(&set?),
            Ok(Err(error)) => error_chain(&error),
            Err(_) => format!("no response within {REQUEST_TIMEOUT:?}"),
        };
        warn!(
            why,
            "cannot read the StatefulSet's replica count; this controller remains a cluster member"
        );
        None
    }
}

/// Returns `None` for a set that is deleted or scaled to zero, because it will resume with the
/// committed membership.
fn desired_replicas(set: &StatefulSet) -> Option<DesiredReplicas> {
    // The API server's default.
    let count = set.spec.as_ref()?.replicas.unwrap_or(1);
    let count = u32::try_from(count).ok().filter(|count| *count > 0)?;
    let set = match set.metadata.deletion_timestamp {
        None => set.metadata.name.clone()?,
        Some(_) => return None,
    };
    Some(DesiredReplicas { set, count })
}

impl DesiredReplicas {
    /// Whether a controller remains. True for one that is not a pod of the set.
    pub fn includes(&self, controller: &str) -> bool {
        split_ordinal(controller).is_none_or(|(set, number)| set != self.set || number < self.count)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::{Value, json};

    use super::*;

    fn read(spec: Value, deleted: Value) -> Option<DesiredReplicas> {
        let metadata = json!({"name": "maille-controller", "deletionTimestamp": deleted});
        let set = json!({"metadata": metadata, "spec": spec});
        desired_replicas(&serde_json::from_value(set).unwrap())
    }

    #[test]
    fn ordinals_beyond_the_replica_count_are_removed() {
        let desired_replicas = read(json!({"replicas": 3}), Value::Null).unwrap();
        for (controller, stays) in [
            ("maille-controller-0", true),
            ("maille-controller-2", true),
            ("maille-controller-3", false),
            ("maille-controller-10", false),
            ("another-3", true),
            ("host", true),
        ] {
            assert_eq!(desired_replicas.includes(controller), stays, "{controller}");
        }
        let single = read(json!({}), Value::Null).unwrap();
        assert!(!single.includes("maille-controller-1"));
    }

    #[test]
    fn deletion_and_scale_to_zero_remove_no_member() {
        assert_eq!(read(json!({"replicas": 0}), Value::Null), None);
        let deleted = json!("2026-01-01T00:00:00Z");
        assert_eq!(read(json!({"replicas": 1}), deleted), None);
    }
}
