//! Finds meshed workloads whose pods the API server rejects, for example by a quota or a Pod
//! Security level. Such pods never exist, so no check of pods can see them.

use cli_core::failure::Outcome;
use cli_core::kubernetes::objects::{
    DaemonSet, Event, Job, ObjectExt, ObjectMeta, Pod, PodTemplateSpec, ReplicaSet, StatefulSet,
};
use cli_core::kubernetes::{Kubernetes, path};

use super::InjectionPolicy;
use crate::commands::check::{CheckId, Finding};

/// The reason of the event with which an owner's controller records each rejected pod.
const FAILED_CREATE: &str = "FailedCreate";

/// An object that has fewer pods than it should.
struct PodOwner {
    kind: &'static str,
    /// Its pod template, with the owner's name, namespace and UID.
    pod: Pod,
    /// The rejection in its conditions. Unlike an event, that does not expire.
    rejection: Option<String>,
}

impl PodOwner {
    fn new(kind: &'static str, owner: ObjectMeta, template: PodTemplateSpec) -> PodOwner {
        let metadata = ObjectMeta {
            name: owner.name,
            namespace: owner.namespace,
            uid: owner.uid,
            ..template.metadata.unwrap_or_default()
        };
        let pod = Pod {
            metadata,
            spec: template.spec,
            status: None,
        };
        PodOwner {
            kind,
            pod,
            rejection: None,
        }
    }

    /// A Deployment creates its pods by a ReplicaSet.
    fn of_replica_set(set: ReplicaSet) -> Option<PodOwner> {
        let spec = set.spec?;
        let status = set.status.unwrap_or_default();
        let mut conditions = status.conditions.into_iter().flatten();
        let failed = conditions.find(|it| it.reason.as_deref() == Some(FAILED_CREATE));
        (status.replicas < spec.replicas?).then(|| PodOwner {
            rejection: failed.and_then(|condition| condition.message),
            ..PodOwner::new(
                "replicaset",
                set.metadata,
                spec.template.unwrap_or_default(),
            )
        })
    }

    fn of_stateful_set(set: StatefulSet) -> Option<PodOwner> {
        let spec = set.spec?;
        (set.status.unwrap_or_default().replicas < spec.replicas?)
            .then(|| PodOwner::new("statefulset", set.metadata, spec.template))
    }

    fn of_daemon_set(set: DaemonSet) -> Option<PodOwner> {
        let spec = set.spec?;
        let status = set.status?;
        (status.current_number_scheduled < status.desired_number_scheduled)
            .then(|| PodOwner::new("daemonset", set.metadata, spec.template))
    }

    fn of_job(job: Job) -> Option<PodOwner> {
        let spec = job.spec?;
        let status = job.status.unwrap_or_default();
        // A Job has a true condition once it is suspended, complete or failed.
        let is_stopped = status
            .conditions
            .iter()
            .flatten()
            .any(|it| it.status == "True");
        let remaining = spec.completions.unwrap_or(1) - status.succeeded.unwrap_or(0);
        (!is_stopped && status.active.unwrap_or(0) < remaining.min(spec.parallelism?))
            .then(|| PodOwner::new("job", job.metadata, spec.template))
    }

    /// Returns why its last pod was rejected.
    fn last_rejection<'a>(&'a self, events: &'a [Event]) -> Option<&'a String> {
        let related = events
            .iter()
            .filter(|it| it.involved_object.uid == self.pod.metadata.uid);
        let latest = related.max_by_key(|event| event.last_timestamp.as_ref());
        self.rejection.as_ref().or_else(|| latest?.message.as_ref())
    }
}

pub(super) async fn finding(
    kubernetes: &Kubernetes,
    injection: &InjectionPolicy<'_>,
) -> Outcome<Finding> {
    let only = injection.only;
    let mut owners = Vec::new();
    let sets = kubernetes.list_in(only).await?;
    owners.extend(sets.into_iter().filter_map(PodOwner::of_replica_set));
    let sets = kubernetes.list_in(only).await?;
    owners.extend(sets.into_iter().filter_map(PodOwner::of_stateful_set));
    let sets = kubernetes.list_in(only).await?;
    owners.extend(sets.into_iter().filter_map(PodOwner::of_daemon_set));
    let jobs = kubernetes.list_in(only).await?;
    owners.extend(jobs.into_iter().filter_map(PodOwner::of_job));
    owners.retain(|owner| injection.should_inject(&owner.pod));
    let mut events = Vec::new();
    if !owners.is_empty() {
        let resource = format!("events?fieldSelector=reason%3D{FAILED_CREATE}");
        events = kubernetes
            .list_as(&path("/api/v1", only, &resource))
            .await?;
    }
    let rejected = owners.iter().filter_map(|owner| {
        let reason = owner.last_rejection(&events)?;
        let name = owner.pod.qualified_name();
        Some(format!("{} {name} ({reason})", owner.kind))
    });
    Ok(Finding::from_offenders(
        CheckId::PodsAdmitted,
        &rejected.collect::<Vec<_>>(),
        "the API server admits the pods of all meshed workloads",
        "the API server rejects these pods; for a quota, raise it or lower the sidecar's resources \
         (docs/guides/sidecar-injection.md); for a Pod Security level, install the CNI plugin \
         (docs/guides/cni.md)",
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::commands::check::testing::typed;

    #[test]
    fn only_owners_with_too_few_pods_are_examined() {
        let check = |resource: &str, spec: Value, status: Value, expected: bool| {
            let owner = json!({"spec": spec, "status": status});
            let lacking = match resource {
                "replicasets" => PodOwner::of_replica_set(typed(&owner)),
                "statefulsets" => PodOwner::of_stateful_set(typed(&owner)),
                "daemonsets" => PodOwner::of_daemon_set(typed(&owner)),
                _ => PodOwner::of_job(typed(&owner)),
            };
            assert_eq!(lacking.is_some(), expected, "{owner}");
        };
        let replicas = |count: u64| json!({"replicas": count});
        check("replicasets", replicas(2), replicas(1), true);
        check("replicasets", replicas(0), json!({}), false);
        check("statefulsets", replicas(2), replicas(2), false);
        let nodes = |scheduled: u64| json!({"currentNumberScheduled": scheduled, "desiredNumberScheduled": 2});
        check("daemonsets", json!({}), nodes(1), true);
        check("daemonsets", json!({}), nodes(2), false);
        let job = || json!({"completions": 3, "parallelism": 2});
        check("jobs", job(), json!({"active": 1}), true);
        check("jobs", job(), json!({"active": 1, "succeeded": 2}), false);
        let failed = json!({"conditions": [{"type": "Failed", "status": "True"}]});
        check("jobs", job(), failed, false);
    }
}
