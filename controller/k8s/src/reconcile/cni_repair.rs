//! CNI repair: evicts pods that were created before the CNI plugin was installed on their node.
//! Their traffic is not redirected, and restarting containers does not help, so their owner must
//! replace them.

use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::PostParams;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use kube::runtime::watcher;
use kube::{Api, Client, Resource, ResourceExt};
use serde_json::{Value, json};
use tracing::{debug, info};

use crate::client::cache::CachedObjects;

/// The annotation with which a pod requests redirection by the CNI plugin.
const REDIRECTION: &str = "maille.dev/redirection";
/// Containers that verify the redirection, and the text in their termination message if it is
/// missing. `maille-init` checks nothing else in such a pod.
const CHECK_CONTAINERS: [(&str, &str); 2] =
    [("maille-proxy", "is not redirected"), ("maille-init", "")];
/// Rate limit, so that a node that never gets the plugin cannot keep the cluster busy.
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);
/// Time within which an owner replaces an evicted pod.
const REPLACEMENT_WINDOW: SignedDuration = SignedDuration::from_mins(1);
/// How long an eviction is remembered. The backoff then restarts, so futile evictions amount to a
/// few a day.
const HISTORY_TTL: SignedDuration = SignedDuration::from_hours(24);
/// The reporting controller of eviction events.
const REPORTER: &str = "maille.dev/redirection";
const REASON: &str = "the CNI plugin was not installed on the node when this pod was created, and only new pods are redirected (see docs/guides/cni.md)";

/// The owner's UID, and the likely cause: the runtime class, which may run its own kernel on every
/// node, or else the node.
type EvictionKey = (String, Option<String>);

/// A series of evictions in which each pod replaced the previous one.
#[derive(Debug)]
struct EvictionStreak {
    first: Timestamp,
    last: Timestamp,
}

impl EvictionStreak {
    fn continues(&self, created: Timestamp) -> bool {
        created.duration_since(self.last) < REPLACEMENT_WINDOW
    }
}

/// Backoff state of evictions.
#[derive(Debug, Default)]
pub(super) struct EvictionBackoff(Mutex<HashMap<EvictionKey, EvictionStreak>>);

impl EvictionBackoff {
    fn streaks(&self) -> MutexGuard<'_, HashMap<EvictionKey, EvictionStreak>> {
        self.0.lock()
    }

    /// Whether a pod may be evicted yet. A replacement that also fails waits as long as the streak
    /// has lasted, so a late plugin is used soon and a missing one causes little churn.
    fn is_due(&self, pod: &Pod, now: Timestamp) -> bool {
        let Some((key, created)) = eviction_key(pod).zip(created_at(pod)) else {
            return true;
        };
        let streaks = self.streaks();
        let streak = streaks.get(&key).filter(|streak| streak.continues(created));
        streak.is_none_or(|streak| {
            now.duration_since(created) >= created.duration_since(streak.first)
        })
    }

    fn record(&self, pod: &Pod, now: Timestamp) {
        let mut streaks = self.streaks();
        streaks.retain(|_, streak| now.duration_since(streak.last) < HISTORY_TTL);
        let Some((key, created)) = eviction_key(pod).zip(created_at(pod)) else {
            return;
        };
        let streak = streaks.get(&key).filter(|streak| streak.continues(created));
        let first = streak.map_or(now, |streak| streak.first);
        streaks.insert(key, EvictionStreak { first, last: now });
    }
}

/// Selects pending pods, which include all candidates and few others.
pub(super) fn pending_pods() -> watcher::Config {
    watcher::Config::default().fields("status.phase=Pending")
}

/// Returns the cache key of a scheduled pod that requests redirection. Unscheduled pods are not
/// cached: they have not started, and losing a zone can create tens of thousands.
pub(super) fn cache_key(pod: &Pod) -> Option<String> {
    let is_annotated = pod.annotations().contains_key(REDIRECTION);
    let is_scheduled = pod.spec.as_ref()?.node_name.is_some();
    (is_annotated && is_scheduled)
        .then(|| format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any()))
}

pub(super) async fn reconcile(
    client: Client,
    pending: CachedObjects<Pod>,
    evictions: Arc<EvictionBackoff>,
) -> Result<(), kube::Error> {
    let reporter = Reporter {
        controller: REPORTER.to_owned(),
        instance: None,
    };
    let recorder = Recorder::new(client.clone(), reporter);
    let mut failed = None;
    let candidates = pending.into_iter().filter(|(_, pod)| should_evict(pod));
    let mut candidates: Vec<_> = candidates.collect();
    // Oldest first, so that a stream of new pods cannot starve the others.
    candidates.sort_by_key(|(_, pod)| created_at(pod));
    for (name, pod) in candidates {
        if !evictions.is_due(&pod, Timestamp::now()) {
            continue;
        }
        let evicted = evict(&client, &pod).await;
        let is_evicted = evicted.is_ok();
        match evicted {
            Ok(()) => {
                evictions.record(&pod, Timestamp::now());
                let note = event_note(&pod);
                info!(pod = name, "{note}");
                let event = Event {
                    type_: EventType::Warning,
                    reason: "NotRedirected".to_owned(),
                    note: Some(note),
                    action: "Evict".to_owned(),
                    secondary: None,
                };
                if let Err(error) = recorder.publish(&event, &pod.object_ref(&())).await {
                    debug!(%error, "cannot publish an event");
                }
            }
            // The pod was deleted or replaced, or its disruption budget forbids the eviction for
            // now.
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409 | 429) => {}
            // One failed eviction must not block the others.
            Err(error) => {
                debug!(pod = name, %error, "cannot evict the pod");
                failed.get_or_insert(error);
            }
        }
        tokio::time::sleep(EVICTION_INTERVAL).await;
        // Other pods may have started meanwhile, or the leader may have changed. The next run
        // checks.
        if is_evicted {
            break;
        }
    }
    failed.map_or(Ok(()), Err)
}

/// Whether a pod cannot start for lack of redirection, and has an owner that would replace it.
fn should_evict(pod: &Pod) -> bool {
    let has_owner = owner(pod).is_some();
    let status = pod.status.as_ref();
    let containers = status.and_then(|status| status.init_container_statuses.as_ref());
    let mut containers = containers.into_iter().flatten();
    let failed_check = |container: &ContainerStatus| {
        let Some(terminated) =
            termination(container).filter(|terminated| terminated.exit_code == 1)
        else {
            return false;
        };
        let message = terminated.message.as_deref().unwrap_or_default();
        let mut checks = CHECK_CONTAINERS.iter();
        checks.any(|(name, text)| container.name == *name && message.contains(text))
    };
    has_owner && pod.metadata.deletion_timestamp.is_none() && containers.any(failed_check)
}

/// Returns the controller that would replace the pod.
fn owner(pod: &Pod) -> Option<&OwnerReference> {
    let mut owners = pod.owner_references().iter();
    owners.find(|owner| owner.controller == Some(true))
}

fn runtime_class(pod: &Pod) -> Option<&String> {
    pod.spec.as_ref()?.runtime_class_name.as_ref()
}

fn eviction_key(pod: &Pod) -> Option<EvictionKey> {
    let node = || pod.spec.as_ref()?.node_name.as_ref();
    let scope = runtime_class(pod).or_else(node);
    Some((owner(pod)?.uid.clone(), scope.cloned()))
}

fn created_at(pod: &Pod) -> Option<Timestamp> {
    let created = pod.metadata.creation_timestamp.as_ref();
    created.map(|created| created.0)
}

/// Returns the note of the eviction event.
fn event_note(pod: &Pod) -> String {
    match runtime_class(pod) {
        None => format!("evicted: {REASON}"),
        Some(class) => format!(
            "evicted: {REASON}. If the runtime class `{class}` runs its own kernel, the node cannot redirect the pod: \
             set config.maille.dev/node-redirection: disabled to redirect inside the pod"
        ),
    }
}

/// Returns the last termination of a container that is not running.
fn termination(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    let state = container.state.as_ref()?;
    if state.running.is_some() {
        return None;
    }
    let last_state = || container.last_state.as_ref()?.terminated.as_ref();
    state.terminated.as_ref().or_else(last_state)
}

/// Evicts a pod by UID, because another pod may have taken its name. `Api::evict` serializes its
/// options under a field name that the API server ignores.
async fn evict(client: &Client, pod: &Pod) -> Result<(), kube::Error> {
    let (namespace, name) = (pod.namespace().unwrap_or_default(), pod.name_any());
    let eviction = json!({
        "apiVersion": "policy/v1",
        "kind": "Eviction",
        "metadata": {"name": name, "namespace": namespace},
        "deleteOptions": {"preconditions": {"uid": pod.metadata.uid}},
    });
    let pods: Api<Pod> = Api::namespaced(client.clone(), &namespace);
    let parameters = PostParams::default();
    let evicted = pods.create_subresource::<_, Value>("eviction", &name, &parameters, &eviction);
    evicted.await.map(drop)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use http::StatusCode;
    use tokio::sync::mpsc;

    use super::*;
    use crate::stub;

    /// The termination message of a sidecar whose traffic is not redirected.
    const TERMINATION_MESSAGE: &str =
        "maille-proxy: the traffic here is not redirected to the sidecar: …";

    /// Returns a pod whose sidecar is crash-looping for lack of redirection.
    fn pod(name: &str, change: impl FnOnce(&mut Value)) -> Pod {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "r", "controller": true});
        let sidecar = json!({
            "name": "maille-proxy", "image": "", "imageID": "", "ready": false, "restartCount": 1,
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 1, "message": TERMINATION_MESSAGE}},
        });
        let mut pod = json!({
            "metadata": {
                "name": name, "namespace": "shop", "uid": format!("uid of {name}"),
                "annotations": {REDIRECTION: "--mode=pod"}, "ownerReferences": [owner],
            },
            "spec": {"containers": [], "nodeName": "a"},
            "status": {"phase": "Pending", "initContainerStatuses": [sidecar]},
        });
        change(&mut pod);
        serde_json::from_value(pod).unwrap()
    }

    #[test]
    fn only_owned_pods_without_redirection_are_evicted() {
        let check = |change: fn(&mut Value), expected: bool| {
            let pod = pod("web", change);
            assert_eq!(should_evict(&pod), expected, "{pod:?}");
        };
        fn sidecar(pod: &mut Value) -> &mut Value {
            &mut pod["status"]["initContainerStatuses"][0]
        }
        check(|_| (), true);
        check(
            |pod| {
                sidecar(pod)["state"] =
                    json!({"terminated": {"exitCode": 1, "message": TERMINATION_MESSAGE}})
            },
            true,
        );
        check(
            |pod| {
                sidecar(pod)["name"] = json!("maille-init");
                sidecar(pod)["lastState"]["terminated"]["message"] = json!(null);
            },
            true,
        );
        check(
            |pod| sidecar(pod)["lastState"]["terminated"]["message"] = json!("no such file"),
            false,
        );
        // The pod's network was recreated with the plugin.
        check(|pod| sidecar(pod)["state"] = json!({"running": {}}), false);
        check(|pod| sidecar(pod)["name"] = json!("migrate"), false);
        check(|pod| pod["metadata"]["ownerReferences"] = json!([]), false);
        check(
            |pod| pod["metadata"]["deletionTimestamp"] = json!("2026-01-02T03:04:05Z"),
            false,
        );
    }

    #[test]
    fn unscheduled_pod_is_not_cached() {
        assert_eq!(cache_key(&pod("web", |_| ())).as_deref(), Some("shop/web"));
        let unscheduled = pod("web", |pod| pod["spec"]["nodeName"] = json!(null));
        assert_eq!(cache_key(&unscheduled), None);
    }

    /// Returns such a pod with the given creation time.
    fn pod_created_at(created: Timestamp, change: impl FnOnce(&mut Value)) -> Pod {
        pod("web", |pod| {
            pod["metadata"]["creationTimestamp"] = json!(created.to_string());
            change(pod);
        })
    }

    #[test]
    fn futile_evictions_back_off() {
        let second = SignedDuration::from_secs(1);
        let start: Timestamp = "2026-01-02T03:04:05Z".parse().unwrap();
        let evictions = EvictionBackoff::default();
        let (mut now, mut count) = (start, 0);
        while now.duration_since(start) < SignedDuration::from_hours(12) {
            let next = pod_created_at(now, |_| ());
            now += second;
            while !evictions.is_due(&next, now) {
                now += second;
            }
            evictions.record(&next, now);
            now += second;
            count += 1;
        }
        assert!((10..20).contains(&count), "{count}");
    }

    #[test]
    fn only_the_replacement_of_an_evicted_pod_waits() {
        let start: Timestamp = "2026-01-02T03:04:05Z".parse().unwrap();
        let after = |seconds| start + SignedDuration::from_secs(seconds);
        let evictions = EvictionBackoff::default();
        evictions.record(&pod_created_at(start, |_| ()), after(5));
        let check = |created: i64, change: fn(&mut Value), expected: bool| {
            let pod = pod_created_at(after(created), change);
            let found = evictions.is_due(&pod, after(created + 3));
            assert_eq!(found, expected, "{created}: {pod:?}");
        };
        check(15, |_| (), false);
        // Created together with the evicted pod.
        check(1, |_| (), true);
        // Created too late to be its replacement.
        check(600, |_| (), true);
        check(15, |pod| pod["spec"]["nodeName"] = json!("b"), true);
        check(
            15,
            |pod| pod["metadata"]["ownerReferences"][0]["uid"] = json!("s"),
            true,
        );

        // A runtime class has the same kernel on every node.
        let kata = |pod: &mut Value| pod["spec"]["runtimeClassName"] = json!("kata");
        let first = pod_created_at(start, kata);
        assert!(event_note(&first).contains("node-redirection"));
        evictions.record(&first, after(5));
        let elsewhere = pod_created_at(after(15), |pod| {
            kata(pod);
            pod["spec"]["nodeName"] = json!("b");
        });
        assert!(!evictions.is_due(&elsewhere, after(18)));
    }

    #[tokio::test]
    async fn eviction_history_persists_across_runs() {
        let (sender, mut requests) = mpsc::unbounded_channel();
        let client = stub::client(move |path, _| {
            sender.send(path.contains("/events")).unwrap();
            (StatusCode::CREATED, json!({}))
        });
        let evictions = Arc::new(EvictionBackoff::default());
        let mut evicts = async |created: Timestamp| {
            let pods = [(
                "shop/web".to_owned(),
                Arc::new(pod_created_at(created, |_| ())),
            )];
            let pods = pods.into_iter().collect();
            let event = async { while requests.recv().await != Some(true) {} };
            tokio::select! {
                result = reconcile(client.clone(), pods, Arc::clone(&evictions)) => {
                    result.unwrap();
                    false
                }
                () = event => true,
            }
        };
        let now = Timestamp::now();
        assert!(evicts(now).await);
        assert!(!evicts(now + SignedDuration::from_secs(30)).await);
    }

    #[tokio::test]
    async fn oldest_pod_is_evicted_first_and_by_uid() {
        let (sender, mut requests) = mpsc::unbounded_channel();
        let client = stub::client(move |path, sent| {
            sender.send((path.to_owned(), sent)).unwrap();
            (StatusCode::CREATED, json!({}))
        });
        let unowned = pod("a-lone", |pod| {
            pod["metadata"]["ownerReferences"] = json!([]);
        });
        let created = |name: &str, day: &str| {
            pod(name, |pod| {
                pod["metadata"]["creationTimestamp"] = json!(format!("2026-01-{day}T03:04:05Z"));
            })
        };
        let pods = [unowned, created("a-young", "03"), created("b-late", "02")].into_iter();
        let pods = pods.map(|pod| (cache_key(&pod).unwrap(), Arc::new(pod)));
        let (path, eviction) = tokio::select! {
            result = reconcile(client, pods.collect(), Arc::default()) => panic!("no pod was evicted: {result:?}"),
            first = requests.recv() => first.unwrap(),
        };
        assert_eq!(path, "/api/v1/namespaces/shop/pods/b-late/eviction");
        let uid = &eviction["deleteOptions"]["preconditions"]["uid"];
        assert_eq!(uid, "uid of b-late");
    }
}
