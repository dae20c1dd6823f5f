//! Unblocks the rolling update that corrects a broken installation.
//!
//! A StatefulSet replaces its highest ordinal, and waits until that pod is ready. A controller is
//! ready only with a quorum, so the update never ends if the other pods cannot start, for example
//! with a wrong image. The updated controller therefore deletes them while it waits.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{DeleteParams, Preconditions};
use kube::{Api, ResourceExt};
use tracing::{debug, info};

use super::replicas::ControllerStatefulSet;
use controller_core::util::health::Readiness;
use controller_core::util::supervise::Stage;
use controller_core::util::telemetry::error_chain;

/// A controller of a healthy cluster is usually ready before the first poll.
const POLL_INTERVAL: Duration = Duration::from_secs(3);
const REVISION_LABEL: &str = "controller-revision-hash";
/// The names in the chart's pod template.
const CONTAINER: &str = "controller";
const DATA_VOLUME: &str = "data";

/// Starts the task, which exits once this controller has been ready.
pub fn start_update_repair(stage: &Stage, set: ControllerStatefulSet, readiness: Readiness) {
    let repair = async move {
        tokio::time::sleep(POLL_INTERVAL).await;
        while !readiness.is_serving() {
            if let Err(error) = delete_stuck_pods(&set).await {
                // `maille check` reports a stuck update, with the command that repairs it.
                debug!(error = error_chain(&error), "cannot replace outdated pods");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let stopping = stage.stopping();
    stage.spawn("update repair", async move {
        stopping.run_until_cancelled(repair).await;
    });
}

async fn delete_stuck_pods(controllers: &ControllerStatefulSet) -> Result<(), kube::Error> {
    let pods: Api<Pod> = Api::default_namespaced(controllers.api.clone().into_client());
    let set = controllers.api.get(&controllers.set).await?;
    let Some(update) = RollingUpdate::of(&set) else {
        return Ok(());
    };
    // Only a running controller of the new revision shows that this revision can start.
    if !update.has_reached(&pods.get(&controllers.own_pod).await?) {
        return Ok(());
    }
    for ordinal in update.ordinals.clone() {
        let name = format!("{}-{ordinal}", controllers.set);
        let pod = pods.get_opt(&name).await?;
        let Some(pod) = pod.filter(|pod| update.is_blocked_by(pod)) else {
            continue;
        };
        // The pod may have started, or have been replaced, since it was read.
        let unchanged = DeleteParams::default().preconditions(Preconditions {
            uid: pod.uid(),
            resource_version: pod.resource_version(),
        });
        pods.delete(&name, &unchanged).await?;
        info!(
            pod = name,
            "deleted an outdated controller pod that cannot start"
        );
    }
    Ok(())
}

/// The goal of a StatefulSet's rolling update.
struct RollingUpdate<'a> {
    revision: &'a str,
    /// The pods that are recreated with that revision.
    ordinals: std::ops::Range<i32>,
}

impl<'a> RollingUpdate<'a> {
    /// Returns `None` if the set is updated by hand, or its status predates its spec.
    fn of(set: &'a StatefulSet) -> Option<Self> {
        let (spec, status) = set.spec.as_ref().zip(set.status.as_ref())?;
        if status.observed_generation != set.metadata.generation {
            return None;
        }
        let strategy = spec.update_strategy.as_ref()?.rolling_update.as_ref()?;
        Some(Self {
            revision: status.update_revision.as_deref()?,
            ordinals: strategy.partition.unwrap_or(0)..spec.replicas?,
        })
    }

    fn has_reached(&self, pod: &Pod) -> bool {
        pod.labels().get(REVISION_LABEL).map(String::as_str) == Some(self.revision)
    }

    /// Returns whether a pod is outdated, and its deletion loses neither a vote nor data.
    fn is_blocked_by(&self, pod: &Pod) -> bool {
        let Some((spec, status)) = pod.spec.as_ref().zip(pod.status.as_ref()) else {
            return false;
        };
        if self.has_reached(pod) || pod.metadata.deletion_timestamp.is_some() {
            return false;
        }
        let mut containers = status.container_statuses.iter().flatten();
        let Some(controller) = containers.find(|container| container.name == CONTAINER) else {
            return true;
        };
        let state = controller.state.clone().unwrap_or_default();
        let last_state = controller.last_state.clone().unwrap_or_default();
        let has_run = state.terminated.is_some() || last_state.terminated.is_some();
        let mut volumes = spec.volumes.iter().flatten();
        let holds_data = has_run
            && volumes.any(|volume| volume.name == DATA_VOLUME && volume.empty_dir.is_some());
        state.running.is_none() && !holds_data
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_outdated_pods_without_a_process_or_data_are_deleted() {
        let update = RollingUpdate {
            revision: "new",
            ordinals: 0..3,
        };
        let check = |revision: &str, containers: &Value, volume: &str, expected: bool| {
            let pod = json!({
                "metadata": {"labels": {REVISION_LABEL: revision}},
                "spec": {"volumes": [{"name": DATA_VOLUME, volume: {}}]},
                "status": {"containerStatuses": containers},
            });
            let parsed = serde_json::from_value(pod.clone()).unwrap();
            assert_eq!(update.is_blocked_by(&parsed), expected, "{pod}");
        };
        let unscheduled = json!([]);
        let waiting = json!([{"name": CONTAINER, "state": {"waiting": {}}}]);
        let crashing =
            json!([{"name": CONTAINER, "state": {"waiting": {}}, "lastState": {"terminated": {}}}]);
        let running = json!([{"name": CONTAINER, "state": {"running": {}}}]);
        for containers in [&unscheduled, &waiting, &crashing] {
            check("old", containers, "persistentVolumeClaim", true);
            check("new", containers, "persistentVolumeClaim", false);
        }
        check("old", &running, "persistentVolumeClaim", false);
        check("old", &waiting, "emptyDir", true);
        check("old", &crashing, "emptyDir", false);
    }

    #[test]
    fn partitions_manual_updates_and_stale_statuses_are_respected() {
        let ordinals = |strategy: &Value, observed: u32| {
            let set = json!({
                "metadata": {"generation": 2},
                "spec": {"replicas": 3, "updateStrategy": strategy},
                "status": {"observedGeneration": observed, "updateRevision": "new"},
            });
            RollingUpdate::of(&serde_json::from_value(set).unwrap()).map(|update| update.ordinals)
        };
        let partitioned = json!({"rollingUpdate": {"partition": 1}});
        assert_eq!(ordinals(&partitioned, 2), Some(1..3));
        assert_eq!(ordinals(&partitioned, 1), None);
        assert_eq!(ordinals(&json!({"type": "OnDelete"}), 2), None);
    }
}
