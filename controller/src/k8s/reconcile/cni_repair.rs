//! Pods that came to their node before its plugin did: nothing redirects their traffic, and to start their containers again does not help. They make room
//! for others, which whoever has made them makes in their place.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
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

use crate::k8s::cache::Objects;

/// The annotation by which a pod asks its node to redirect it.
const REDIRECTION: &str = "maille.dev/redirection";
/// Which containers look whether it was done, and what is among their last words where it was not. `maille-init` looks for nothing else there.
const WITNESSES: [(&str, &str); 2] = [("maille-proxy", "is not redirected"), ("maille-init", "")];
/// Between two evictions: a node whose plugin never comes must not keep the whole cluster busy.
const PACE: Duration = Duration::from_secs(1);
/// Whoever makes the next pod has made it by then.
const REPLACED: SignedDuration = SignedDuration::from_mins(1);
/// How long an eviction is remembered. Where it never helps all begins anew after that: a few evictions a day.
const REMEMBERED: SignedDuration = SignedDuration::from_hours(24);
/// Whose events they are.
const REPORTER: &str = "maille.dev/redirection";
const WHY: &str = "the CNI plugin was not installed on the node when this pod was created, and only new pods are redirected (see docs/guides/cni.md)";

/// The uid of whoever makes the pods, and why they may not be redirected: by a runtime class with a kernel of its own on all nodes, else by their node.
type Cause = (String, Option<String>);

/// Evictions one after another: the next pod was made in the place of the last.
#[derive(Debug)]
struct Row {
    first: Timestamp,
    last: Timestamp,
}

impl Row {
    fn goes_on_with(&self, made: Timestamp) -> bool {
        made.duration_since(self.last) < REPLACED
    }
}

/// What became of earlier pods.
#[derive(Debug, Default)]
pub(super) struct Evictions(Mutex<HashMap<Cause, Row>>);

impl Evictions {
    fn rows(&self) -> MutexGuard<'_, HashMap<Cause, Row>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a pod is to go by now. One in the place of another that fares no better stays for as long as others went in vain: a plugin that is late is soon
    /// made use of, and one that never comes keeps nobody busy.
    fn is_due(&self, pod: &Pod, now: Timestamp) -> bool {
        let Some((cause, made)) = cause(pod).zip(made(pod)) else {
            return true;
        };
        let rows = self.rows();
        let row = rows.get(&cause).filter(|row| row.goes_on_with(made));
        row.is_none_or(|row| now.duration_since(made) >= made.duration_since(row.first))
    }

    fn remember(&self, pod: &Pod, now: Timestamp) {
        let mut rows = self.rows();
        rows.retain(|_, row| now.duration_since(row.last) < REMEMBERED);
        let Some((cause, made)) = cause(pod).zip(made(pod)) else {
            return;
        };
        let row = rows.get(&cause).filter(|row| row.goes_on_with(made));
        let first = row.map_or(now, |row| row.first);
        rows.insert(cause, Row { first, last: now });
    }
}

/// Pods that have not begun: among them are all that we look for, and few others.
pub(super) fn waiting() -> watcher::Config {
    watcher::Config::default().fields("status.phase=Pending")
}

/// By what such a pod is known; of others nothing is kept, nor of those without a node: nothing has begun there, and where a zone is lost they are tens of
/// thousands.
pub(super) fn key(pod: &Pod) -> Option<String> {
    let is_asked = pod.annotations().contains_key(REDIRECTION);
    let is_placed = pod.spec.as_ref()?.node_name.is_some();
    (is_asked && is_placed)
        .then(|| format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any()))
}

pub(super) async fn keep(
    client: Client,
    waiting: Objects<Pod>,
    evictions: Arc<Evictions>,
) -> Result<(), kube::Error> {
    let reporter = Reporter {
        controller: REPORTER.to_owned(),
        instance: None,
    };
    let recorder = Recorder::new(client.clone(), reporter);
    let mut failed = None;
    let going = waiting.into_iter().filter(|(_, pod)| is_to_go(pod));
    let mut going: Vec<_> = going.collect();
    // Whoever makes such pods all day holds up nobody else's.
    going.sort_by_key(|(_, pod)| made(pod));
    for (name, pod) in going {
        if !evictions.is_due(&pod, Timestamp::now()) {
            continue;
        }
        let evicted = evict(&client, &pod).await;
        let is_evicted = evicted.is_ok();
        match evicted {
            Ok(()) => {
                evictions.remember(&pod, Timestamp::now());
                let note = note(&pod);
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
            // It has gone, another has its name, or its disruption budget wants it to stay for now.
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409 | 429) => {}
            // One that may not be evicted keeps no other from it.
            Err(error) => {
                debug!(pod = name, %error, "cannot evict the pod");
                failed.get_or_insert(error);
            }
        }
        tokio::time::sleep(PACE).await;
        // Others may have begun meanwhile, or another controller leads: the next look knows.
        if is_evicted {
            break;
        }
    }
    failed.map_or(Ok(()), Err)
}

/// Whether a pod cannot begin since nothing redirects it, and somebody would make another.
fn is_to_go(pod: &Pod) -> bool {
    let is_replaced = owner(pod).is_some();
    let status = pod.status.as_ref();
    let containers = status.and_then(|status| status.init_container_statuses.as_ref());
    let mut containers = containers.into_iter().flatten();
    let says_so = |container: &ContainerStatus| {
        let Some(end) = end(container).filter(|end| end.exit_code == 1) else {
            return false;
        };
        let said = end.message.as_deref().unwrap_or_default();
        let mut witnesses = WITNESSES.iter();
        witnesses.any(|(name, words)| container.name == *name && said.contains(words))
    };
    is_replaced && pod.metadata.deletion_timestamp.is_none() && containers.any(says_so)
}

/// Who makes the next one.
fn owner(pod: &Pod) -> Option<&OwnerReference> {
    let mut owners = pod.owner_references().iter();
    owners.find(|owner| owner.controller == Some(true))
}

fn runtime_class(pod: &Pod) -> Option<&String> {
    pod.spec.as_ref()?.runtime_class_name.as_ref()
}

fn cause(pod: &Pod) -> Option<Cause> {
    let node = || pod.spec.as_ref()?.node_name.as_ref();
    let place = runtime_class(pod).or_else(node);
    Some((owner(pod)?.uid.clone(), place.cloned()))
}

fn made(pod: &Pod) -> Option<Timestamp> {
    let made = pod.metadata.creation_timestamp.as_ref();
    made.map(|made| made.0)
}

/// What its owner gets to know.
fn note(pod: &Pod) -> String {
    match runtime_class(pod) {
        None => format!("evicted: {WHY}"),
        Some(class) => format!(
            "evicted: {WHY}. If the runtime class `{class}` runs its own kernel, the node cannot redirect the pod: \
             set config.maille.dev/node-redirection: disabled to redirect inside the pod"
        ),
    }
}

/// How a container ended that does not run.
fn end(container: &ContainerStatus) -> Option<&ContainerStateTerminated> {
    let now = container.state.as_ref()?;
    if now.running.is_some() {
        return None;
    }
    let before = || container.last_state.as_ref()?.terminated.as_ref();
    now.terminated.as_ref().or_else(before)
}

/// `Api::evict` writes its options under a name that the API server does not read, and they matter: another pod may have the name by now.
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
    use crate::k8s::stub;

    /// The last words of a sidecar that found nothing redirected.
    const SAID: &str = "maille-proxy: the traffic here is not redirected to the sidecar: …";

    /// One whose sidecar found nothing redirected, and waits to be started again.
    fn pod(name: &str, change: impl FnOnce(&mut Value)) -> Pod {
        let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "r", "controller": true});
        let sidecar = json!({
            "name": "maille-proxy", "image": "", "imageID": "", "ready": false, "restartCount": 1,
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 1, "message": SAID}},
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
    fn only_a_pod_that_no_node_redirects_and_that_is_replaced_goes() {
        let check = |change: fn(&mut Value), expected: bool| {
            let pod = pod("web", change);
            assert_eq!(is_to_go(&pod), expected, "{pod:?}");
        };
        fn sidecar(pod: &mut Value) -> &mut Value {
            &mut pod["status"]["initContainerStatuses"][0]
        }
        check(|_| (), true);
        check(
            |pod| sidecar(pod)["state"] = json!({"terminated": {"exitCode": 1, "message": SAID}}),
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
        // Its network was made anew, with the plugin.
        check(|pod| sidecar(pod)["state"] = json!({"running": {}}), false);
        check(|pod| sidecar(pod)["name"] = json!("migrate"), false);
        check(|pod| pod["metadata"]["ownerReferences"] = json!([]), false);
        check(
            |pod| pod["metadata"]["deletionTimestamp"] = json!("2026-01-02T03:04:05Z"),
            false,
        );
    }

    #[test]
    fn of_a_pod_that_waits_for_a_node_nothing_is_kept() {
        assert_eq!(key(&pod("web", |_| ())).as_deref(), Some("shop/web"));
        let waits = pod("web", |pod| pod["spec"]["nodeName"] = json!(null));
        assert_eq!(key(&waits), None);
    }

    /// One of these that was made then.
    fn made_at(made: Timestamp, change: impl FnOnce(&mut Value)) -> Pod {
        pod("web", |pod| {
            pod["metadata"]["creationTimestamp"] = json!(made.to_string());
            change(pod);
        })
    }

    #[test]
    fn where_no_eviction_helps_they_become_few() {
        let second = SignedDuration::from_secs(1);
        let begin: Timestamp = "2026-01-02T03:04:05Z".parse().unwrap();
        let evictions = Evictions::default();
        let (mut now, mut count) = (begin, 0);
        while now.duration_since(begin) < SignedDuration::from_hours(12) {
            let next = made_at(now, |_| ());
            now += second;
            while !evictions.is_due(&next, now) {
                now += second;
            }
            evictions.remember(&next, now);
            now += second;
            count += 1;
        }
        assert!((10..20).contains(&count), "{count}");
    }

    #[test]
    fn only_a_pod_in_the_place_of_an_evicted_one_has_to_wait() {
        let begin: Timestamp = "2026-01-02T03:04:05Z".parse().unwrap();
        let after = |seconds| begin + SignedDuration::from_secs(seconds);
        let evictions = Evictions::default();
        evictions.remember(&made_at(begin, |_| ()), after(5));
        let check = |made: i64, change: fn(&mut Value), expected: bool| {
            let pod = made_at(after(made), change);
            let found = evictions.is_due(&pod, after(made + 3));
            assert_eq!(found, expected, "{made}: {pod:?}");
        };
        check(15, |_| (), false);
        // It came with the other.
        check(1, |_| (), true);
        // Nobody has waited with it since.
        check(600, |_| (), true);
        check(15, |pod| pod["spec"]["nodeName"] = json!("b"), true);
        check(
            15,
            |pod| pod["metadata"]["ownerReferences"][0]["uid"] = json!("s"),
            true,
        );

        // Its kernel is the same on every node.
        let kata = |pod: &mut Value| pod["spec"]["runtimeClassName"] = json!("kata");
        let first = made_at(begin, kata);
        assert!(note(&first).contains("node-redirection"));
        evictions.remember(&first, after(5));
        let elsewhere = made_at(after(15), |pod| {
            kata(pod);
            pod["spec"]["nodeName"] = json!("b");
        });
        assert!(!evictions.is_due(&elsewhere, after(18)));
    }

    #[tokio::test]
    async fn what_was_evicted_is_remembered_from_look_to_look() {
        let (notes, mut written) = mpsc::unbounded_channel();
        let client = stub::client(move |path, _| {
            notes.send(path.contains("/events")).unwrap();
            (StatusCode::CREATED, json!({}))
        });
        let evictions = Arc::new(Evictions::default());
        let mut evicts = async |made: Timestamp| {
            let pods = [("shop/web".to_owned(), Arc::new(made_at(made, |_| ())))];
            let pods = pods.into_iter().collect();
            let event = async { while written.recv().await != Some(true) {} };
            tokio::select! {
                kept = keep(client.clone(), pods, Arc::clone(&evictions)) => {
                    kept.unwrap();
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
    async fn the_oldest_is_evicted_first_and_by_its_uid() {
        let (notes, mut written) = mpsc::unbounded_channel();
        let client = stub::client(move |path, sent| {
            notes.send((path.to_owned(), sent)).unwrap();
            (StatusCode::CREATED, json!({}))
        });
        let lone = pod("a-lone", |pod| {
            pod["metadata"]["ownerReferences"] = json!([]);
        });
        let made = |name: &str, day: &str| {
            pod(name, |pod| {
                pod["metadata"]["creationTimestamp"] = json!(format!("2026-01-{day}T03:04:05Z"));
            })
        };
        let pods = [lone, made("a-young", "03"), made("b-late", "02")].into_iter();
        let pods = pods.map(|pod| (key(&pod).unwrap(), Arc::new(pod)));
        let (path, eviction) = tokio::select! {
            kept = keep(client, pods.collect(), Arc::default()) => panic!("nobody was evicted: {kept:?}"),
            first = written.recv() => first.unwrap(),
        };
        assert_eq!(path, "/api/v1/namespaces/shop/pods/b-late/eviction");
        let uid = &eviction["deleteOptions"]["preconditions"]["uid"];
        assert_eq!(uid, "uid of b-late");
    }
}
