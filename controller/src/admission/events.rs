//! What became of a pod, told to its owner: whoever wrote a Deployment never sees a warning that its ReplicaSet got.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use kube::runtime::events::{Event, EventType, Recorder, Reporter};
use prometheus_client::metrics::counter::Counter;
use serde_json::Value;
use tokio::sync::mpsc;
use tracing::debug;

use crate::supervise::Stage;

/// Events that wait for the API server. More than these in one moment say nothing new.
const QUEUE: usize = 256;
/// An owner is told the same thing so often: a rollout of a hundred pods is one event.
const REPEAT: Duration = Duration::from_secs(300);
/// How many owners are told something in that time. Whoever reaches the webhook can name owners, and the API server keeps each event for an hour.
const REMEMBERED: usize = 4_096;
/// A server that does not answer must not hold up what comes after.
const LIMIT: Duration = Duration::from_secs(5);
/// Whose events they are.
const REPORTER: &str = "maille.dev/injector";

/// What can be told.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Told {
    Injected,
    Skipped,
}

struct News {
    owner: ObjectReference,
    what: Told,
    text: String,
}

/// Tells owners, in its own time.
#[derive(Debug, Clone)]
pub(super) struct Events {
    queue: mpsc::Sender<News>,
    dropped: Counter,
}

impl Events {
    /// Tells until the stage stops.
    pub(super) fn start(stage: &Stage, client: Client, dropped: Counter) -> Self {
        let (queue, news) = mpsc::channel(QUEUE);
        let stopping = stage.stopping();
        let telling = tell(client, news, dropped.clone());
        stage.vital("injection events", async move {
            tokio::select! {
                () = stopping.cancelled() => {}
                () = telling => {}
            }
        });
        Self { queue, dropped }
    }

    /// Of a pod that nobody owns nothing is told: whoever makes it gets the warning.
    pub(super) fn tell(&self, namespace: &str, pod: &Value, what: Told, text: String) {
        let owners = pod["metadata"]["ownerReferences"].as_array();
        let Some(owner) = owners
            .into_iter()
            .flatten()
            .find(|one| one["controller"] == true)
        else {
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
        if self.queue.try_send(News { owner, what, text }).is_err() {
            self.dropped.inc();
        }
    }
}

async fn tell(client: Client, mut news: mpsc::Receiver<News>, dropped: Counter) {
    let reporter = Reporter {
        controller: REPORTER.to_owned(),
        instance: None,
    };
    let recorder = Recorder::new(client, reporter);
    let mut told: BTreeMap<(String, Told), Instant> = BTreeMap::new();
    while let Some(News { owner, what, text }) = news.recv().await {
        let key = (owner.uid.clone().unwrap_or_default(), what);
        if told.get(&key).is_some_and(is_fresh) {
            continue;
        }
        if !has_room(&mut told) {
            dropped.inc();
            continue;
        }
        let (type_, reason) = match what {
            Told::Injected => (EventType::Normal, "Injected"),
            Told::Skipped => (EventType::Warning, "InjectionSkipped"),
        };
        let event = Event {
            type_,
            reason: reason.to_owned(),
            note: Some(text),
            action: "Inject".to_owned(),
            secondary: None,
        };
        let published = tokio::time::timeout(LIMIT, recorder.publish(&event, &owner)).await;
        match published.unwrap_or_else(|late| Err(kube::Error::Service(Box::new(late)))) {
            Ok(()) => drop(told.insert(key, Instant::now())),
            Err(error) => {
                debug!(%error, "cannot publish the injection event; retrying with the owner's next pod")
            }
        }
    }
}

fn is_fresh(at: &Instant) -> bool {
    at.elapsed() < REPEAT
}

/// Whether one more owner can be told something.
fn has_room(told: &mut BTreeMap<(String, Told), Instant>) -> bool {
    if told.len() >= REMEMBERED {
        told.retain(|_, at| is_fresh(at));
    }
    told.len() < REMEMBERED
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use http::StatusCode;
    use serde_json::json;

    use super::*;
    use crate::k8s::stub;

    #[tokio::test]
    async fn an_event_that_was_not_taken_is_told_with_the_next_pod_and_one_that_was_is_not() {
        let asked = Arc::new(AtomicU32::new(0));
        let count = Arc::clone(&asked);
        let client = stub::client(
            move |_, event| match count.fetch_add(1, Ordering::Relaxed) {
                0 => (StatusCode::INTERNAL_SERVER_ERROR, json!({})),
                _ => (StatusCode::CREATED, event),
            },
        );
        let (queue, news) = mpsc::channel(3);
        for _ in 0..3 {
            let owner = ObjectReference {
                name: Some("web".to_owned()),
                namespace: Some("shop".to_owned()),
                uid: Some("u".to_owned()),
                ..ObjectReference::default()
            };
            let (what, text) = (Told::Injected, "sidecar injected".to_owned());
            let sent = queue.try_send(News { owner, what, text });
            assert!(sent.is_ok());
        }
        drop(queue);
        tell(client, news, Counter::default()).await;
        assert_eq!(asked.load(Ordering::Relaxed), 2);
    }

    #[test]
    fn however_many_owners_are_named_a_few_are_told() {
        let now = Instant::now();
        let owners = (0..REMEMBERED).map(|owner| ((owner.to_string(), Told::Injected), now));
        let mut told: BTreeMap<_, _> = owners.collect();
        assert!(!has_room(&mut told));
        *told.values_mut().next().unwrap() = now.checked_sub(REPEAT).unwrap();
        assert!(has_room(&mut told));
    }
}
