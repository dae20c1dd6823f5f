//! Tests of the pods' localities, of the checkpoint, and of the watch beside a large repair.

use super::*;
use crate::sync::pod_order::PodChange;
use crate::sync::sources::PodEvent;
use controller_model::PodCheckpoint;
use controller_model::testing::instance;

/// Returns the events of a complete list of pods.
pub(super) fn pod_list(version: u64, pods: impl IntoIterator<Item = Instance>) -> Vec<WatchEvent> {
    let mut events = vec![PodEvent::ListStarted];
    let pods = pods.into_iter().map(Box::new);
    events.extend(pods.map(|pod| PodEvent::Listed { version, pod }));
    events.push(PodEvent::ListEnded(version));
    events.into_iter().map(WatchEvent::Pod).collect()
}

fn watched_pod(name: &str, version: u64, pod: Option<Instance>) -> WatchEvent {
    WatchEvent::Pod(PodEvent::Watched(PodChange {
        name: Name::new("shop", name),
        version,
        pod: pod.map(Box::new),
    }))
}

/// Returns a session that has listed the namespace `shop` and `count` pods at version 10.
async fn session_with_pods<'a>(
    syncer: &'a K8sSyncer,
    log: &FakeConsensus,
    count: usize,
) -> SyncSession<'a> {
    let mut session = SyncSession::new(syncer, 1, "mesh.local".to_owned());
    session
        .pending
        .upsert(ObservedItem::Namespace("shop".to_owned()));
    session.handle_events(pod_list(10, (0..count).map(numbered)), &log.current());
    commit_pending(&mut session, log).await;
    session
}

fn numbered(number: usize) -> Instance {
    let name = format!("web-{number:04}");
    pod(&name, source(&name, 1))
}

fn resume_from(log: &FakeConsensus) -> Option<u64> {
    log.current().pod_checkpoint().map(|it| it.resume_from)
}

#[tokio::test]
async fn listed_pods_get_the_current_locality_of_their_node() {
    let log = FakeConsensus::new();
    let syncer = new_syncer(&log);
    let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
    session
        .pending
        .upsert(ObservedItem::Namespace("shop".to_owned()));
    let here = Name::new("shop", "web-1");
    // At the end of the list, the node is known, has moved, or is not known yet.
    for (node, expected) in [
        (Some("eu/a"), "eu/a"),
        (Some("eu/b"), "eu/b"),
        (None, "eu/b"),
    ] {
        let node = node.map(|at| ("n1".to_owned(), at.to_owned()));
        *session.localities.lock() = node.into_iter().collect();
        let read = Instance {
            node: "n1".to_owned(),
            locality: String::new(),
            ..pod("web-1", source("p1", 1))
        };
        session.handle_events(pod_list(1, [read]), &log.current());
        commit_pending(&mut session, &log).await;
        let now = log.current();
        let locality = &now.mesh().instances().get(&here).unwrap().instance.locality;
        assert_eq!(locality, expected);
    }
    // A node's change reaches committed and pending pods, and does not revive a deleted one.
    let node = "n1".to_owned();
    let added = Box::new(Instance {
        node,
        ..pod("web-2", source("p2", 1))
    });
    for (event, locality, count) in [
        (WatchEvent::Upserted(ObservedItem::Pod(added)), "eu/c", 2),
        (WatchEvent::Deleted(ItemKey::Pod(here)), "eu/d", 1),
    ] {
        let moved = WatchEvent::NodeLocality("n1".to_owned(), locality.to_owned());
        session.handle_events(vec![event, moved], &log.current());
        commit_pending(&mut session, &log).await;
        let now = log.current();
        let pods = now.mesh().instances().values();
        let localities = Vec::from_iter(pods.map(|it| it.instance.locality.as_str()));
        assert_eq!(localities, vec![locality; count]);
    }
}

#[tokio::test]
async fn the_checkpoint_stays_before_a_pod_that_waits_for_its_policies() {
    let log = FakeConsensus::new();
    let syncer = new_syncer(&log);
    let mut session = session_with_pods(&syncer, &log, 2).await;
    session.pending.await_policy_inputs();
    let events = vec![
        watched_pod("web-0000", 11, None),
        watched_pod("new", 12, Some(pod("new", source("new", 12)))),
        watched_pod("web-0001", 13, None),
    ];
    session.handle_events(events, &log.current());
    commit_pending(&mut session, &log).await;
    assert!(log.current().mesh().instances().is_empty());
    let expected = PodCheckpoint {
        resume_from: 11,
        newest: 13,
    };
    assert_eq!(log.current().pod_checkpoint(), Some(expected));

    for kind in session.pending.unlisted().clone() {
        session.pending.mark_listed(kind);
    }
    commit_pending(&mut session, &log).await;
    assert_eq!(resume_from(&log), Some(13));
}

#[tokio::test]
async fn the_checkpoint_passes_a_pod_whose_name_a_host_has() {
    let log = FakeConsensus::new();
    let syncer = new_syncer(&log);
    let mut session = session_with_pods(&syncer, &log, 1).await;
    log.write(Command::Register(Instance {
        name: Name::new("shop", "host"),
        ..instance("host", 1)
    }));
    let events = vec![
        watched_pod("host", 11, Some(pod("host", source("host", 11)))),
        watched_pod("web-0000", 12, None),
    ];
    session.handle_events(events, &log.current());
    commit_pending(&mut session, &log).await;
    assert_eq!(resume_from(&log), Some(12));
}

#[tokio::test]
async fn a_bookmark_causes_no_log_entry() {
    let log = FakeConsensus::new();
    let syncer = new_syncer(&log);
    let mut session = session_with_pods(&syncer, &log, 1).await;
    let entries = log.writes().len();
    let bookmark = WatchEvent::Pod(PodEvent::Bookmark(20));
    session.handle_events(vec![bookmark], &log.current());
    commit_pending(&mut session, &log).await;
    assert_eq!(log.writes().len(), entries);
}

#[tokio::test]
async fn a_watched_deletion_precedes_the_rest_of_a_large_repair() {
    const PODS: usize = 1_200;
    let log = FakeConsensus::new();
    let syncer = new_syncer(&log);
    let mut session = session_with_pods(&syncer, &log, PODS).await;
    let moved = (0..PODS).map(|number| Instance {
        node: "another".to_owned(),
        ..numbered(number)
    });
    let (connection, watch) = mpsc::channel(1);
    connection.send(pod_list(20, moved)).await.unwrap();
    let mut watches = WatchSet::default();
    watches.insert(WatchedKind::Pods, ReceiverStream::new(watch).boxed());
    session.to_relist.clear();

    let last = numbered(PODS - 1).name;
    let before = log.writes().len();
    let deleting = async {
        let mut states = log.state();
        states.changed().await.unwrap();
        let deletion = watched_pod(&last.name, 21, None);
        connection.send(vec![deletion]).await.unwrap();
        let deleted = states.wait_for(|state| state.mesh().instance(&last).is_none());
        deleted.await.map(|_| StorageVersions::default()).unwrap()
    };
    let mut states = log.state();
    let running = session.process_events(watches, &mut states, deleting);
    let limit = Duration::from_secs(30);
    tokio::time::timeout(limit, running).await.unwrap();
    // The repair needs three batches.
    let Command::Observe(second) = &log.writes()[before + 1].command else {
        unreachable!()
    };
    assert_eq!(second.deleted_pods, [last]);
}

#[tokio::test]
async fn a_mass_deletion_is_confirmed_without_restarting_the_watch() {
    let log = FakeConsensus::new();
    let syncer = new_syncer(&log);
    let mut session = session_with_pods(&syncer, &log, 40).await;
    session.to_relist.clear();
    let mut events = pod_list(20, []);
    // The unconfirmed list does not supersede this event.
    events.push(watched_pod("web-0000", 11, None));
    session.handle_events(events, &log.current());
    commit_pending(&mut session, &log).await;
    assert_eq!(log.current().mesh().instances().len(), 39);
    assert_eq!(session.to_relist, [WatchedKind::Pods].into());

    session.handle_events(pod_list(21, []), &log.current());
    commit_pending(&mut session, &log).await;
    assert!(log.current().mesh().instances().is_empty());
}
