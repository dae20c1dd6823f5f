//! Finds meshed workloads whose pods the API server rejects, for example by a quota or a Pod
//! Security level. Such pods never exist, so no check of pods can see them.

use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::kubernetes::pod;
use cli_core::util::json::ValueExt;
use serde_json::Value;

use super::InjectionPolicy;
use crate::commands::check::{CheckId, Finding};

/// The kinds that create pods, as API group and resource. A Deployment does so by a ReplicaSet.
const OWNERS: [(&str, &str); 4] = [
    ("/apis/apps/v1", "replicasets"),
    ("/apis/apps/v1", "statefulsets"),
    ("/apis/apps/v1", "daemonsets"),
    ("/apis/batch/v1", "jobs"),
];
/// Their controllers record each rejected pod as such an event.
const FAILED_CREATE: &str = "events?fieldSelector=reason%3DFailedCreate";

pub(super) async fn finding(
    kubernetes: &Kubernetes,
    injection: &InjectionPolicy<'_>,
) -> Outcome<Finding> {
    let mut lacking = Vec::new();
    for (group, resource) in OWNERS {
        let mut owners = kubernetes.list(&injection.path(group, resource)).await?;
        owners.retain(|owner| {
            let namespace = &owner["metadata"]["namespace"];
            lacks_pods(resource, owner)
                && injection.should_inject(namespace, &owner["spec"]["template"])
        });
        lacking.extend(owners.into_iter().map(|owner| (resource, owner)));
    }
    let mut events = Vec::new();
    if !lacking.is_empty() {
        let path = injection.path("/api/v1", FAILED_CREATE);
        events = kubernetes.list(&path).await?;
    }
    let rejected = lacking.iter().filter_map(|(resource, owner)| {
        let reason = rejection(owner, &events)?;
        let kind = resource.trim_end_matches('s');
        Some(format!("{kind} {} ({reason})", pod::name(owner)))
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

fn lacks_pods(resource: &str, owner: &Value) -> bool {
    let (spec, status) = (&owner["spec"], &owner["status"]);
    let count = |value: &Value| value.as_u64().unwrap_or_default();
    match resource {
        "daemonsets" => {
            count(&status["currentNumberScheduled"]) < count(&status["desiredNumberScheduled"])
        }
        "jobs" => {
            // A Job has a true condition once it is suspended, complete or failed.
            let is_stopped = conditions(owner).any(|condition| condition["status"] == "True");
            let remaining = spec["completions"].as_u64().unwrap_or(1);
            let remaining = remaining.saturating_sub(count(&status["succeeded"]));
            !is_stopped && count(&status["active"]) < remaining.min(count(&spec["parallelism"]))
        }
        _ => count(&status["replicas"]) < count(&spec["replicas"]),
    }
}

/// Returns why the owner's last pod was rejected. Events expire, so a condition comes first.
fn rejection<'a>(owner: &'a Value, events: &'a [Value]) -> Option<&'a str> {
    let condition = conditions(owner).find(|condition| condition["reason"] == "FailedCreate");
    let uid = &owner["metadata"]["uid"];
    let related = events.iter();
    let related = related.filter(|event| event["involvedObject"]["uid"] == *uid);
    let latest = related.max_by_key(|event| event["lastTimestamp"].as_str());
    condition.or(latest)?["message"].as_str()
}

fn conditions(owner: &Value) -> impl Iterator<Item = &Value> {
    owner["status"]["conditions"].items()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_owners_with_too_few_pods_are_examined() {
        let check = |resource: &str, spec: Value, status: Value, expected: bool| {
            let owner = json!({"spec": spec, "status": status});
            assert_eq!(lacks_pods(resource, &owner), expected, "{owner}");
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
