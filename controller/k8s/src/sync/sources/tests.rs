#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::*;
use crate::stub;

/// Returns the sizes of the first two Service lists, given the response to the first watch.
/// Each list has one more Service.
async fn first_two_lists(status: StatusCode, response: Value) -> [usize; 2] {
    let lists = AtomicU32::new(0);
    let client = stub::stalling_client(move |path, _| match path {
        "/api/v1/services" => {
            let service = |number: u32| {
                json!({
                    "metadata": {"namespace": "shop", "name": format!("web-{number}"), "uid": "u", "resourceVersion": "1"},
                    "spec": {"ports": [{"port": 80}]},
                })
            };
            let numbers = 0..=lists.fetch_add(1, Ordering::Relaxed);
            let items: Vec<Value> = numbers.map(service).collect();
            let list = json!({
                "apiVersion": "v1", "kind": "ServiceList", "metadata": {"resourceVersion": "1"}, "items": items,
            });
            Some((StatusCode::OK, list))
        }
        "/api/v1/services?watch" if lists.load(Ordering::Relaxed) == 1 => {
            Some((status, response.clone()))
        }
        _ => None,
    });
    let out = services(client).flat_map(stream::iter);
    let out = out.filter(|it| std::future::ready(!matches!(it, WatchEvent::Interrupted(_))));
    let counts = out.take(2).map(|event| match event {
        WatchEvent::List(_, items) => items.len(),
        other => panic!("{other:?}"),
    });
    let counts = tokio::time::timeout(Duration::from_secs(30), counts.collect::<Vec<_>>());
    counts.await.unwrap().try_into().unwrap()
}

/// Returns the API server's response to a watch from an expired resource version.
fn expired_status() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Failure", "reason": "Expired", "code": 410,
        "message": "too old resource version: 1 (7)",
    })
}

#[tokio::test]
async fn expired_watch_lists_again_without_losing_objects() {
    let expired = expired_status();
    let event = json!({"type": "ERROR", "object": expired});
    let (by_event, by_status) = tokio::join!(
        first_two_lists(StatusCode::OK, event),
        first_two_lists(StatusCode::GONE, expired)
    );
    assert_eq!([by_event, by_status], [[1, 2]; 2]);
}

#[tokio::test]
async fn watch_request_has_a_short_timeout() {
    let (sender, mut requests) = mpsc::unbounded_channel();
    let client = stub::stalling_client(move |path, sent| match path {
        "/api/v1/services?watch" => {
            sender.send(sent).unwrap();
            None
        }
        _ => {
            let list = json!({
                "apiVersion": "v1", "kind": "ServiceList", "metadata": {"resourceVersion": "1"}, "items": [],
            });
            Some((StatusCode::OK, list))
        }
    });
    let watching = services(client).for_each(|_| std::future::ready(()));
    let seconds = tokio::select! {
        () = watching => panic!("the watch ended"),
        seconds = requests.recv() => seconds.unwrap(),
    };
    assert_eq!(seconds, "30");
}

#[tokio::test]
async fn init_is_emitted_only_when_a_list_succeeds() {
    let requests = AtomicU32::new(0);
    let client = stub::stalling_client(move |path, _| match path {
        "/api/v1/services" => Some(match requests.fetch_add(1, Ordering::Relaxed) {
            0 => (StatusCode::NOT_FOUND, json!({})),
            _ => {
                let list = json!({
                    "apiVersion": "v1", "kind": "ServiceList", "metadata": {"resourceVersion": "1"}, "items": [],
                });
                (StatusCode::OK, list)
            }
        }),
        _ => None,
    });
    let services = Api::<core::Service>::all(client);
    let events = list_and_watch(services, Config::default()).take(3);
    let events = events.map(|event| match event {
        Ok(Event::Init) => "init",
        Ok(Event::InitDone) => "init done",
        Ok(other) => panic!("{other:?}"),
        Err(_) => "error",
    });
    let limit = Duration::from_secs(30);
    let events = tokio::time::timeout(limit, events.collect::<Vec<_>>());
    let events = events.await.unwrap();
    assert_eq!(events, ["error", "init", "init done"]);
}

#[tokio::test]
async fn node_deleted_between_watches_is_removed() {
    let lists = AtomicU32::new(0);
    let client = stub::stalling_client(move |path, _| match path {
        "/api/v1/nodes" => {
            let name = format!("node-{}", lists.fetch_add(1, Ordering::Relaxed));
            let list = json!({
                "apiVersion": "v1", "kind": "NodeList", "metadata": {"resourceVersion": "1"}, "items": [{"metadata": {"name": name}}],
            });
            Some((StatusCode::OK, list))
        }
        "/api/v1/nodes?watch" if lists.load(Ordering::Relaxed) == 1 => {
            Some((StatusCode::GONE, expired_status()))
        }
        _ => None,
    });
    let localities = Localities::default();
    let mut out = nodes(client, localities.clone());
    let only_the_new_one = async {
        while !localities.lock().keys().eq(["node-1"]) {
            out.next().await;
        }
    };
    let limit = Duration::from_secs(30);
    let item = tokio::time::timeout(limit, only_the_new_one).await;
    item.unwrap();
}
