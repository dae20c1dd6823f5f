#![allow(clippy::unwrap_used)]

use serde_json::{Value, json};

use super::*;
use crate::stub;

/// The API server accepts this time, and `k8s_openapi` does not.
const LAST_SECOND: &str = "9999-12-31T23:59:59Z";

fn pod(name: &str, version: u64) -> Value {
    json!({
        "metadata": {
            "namespace": "shop", "name": name, "uid": name, "resourceVersion": version.to_string(),
            "deletionTimestamp": LAST_SECOND, "managedFields": [{"time": LAST_SECOND}],
        },
        "spec": {"containers": []},
        "status": {
            "startTime": LAST_SECOND, "podIPs": [{"ip": "10.0.0.7"}],
            "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": LAST_SECOND}],
        },
    })
}

fn source(client: Client) -> PodSource {
    PodSource {
        client,
        trust_domain: "mesh.local".to_owned(),
        linkerd_domain: None,
    }
}

fn watcher(client: Client) -> PodWatcher {
    PodWatcher::new(source(client), 1)
}

async fn next_event(watcher: &mut PodWatcher) -> PodEvent {
    let event = timeout(Duration::from_secs(30), watcher.next()).await;
    event.unwrap()
}

fn list(items: &[Value]) -> Value {
    json!({"metadata": {"resourceVersion": "7"}, "items": items})
}

#[tokio::test]
async fn a_pod_with_any_timestamps_is_listed_and_watched() {
    let client = stub::client(|path, _| match path {
        "/api/v1/pods" => (StatusCode::OK, list(&[pod("listed", 2)])),
        _ => {
            let event = json!({"type": "MODIFIED", "object": pod("watched", 8)});
            (StatusCode::OK, event)
        }
    });
    let mut events = source(client.clone()).list().flat_map(stream::iter).skip(1);
    let Some(WatchEvent::Pod(PodEvent::Listed { pod, .. })) = events.next().await else {
        panic!("the list has failed");
    };
    assert!(pod.draining);

    let event = next_event(&mut watcher(client)).await;
    assert!(matches!(event, PodEvent::Watched(change) if change.pod.is_some()));
}

#[tokio::test]
async fn an_unreadable_event_does_not_hide_the_next_one() {
    let client = stub::client(|_, _| {
        let event = json!({"type": "MODIFIED", "object": {"spec": 1}});
        (StatusCode::OK, event)
    });
    let mut watcher = watcher(client);
    watcher.step().await.unwrap();
    let Connection::Open(unreadable) = watcher.connection else {
        panic!("the watch is not open");
    };
    let deletion = ApiEvent::Deleted(serde_json::from_value(pod("next", 3)).unwrap());
    let events = unreadable.chain(stream::iter([Ok(deletion)]));
    watcher.connection = Connection::Open(events.boxed());

    let event = next_event(&mut watcher).await;
    assert!(matches!(event, PodEvent::Watched(change) if change.version == 3));
}

#[tokio::test]
async fn an_expired_version_ends_the_backoff_of_an_outage_only_once() {
    let client = stub::client(|path, _| match path {
        "/api/v1/pods" => (StatusCode::OK, list(&[])),
        _ => (StatusCode::GONE, json!({"kind": "Status", "code": 410})),
    });
    let mut watcher = watcher(client);
    let mut after_outage = Backoff::new(Duration::from_millis(1), Duration::from_hours(1));
    for _ in 0..30 {
        after_outage.next_delay();
    }
    watcher.backoff = after_outage;
    assert!(matches!(
        next_event(&mut watcher).await,
        PodEvent::Skipped(7)
    ));

    // Each skip starts a list of all pods, so a server that always fails must get ever fewer.
    watcher.backoff = after_outage;
    assert!(
        timeout(Duration::from_secs(1), watcher.next())
            .await
            .is_err()
    );
}
