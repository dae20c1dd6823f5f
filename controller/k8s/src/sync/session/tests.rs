#![allow(clippy::unwrap_used)]

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use http::StatusCode;
use kube::Client;
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use xds_api::maille::v1::Proxy;

use super::*;
use crate::status::writer::AckSource;
use crate::stub;
use crate::sync::K8sSyncMetrics;
use crate::sync::metrics::KindLabels;
use crate::sync::pending::ItemKey;
use controller_core::consensus::testing::FakeConsensus;
use controller_core::consensus::{Consensus, ConsensusError};
use controller_model::testing::observe::{k8s_service, pod, source};
use controller_model::{
    AnyObject, Command, Instance, MeshMode, Name, ObjectKey, Observe, ObservedObject,
};

mod pods;

#[derive(Debug)]
struct NoClients;

impl AckSource for NoClients {
    fn proxies(&self) -> BoxFuture<'_, Vec<Proxy>> {
        Box::pin(async { Vec::new() })
    }
}

/// Creates a sync task whose Kubernetes client panics if used.
fn new_syncer(log: &Arc<FakeConsensus>) -> K8sSyncer {
    syncer_with(stub::client(|path, _| unreachable!("{path}")), log)
}

pub(super) fn syncer_with(client: Client, log: &Arc<FakeConsensus>) -> K8sSyncer {
    let metrics = K8sSyncMetrics::default();
    K8sSyncer::new(client, log.clone(), Arc::new(NoClients), "c1", metrics)
}

/// Commits batches until none is left or one fails. Each attempt must return whatever the outcome,
/// because the watches are read next.
async fn commit_pending(session: &mut SyncSession<'_>, log: &FakeConsensus) {
    let mut states = log.state();
    let committing = async { while session.commit_batch(&mut states).await {} };
    let result = tokio::time::timeout(Duration::from_secs(10), committing);
    result.await.unwrap();
}

#[tokio::test]
async fn first_change_is_committed_without_delay() {
    let log = FakeConsensus::new();
    let syncer = new_syncer(&log);
    let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
    let seen = vec![WatchEvent::Upserted(ObservedItem::Namespace(
        "shop".to_owned(),
    ))];
    let source = stream::iter([seen]).chain(stream::pending());
    let mut watches = WatchSet::default();
    watches.insert(WatchedKind::Namespaces, source.boxed());
    let mut states = log.state();
    let running = session.process_events(watches, &mut states, std::future::pending());
    let mut running = std::pin::pin!(running);
    // No timer can fire between these polls, because the task never yields to the runtime.
    for _ in 0..5 {
        assert!(futures_util::poll!(&mut running).is_pending());
    }
    assert!(log.current().mesh().is_k8s_namespace("shop"));
}

#[tokio::test]
async fn changes_delivered_one_by_one_are_batched() {
    const CHANGES: usize = 1_000;
    let log = FakeConsensus::new();
    let syncer = new_syncer(&log);
    let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
    let (connection, watch) = mpsc::channel(1);
    let mut watches = WatchSet::default();
    watches.insert(WatchedKind::Namespaces, ReceiverStream::new(watch).boxed());
    let (mut states, mut committed) = (log.state(), log.state());
    let changing = async {
        for number in 0..CHANGES {
            let seen = WatchEvent::Upserted(ObservedItem::Namespace(format!("shop-{number}")));
            connection.send(vec![seen]).await.unwrap();
        }
        let all = committed.wait_for(|state| state.mesh().k8s_namespaces().len() == CHANGES);
        all.await.unwrap();
    };
    tokio::select! {
        _ = session.process_events(watches, &mut states, std::future::pending()) => panic!("the sync loop exited"),
        known = tokio::time::timeout(Duration::from_secs(60), changing) => known.unwrap(),
    }
    let entries = usize::try_from(syncer.metrics.batches.get()).unwrap();
    assert!(entries < CHANGES / 4, "{entries} log entries");
}

#[tokio::test]
async fn slow_list_does_not_block_writes() {
    let log = FakeConsensus::new();
    let syncer = new_syncer(&log);
    let localities = Localities::default();
    let (written, write_done) = std::sync::mpsc::channel();
    let limit = Duration::from_secs(10);
    let runtime = tokio::runtime::Handle::current();
    std::thread::scope(|scope| {
        // Holding this lock blocks the processing of a pod list.
        let held = localities.lock();
        scope.spawn(|| {
            let _context = runtime.enter();
            let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
            session.localities = Arc::clone(&localities);
            let mut lists = vec![WatchEvent::List(WatchedKind::Slices, Vec::new())];
            lists.extend(pods::pod_list(1, [pod("web-1", source("p1", 1))]));
            let source = stream::iter([lists]).chain(stream::pending());
            let mut watches = WatchSet::default();
            watches.insert(WatchedKind::Pods, source.boxed());
            let mut states = log.state();
            let running = session.process_events(watches, &mut states, std::future::pending());
            assert!(running.now_or_never().is_none());
        });
        // The preceding list sets its metric as soon as it is processed.
        let kind = WatchedKind::Slices.name();
        let start = Instant::now();
        while syncer
            .metrics
            .unconfirmed
            .get(&KindLabels { kind })
            .is_none()
        {
            assert!(start.elapsed() < limit, "no list was processed");
            std::thread::yield_now();
        }
        scope.spawn(|| {
            log.write(Command::Tick);
            written.send(()).unwrap();
        });
        let in_time = write_done.recv_timeout(limit);
        drop(held);
        in_time.expect("the list blocked the write");
    });
}

#[tokio::test]
async fn failed_proposal_is_retried_without_blocking_the_watches() {
    let log = FakeConsensus::new();
    let syncer = new_syncer(&log);
    let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
    session
        .pending
        .upsert(ObservedItem::Namespace("shop".to_owned()));
    let is_known = || log.current().mesh().is_k8s_namespace("shop");
    log.fail_with(Some(ConsensusError::Unavailable("no majority".to_owned())));
    commit_pending(&mut session, &log).await;
    log.fail_with(None);
    // No retry before the interval has passed.
    commit_pending(&mut session, &log).await;
    assert!(!is_known());
    assert!(session.retry_at.take().is_some());
    commit_pending(&mut session, &log).await;
    assert!(is_known());
    assert_eq!(
        syncer.metrics.batches.get(),
        2,
        "a barrier precedes the retry"
    );
}

#[tokio::test]
async fn skipped_auto_service_does_not_block_the_loop() {
    let log = FakeConsensus::new();
    let syncer = new_syncer(&log);
    let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
    session
        .pending
        .upsert(ObservedItem::Namespace("shop".to_owned()));
    let newer = k8s_service("web", "10.96.0.1", source("web", 2));
    session.pending.upsert(ObservedItem::Object(newer));
    commit_pending(&mut session, &log).await;
    assert_eq!(log.current().mesh().services().len(), 1);
    let older = k8s_service("web", "10.96.0.2", source("web", 1));
    session
        .pending
        .upsert(ObservedItem::Auto(Box::new([older.clone(), older])));
    commit_pending(&mut session, &log).await;
    assert!(session.pending.is_empty());
}

#[tokio::test]
async fn routes_of_a_removed_kind_are_deleted_after_confirmation() {
    let log = FakeConsensus::new();
    let key = ObjectKey::new(Kind::HttpRoute, Name::new("shop", "web"));
    let json = r#"{"apiVersion":"gateway.networking.k8s.io/v1","kind":"HTTPRoute","metadata":{"name":"web","namespace":"shop"},"spec":{"parentRefs":[{"kind":"Service","name":"web"}],"rules":[]}}"#;
    let route = ObservedObject {
        key: key.clone(),
        json: json.to_owned(),
        source: source("r1", 1),
        manager: String::new(),
    };
    log.write(Command::Observe(Observe {
        term: 1,
        namespaces: vec!["shop".to_owned()],
        objects: vec![route],
        ..Observe::default()
    }));
    let syncer = new_syncer(&log);
    let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
    let mut polls = 0;
    while log.current().mesh().stored(&key).is_some() {
        assert!(polls < 100, "the route was never deleted");
        session.handle_events(
            vec![WatchEvent::ServedVersions(BTreeMap::new())],
            &log.current(),
        );
        commit_pending(&mut session, &log).await;
        polls += 1;
    }
    assert!(polls > 1, "{polls}");
}

#[tokio::test]
async fn lower_versions_take_effect_after_an_etcd_restore() {
    let log = FakeConsensus::new();
    log.write(Command::Observe(Observe {
        term: 1,
        namespaces: vec!["shop".to_owned()],
        objects: vec![k8s_service("web", "10.96.0.1", source("web", 900))],
        ..Observe::default()
    }));
    let client = stub::stalling_client(|path, _| {
        let (kind, items) = match path {
            "/api/v1/namespaces" => ("NamespaceList", json!([{"metadata": {"name": "shop"}}])),
            "/api/v1/services" => {
                let service = json!({
                    "metadata": {"namespace": "shop", "name": "web", "uid": "web", "resourceVersion": "400"},
                    "spec": {"clusterIPs": ["10.96.0.2"], "selector": {"app": "web"}, "ports": [{"port": 80}]},
                });
                ("ServiceList", json!([service]))
            }
            _ if path.ends_with("?watch") => return None,
            // A Service waits for the lists of policies.
            _ if path.starts_with("/apis/maille.dev/") => ("List", json!([])),
            _ => return Some((StatusCode::NOT_FOUND, json!({}))),
        };
        let list = json!({
            "apiVersion": "v1", "kind": kind, "metadata": {"resourceVersion": "500"}, "items": items,
        });
        Some((StatusCode::OK, list))
    });
    let syncer = syncer_with(client, &log);
    let key = ObjectKey::new(Kind::Service, Name::new("shop", "web"));
    let mut states = log.state();
    let moved = states.wait_for(|state| {
        let stored = state.mesh().stored(&key);
        stored.is_some_and(|stored| stored.json.contains("10.96.0.2"))
    });
    tokio::select! {
        () = syncer.run_term(1) => panic!("the sync loop exited"),
        seen = tokio::time::timeout(Duration::from_secs(30), moved) => drop(seen.unwrap().unwrap()),
    }
}

#[test]
fn unconfirmed_deletions_are_tracked_per_kind() {
    let metrics = K8sSyncMetrics::default();
    metrics.set_unconfirmed(WatchedKind::Pods, 20);
    metrics.set_unconfirmed(WatchedKind::Objects(Kind::Service), 0);
    let unconfirmed = |kind| {
        metrics
            .unconfirmed
            .get_or_create(&KindLabels { kind })
            .get()
    };
    assert_eq!((unconfirmed("pods"), unconfirmed("services")), (20, 0));
}

#[tokio::test]
async fn the_last_accepted_version_of_a_route_follows_its_grant() {
    let log = FakeConsensus::new();
    let namespaces = vec!["shop".to_owned()];
    log.write(Command::Observe(Observe {
        term: 1,
        namespaces,
        ..Observe::default()
    }));
    let list_of = |kind, object| {
        [
            WatchEvent::ResourceListStarted(kind),
            WatchEvent::ResourceListed(kind, serde_json::from_value(object).unwrap()),
            WatchEvent::ResourceListEnded(kind),
        ]
    };
    let route = |pattern: &str, version: &str| {
        let matches = json!([{"path": {"type": "RegularExpression", "value": pattern}}]);
        let backends = json!([{"name": "ledger", "namespace": "bank", "port": 80}]);
        let route = json!({
            "metadata": {"name": "web", "namespace": "shop", "uid": "u1", "resourceVersion": version},
            "spec": {"parentRefs": [{"kind": "Service", "name": "web"}], "rules": [{"matches": matches, "backendRefs": backends}]},
        });
        list_of(WatchedKind::Objects(Kind::HttpRoute), route)
    };
    let grants = |from: &str| {
        let from =
            json!({"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": from});
        let grant = json!({
            "metadata": {"name": "shops", "namespace": "bank"},
            "spec": {"from": [from], "to": [{"group": "", "kind": "Service"}]},
        });
        list_of(WatchedKind::Grants, grant)
    };
    let terms = [
        vec![
            (vec![grants("shop"), route("/a", "1")], true),
            (vec![route("(", "2")], true),
            (vec![grants("desk")], false),
            (vec![grants("shop")], true),
        ],
        // The grant changes while no controller watches.
        vec![(vec![route("(", "2")], true), (vec![grants("desk")], false)],
    ];
    let (syncer, key) = (
        new_syncer(&log),
        ObjectKey::new(Kind::HttpRoute, Name::new("shop", "web")),
    );
    for (term, steps) in (1..).zip(terms) {
        let mut session = SyncSession::new(&syncer, term, "mesh.local".to_owned());
        for (lists, is_permitted) in steps {
            let events = lists.into_iter().flatten().collect();
            session.handle_events(events, &log.current());
            session.follow_grants(&log.current());
            commit_pending(&mut session, &log).await;
            let json = Arc::clone(log.current().mesh().stored(&key).unwrap().json);
            assert_eq!(!json.contains("RefNotPermitted"), is_permitted, "{json}");
        }
    }
}

/// Has one proxy, which never ACKs.
#[derive(Debug)]
struct HungServer;

impl AckSource for HungServer {
    fn proxies(&self) -> BoxFuture<'_, Vec<Proxy>> {
        let node = "shop/green".to_owned();
        Box::pin(async {
            vec![Proxy {
                node,
                ..Proxy::default()
            }]
        })
    }
}

#[tokio::test]
async fn a_switch_that_waits_for_its_server_delays_only_what_must_follow_it() {
    let log = FakeConsensus::new();
    let syncer = K8sSyncer {
        acks: Arc::new(HungServer),
        ..new_syncer(&log)
    };
    let mut session = SyncSession::new(&syncer, 1, "mesh.local".to_owned());
    let object = |kind: Kind, version, spec| {
        let object = json!({"apiVersion": kind.api_version(), "kind": kind.name(), "metadata": {"name": "web", "namespace": "shop"}, "spec": spec});
        let object = AnyObject::from_json(kind, &object.to_string()).unwrap();
        ObservedItem::Object(ObservedObject {
            key: object.key(),
            json: object.to_json(),
            source: source(kind.name(), version),
            manager: String::new(),
        })
    };
    let service = |app, version| {
        object(
            Kind::Service,
            version,
            json!({"selector": {"app": app}, "ports": [{"port": 8080}]}),
        )
    };
    let server = |name: &str| {
        let labels = [("app".to_owned(), name.to_owned())].into();
        ObservedItem::Pod(Box::new(Instance {
            labels,
            mesh: MeshMode::Native as i32,
            ..pod(name, source(name, 1))
        }))
    };
    let policy = |target, version| {
        object(
            Kind::AuthorizationPolicy,
            version,
            json!({"targetRef": {"name": target}}),
        )
    };
    for round in [
        vec![
            ObservedItem::Namespace("shop".to_owned()),
            service("blue", 1),
            server("green"),
            server("gone"),
            policy("web", 1),
        ],
        vec![
            service("green", 2),
            ObservedItem::Namespace("desk".to_owned()),
        ],
        vec![service("last", 3), server("later"), policy("other", 2)],
    ] {
        round
            .into_iter()
            .for_each(|item| session.pending.upsert(item));
        commit_pending(&mut session, &log).await;
    }
    let selects = |state: &State, app| {
        state
            .mesh()
            .service(&Name::new("shop", "web"))
            .unwrap()
            .selector["app"]
            == app
    };
    session
        .pending
        .delete(ItemKey::Pod(Name::new("shop", "gone")));
    commit_pending(&mut session, &log).await;
    let mesh = log.current().mesh().clone();
    assert!(mesh.is_k8s_namespace("desk"));
    assert_eq!(
        Vec::from_iter(mesh.instances().keys().map(|it| &it.name)),
        ["green"]
    );
    assert_eq!(
        mesh.server_policies("shop")[0].target().unwrap().name,
        "web"
    );
    assert!(selects(&log.current(), "blue"));

    let mut watches = WatchSet::default();
    watches.insert(WatchedKind::Namespaces, stream::pending().boxed());
    let switched = async {
        log.state()
            .wait_for(|state| selects(state, "last"))
            .await
            .map(|_| StorageVersions::default())
            .unwrap()
    };
    let mut states = log.state();
    tokio::time::timeout(
        Duration::from_secs(30),
        session.process_events(watches, &mut states, switched),
    )
    .await
    .unwrap();
    assert_eq!(
        log.current()
            .mesh()
            .withheld_ports(&Name::new("shop", "green")),
        [8080].into()
    );
}
