//! How many controllers Kubernetes wants: one that is told to stop asks, for it may be that it goes for good.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use kube::{Api, Client};
use tracing::warn;

use crate::config::numbered;
use crate::telemetry::full_text;

/// Whoever is told to stop has not long.
const LIMIT: Duration = Duration::from_secs(2);

/// The StatefulSet whose pods the controllers are.
#[derive(Clone)]
pub struct Replicas {
    client: Client,
    set: String,
}

/// Its pods that stay: the first so many.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Staying {
    set: String,
    count: u32,
}

impl std::fmt::Debug for Replicas {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut out = out.debug_struct("Replicas");
        out.field("set", &self.set).finish_non_exhaustive()
    }
}

impl Replicas {
    /// Those beside the controller of this name; none where it is not numbered.
    pub fn beside(client: Client, controller: &str) -> Option<Self> {
        let set = numbered(controller)?.0.to_owned();
        Some(Self { client, set })
    }

    /// Who stays; none where nobody is known to go for good.
    pub async fn staying(&self) -> Option<Staying> {
        let sets: Api<StatefulSet> = Api::default_namespaced(self.client.clone());
        let why = match tokio::time::timeout(LIMIT, sets.get_opt(&self.set)).await {
            Ok(Ok(set)) => return staying(&set?),
            Ok(Err(error)) => full_text(&error),
            Err(_) => format!("no response within {LIMIT:?}"),
        };
        warn!(
            why,
            "cannot read the StatefulSet's replica count; this controller remains a cluster member"
        );
        None
    }
}

/// A set that is deleted, or has no pods for a while, comes back to what was agreed on.
fn staying(set: &StatefulSet) -> Option<Staying> {
    // As the API server does where nothing is said.
    let count = set.spec.as_ref()?.replicas.unwrap_or(1);
    let count = u32::try_from(count).ok().filter(|count| *count > 0)?;
    let set = match set.metadata.deletion_timestamp {
        None => set.metadata.name.clone()?,
        Some(_) => return None,
    };
    Some(Staying { set, count })
}

impl Staying {
    /// Whether a controller stays. One that is no pod of the set does.
    pub fn includes(&self, controller: &str) -> bool {
        numbered(controller).is_none_or(|(set, number)| set != self.set || number < self.count)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::{Value, json};

    use super::*;

    fn read(spec: Value, deleted: Value) -> Option<Staying> {
        let metadata = json!({"name": "maille-controller", "deletionTimestamp": deleted});
        let set = json!({"metadata": metadata, "spec": spec});
        staying(&serde_json::from_value(set).unwrap())
    }

    #[test]
    fn those_above_the_count_go_for_good() {
        let staying = read(json!({"replicas": 3}), Value::Null).unwrap();
        for (controller, stays) in [
            ("maille-controller-0", true),
            ("maille-controller-2", true),
            ("maille-controller-3", false),
            ("maille-controller-10", false),
            ("another-3", true),
            ("host", true),
        ] {
            assert_eq!(staying.includes(controller), stays, "{controller}");
        }
        let only = read(json!({}), Value::Null).unwrap();
        assert!(!only.includes("maille-controller-1"));
    }

    #[test]
    fn nobody_goes_for_good_with_all_the_others() {
        assert_eq!(read(json!({"replicas": 0}), Value::Null), None);
        let deleted = json!("2026-01-01T00:00:00Z");
        assert_eq!(read(json!({"replicas": 1}), deleted), None);
    }
}
