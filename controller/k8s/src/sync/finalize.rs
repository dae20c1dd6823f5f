//! Finalizes an upgrade when a resource that is meant for the mesh needs the new feature level.
//! The resource waits while finalizing would change traffic.
//!
//! Services, pods, Namespaces, other controllers' Gateways and ServiceExports exist without the
//! user asking the mesh for a new feature, so they never end the rollback window.

use std::time::Duration;

use tokio::sync::watch;
use tracing::warn;

use super::resource_index::{ParseOutcome, ResourceEntries};
use controller_core::consensus::LeaderConsensus;
use controller_model::{Kind, ObjectKey, State};

/// How often the resources are examined while an upgrade is not finalized.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the future is dropped.
pub(super) async fn run(log: &dyn LeaderConsensus, entries: watch::Receiver<ResourceEntries>) {
    let states = log.state();
    loop {
        let state = super::committed_state(&states);
        if state.is_finalized() {
            drop(state);
            return std::future::pending().await;
        }
        // Each attempt counts the changes again, so make none while there are known to be some.
        if log.pending_changes() == Some(0) {
            let entries = entries.borrow().clone();
            // Parsing thousands of routes would delay the watches, which share this task.
            let found = tokio::task::spawn_blocking(move || find_newer(&entries, &state)).await;
            if let Ok(Some(key)) = found
                && let Err(error) = log.finalize_implicitly(key.to_string()).await
            {
                warn!(%key, %error, "cannot finalize the upgrade for this resource; retrying");
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns a resource for which the upgrade must be finalized.
fn find_newer(entries: &ResourceEntries, state: &State) -> Option<ObjectKey> {
    let found = entries.iter().find(|(key, entry)| {
        let ParseOutcome::Accepted(json) = &entry.outcome else {
            return false;
        };
        state.is_finalized_by_object(key.kind(), json)
            && state.may_sync(key)
            && key.kind() != Kind::ServiceExport
            && (!key.kind().is_gateway_kind() || entry.has_gateways)
    });
    found.map(|(key, _)| key.clone())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::{Value, json};

    use super::*;
    use crate::sync::resource_index::ResourceIndex;
    use controller_model::Command;
    use controller_model::testing::observe::shop;
    use controller_model::testing::upgrade::upgraded;

    fn check(kind: Kind, spec: &Value, expected: bool) {
        let mut log = upgraded();
        log.run(Command::Observe(shop(1)));
        let metadata = json!({
            "name": "one", "namespace": "shop", "uid": "u", "resourceVersion": "1",
            "labels": {"maille-test-this-level": "yes"},
        });
        let object = serde_json::from_value(json!({"metadata": metadata, "spec": spec})).unwrap();
        let mut index = ResourceIndex::default();
        index.put(kind, object).ok();
        let found = find_newer(index.entries(), &log.state);
        assert_eq!(found.is_some(), expected, "{kind:?} {spec}");
    }

    #[test]
    fn only_a_valid_resource_of_the_mesh_finalizes_the_upgrade() {
        let target = json!({"name": "web"});
        let limit = |requests: Value| json!({"targetRef": target, "total": {"requests": requests}});
        check(Kind::RateLimitPolicy, &limit(json!(5)), true);
        check(Kind::RateLimitPolicy, &limit(json!("many")), false);
        check(
            Kind::TrafficPolicy,
            &json!({"targetRef": target, "timeout": "1s"}),
            false,
        );
    }
}
