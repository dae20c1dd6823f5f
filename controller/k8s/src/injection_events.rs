//! Kubernetes events about injection, published on the pod's owner. The author of a Deployment
//! never sees the admission warnings that its ReplicaSet gets.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use prometheus_client::metrics::counter::Counter;
use serde_json::Value;
use tokio::sync::mpsc;
use tracing::debug;

use super::client::event_note::event_note;
use controller_core::util::supervise::Stage;

/// Events that wait for the API server. A larger burst adds no information.
const QUEUE_CAPACITY: usize = 256;
/// Repeats for an owner are suppressed for this long, so a rollout of 100 pods is one event.
const DEDUP_WINDOW: Duration = Duration::from_secs(300);
/// The limit on events per window. Any caller of the webhook can make up owners, and the API server
/// stores each event for an hour.
const MAX_TRACKED: usize = 4_096;
/// An unresponsive API server must not block later events.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);
/// The reporting controller of the events.
const REPORTER: &str = "maille.dev/injector";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum InjectionEventKind {
    Injected,
    Skipped,
    /// A NetworkPolicy would block the meshed pod.
    CutOff,
}

struct InjectionEvent {
    owner: ObjectReference,
    outcome: InjectionEventKind,
    text: String,
}

/// A handle to the background task that publishes events.
#[derive(Debug, Clone)]
pub struct EventPublisher {
    queue: mpsc::Sender<InjectionEvent>,
    dropped: Counter,
}

impl EventPublisher {
    /// Starts the task, which runs until the stage stops.
    pub fn start(stage: &Stage, client: Client, dropped: Counter) -> Self {
        let (queue, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let publishing = publish_loop(client, receiver, dropped.clone());
        stage.spawn_until_stopped("injection events", publishing);
        Self { queue, dropped }
    }

    /// Queues an event for the pod's owner. Skips a pod without one, whose creator sees the
    /// warning.
    pub fn publish(&self, namespace: &str, pod: &Value, outcome: InjectionEventKind, text: String) {
        let owners = pod["metadata"]["ownerReferences"].as_array();
        let mut owners = owners.into_iter().flatten();
        let Some(owner) = owners.find(|owner| owner["controller"] == true) else {
            return;
        };
        let text_of = |name: &str| owner[name].as_str().map(str::to_owned);
        let owner = ObjectReference {
            api_version: text_of("apiVersion"),
            kind: text_of("kind"),
            name: text_of("name"),
            uid: text_of("uid"),
            namespace: Some(namespace.to_owned()),
            ..ObjectReference::default()
        };
        let event = InjectionEvent {
            owner,
            outcome,
            text,
        };
        if self.queue.try_send(event).is_err() {
            self.dropped.inc();
        }
    }
}

async fn publish_loop(
    client: Client,
    mut receiver: mpsc::Receiver<InjectionEvent>,
    dropped: Counter,
) {
    let reporter = Reporter {
        controller: REPORTER.to_owned(),
        instance: None,
    };
    let recorder = Recorder::new(client, reporter);
    let mut recent: BTreeMap<(String, InjectionEventKind), Instant> = BTreeMap::new();
    while let Some(pending) = receiver.recv().await {
        let (owner, outcome) = (pending.owner, pending.outcome);
        let key = (owner.uid.clone().unwrap_or_default(), outcome);
        if recent.get(&key).is_some_and(is_recent) {
            continue;
        }
        if !has_capacity(&mut recent) {
            dropped.inc();
            continue;
        }
        let (type_, reason) = match outcome {
            InjectionEventKind::Injected => (EventType::Normal, "Injected"),
            InjectionEventKind::Skipped => (EventType::Warning, "InjectionSkipped"),
            InjectionEventKind::CutOff => (EventType::Warning, "BlockedByNetworkPolicy"),
        };
        let event = Event {
            type_,
            reason: reason.to_owned(),
            note: Some(event_note(&pending.text)),
            action: "Inject".to_owned(),
            secondary: None,
        };
        let published =
            tokio::time::timeout(PUBLISH_TIMEOUT, recorder.publish(&event, &owner)).await;
        match published.unwrap_or_else(|elapsed| Err(kube::Error::Service(Box::new(elapsed)))) {
            Ok(()) => drop(recent.insert(key, Instant::now())),
            Err(error) => {
                debug!(%error, "cannot publish the injection event; retrying with the owner's next pod")
            }
        }
    }
}

fn is_recent(at: &Instant) -> bool {
    at.elapsed() < DEDUP_WINDOW
}

/// Returns whether another event may be published, evicting expired entries if necessary.
fn has_capacity(recent: &mut BTreeMap<(String, InjectionEventKind), Instant>) -> bool {
    if recent.len() >= MAX_TRACKED {
        recent.retain(|_, at| is_recent(at));
    }
    recent.len() < MAX_TRACKED
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use http::StatusCode;
    use serde_json::json;

    use super::*;
    use crate::stub;

    #[tokio::test]
    async fn failed_event_is_retried_with_the_next_pod_and_then_deduplicated() {
        let requests = Arc::new(AtomicU32::new(0));
        let count = Arc::clone(&requests);
        let client = stub::client(
            move |_, event| match count.fetch_add(1, Ordering::Relaxed) {
                0 => (StatusCode::INTERNAL_SERVER_ERROR, json!({})),
                _ if event["note"].as_str().unwrap().len() > 1_024 => {
                    (StatusCode::UNPROCESSABLE_ENTITY, json!({}))
                }
                _ => (StatusCode::CREATED, event),
            },
        );
        let (queue, receiver) = mpsc::channel(3);
        for _ in 0..3 {
            let owner = ObjectReference {
                name: Some("web".to_owned()),
                namespace: Some("shop".to_owned()),
                uid: Some("u".to_owned()),
                ..ObjectReference::default()
            };
            let sent = queue.try_send(InjectionEvent {
                owner,
                outcome: InjectionEventKind::Injected,
                text: "a warning; ".repeat(200),
            });
            assert!(sent.is_ok());
        }
        drop(queue);
        publish_loop(client, receiver, Counter::default()).await;
        assert_eq!(requests.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn tracked_owners_are_bounded() {
        let now = Instant::now();
        let owners =
            (0..MAX_TRACKED).map(|owner| ((owner.to_string(), InjectionEventKind::Injected), now));
        let mut recent: BTreeMap<_, _> = owners.collect();
        assert!(!has_capacity(&mut recent));
        *recent.values_mut().next().unwrap() = now.checked_sub(DEDUP_WINDOW).unwrap();
        assert!(has_capacity(&mut recent));
    }
}
