//! Tests of the copy: what it takes from a stream, when it answers, and its file.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::sync::Arc;

use proxy_core::config::AgentKind;
use xds_api::resource::{Resource, Version};
use xds_api::type_url::TypeUrl::{self, Cluster, Endpoints, Listener};

use super::disk::CopyFile;
use super::messages::{ClientRequest, Removed, Subscription, Update};
use super::store::{ConfigCopy, OrphanUpdate, RequestEffect, StreamId};

/// Returns a response with resources that are written as `name=body`.
fn update(kind: TypeUrl, resources: &[&str]) -> Update {
    let resource = |text: &&str| {
        let (name, body) = text.split_once('=').unwrap();
        Arc::new(Resource::from_bytes(kind, name.into(), body.as_bytes()))
    };
    Update {
        kind,
        nonce: "1".to_owned(),
        resources: resources.iter().map(resource).collect(),
        removed: Removed::Named(Vec::new()),
    }
}

fn delta(kind: TypeUrl, versions: &[(&str, &str)]) -> ClientRequest {
    let version =
        |(name, body): &(&str, &str)| (name.to_string(), Version::of(body.as_bytes()).to_string());
    ClientRequest {
        kind,
        node: None,
        acknowledged: None,
        names: Subscription::Delta {
            subscribe: Vec::new(),
            unsubscribe: Vec::new(),
            versions: versions.iter().map(version).collect::<BTreeMap<_, _>>(),
        },
    }
}

fn sotw(kind: TypeUrl, names: &[&str]) -> ClientRequest {
    ClientRequest {
        names: Subscription::StateOfTheWorld {
            names: names.iter().map(ToString::to_string).collect(),
            has_version: false,
        },
        ..delta(kind, &[])
    }
}

fn accept(copy: &mut ConfigCopy, stream: StreamId, update: Update) -> RequestEffect {
    let ack = ClientRequest {
        acknowledged: Some(update.nonce.clone()),
        ..delta(update.kind, &[])
    };
    copy.on_response(stream, update);
    copy.on_request(stream, ack)
}

/// Returns a copy with one resource of three types, and the stream that holds them.
fn filled() -> (ConfigCopy, StreamId) {
    let mut copy = ConfigCopy::default();
    let stream = copy.open_stream();
    for (kind, resource) in [(Listener, "l=1"), (Cluster, "c=1"), (Endpoints, "e=1")] {
        accept(&mut copy, stream, update(kind, &[resource]));
    }
    (copy, stream)
}

fn contents(copy: &ConfigCopy) -> String {
    let text = |it: &Arc<Resource>| format!("{}={}", it.name(), String::from_utf8_lossy(it.body()));
    let mut all = Vec::from_iter(copy.resources.values().map(text));
    all.sort();
    all.join(" ")
}

#[test]
fn only_an_acknowledged_response_joins_the_copy() {
    let (mut copy, stream) = filled();
    copy.on_response(stream, update(Listener, &["l=rejected"]));
    copy.on_request(stream, delta(Listener, &[]));
    assert_eq!(contents(&copy), "c=1 e=1 l=1");

    assert!(accept(&mut copy, stream, update(Listener, &["l=2"])).needs_save);
    assert!(!accept(&mut copy, stream, update(Endpoints, &["e=2"])).needs_save);
    let without_clusters = Update {
        removed: Removed::Omitted,
        ..update(Cluster, &[])
    };
    accept(&mut copy, stream, without_clusters);
    assert_eq!(contents(&copy), "e=2 l=2");
}

#[test]
fn a_resumed_stream_gets_again_what_the_copy_lacks() {
    let (mut copy, first) = filled();
    copy.close_stream(first);
    let second = copy.open_stream();
    let resumed = copy.on_request(second, delta(Cluster, &[("c", "1"), ("d", "1")]));
    assert_eq!(resumed.lacking, ["d"]);
    let resumed = copy.on_request(second, delta(Listener, &[("l", "2")]));
    assert_eq!(resumed.lacking, ["l"]);
    assert_eq!(copy.orphans().count(), 2);
}

#[test]
fn without_a_client_endpoints_are_updated_and_any_other_change_discards_the_copy() {
    let (mut copy, stream) = filled();
    assert_eq!(
        copy.update_orphans(update(Listener, &["l=2"]), AgentKind::Grpc),
        OrphanUpdate::Current
    );
    copy.close_stream(stream);
    for same in [
        update(Listener, &["l=1"]),
        update(Endpoints, &["e=2"]),
        update(Cluster, &["c=2"]),
    ] {
        assert_eq!(
            copy.update_orphans(same, AgentKind::Grpc),
            OrphanUpdate::Current
        );
    }
    assert_eq!(contents(&copy), "c=2 e=2 l=1");
    assert_eq!(
        copy.update_orphans(update(Listener, &["l=2"]), AgentKind::Grpc),
        OrphanUpdate::Discarded
    );
    assert_eq!(contents(&copy), "");
}

#[test]
fn the_copy_answers_only_a_client_without_resources_whose_names_it_has() {
    let (copy, _) = filled();
    assert!(copy.can_answer(&delta(Cluster, &[])));
    assert!(copy.can_answer(&sotw(Listener, &["l"])));
    assert!(!copy.can_answer(&delta(Cluster, &[("c", "2")])));
    assert!(!copy.can_answer(&sotw(Listener, &["l", "never-called"])));
    assert!(!ConfigCopy::default().can_answer(&delta(Cluster, &[])));
}

#[test]
fn the_file_serves_only_its_workload_and_only_while_it_is_intact() {
    let directory = tempfile::tempdir().unwrap();
    let file = |owner: &str| CopyFile::new(directory.path(), owner.to_owned());
    file("shop/web").save(&filled().0.resources, None);
    assert_eq!(contents(&file("shop/web").load()), "c=1 e=1 l=1");
    assert_eq!(contents(&file("shop/db").load()), "");

    let path = directory.path().join("relayed");
    let bytes = std::fs::read(&path).unwrap();
    std::fs::write(&path, &bytes[..bytes.len() - 1]).unwrap();
    assert_eq!(contents(&file("shop/web").load()), "");
}
