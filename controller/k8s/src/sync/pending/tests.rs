#![allow(clippy::unwrap_used)]

use super::*;
use controller_model::command::{InstanceRemoval, RemoveInstances};
use controller_model::testing::{TestLog, instance};
use controller_model::{ApplyResult, Command, Health};

fn source(uid: &str, version: u64) -> K8sSource {
    K8sSource {
        uid: uid.to_owned(),
        version,
    }
}

fn pod(name: &str, version: u64) -> ObservedItem {
    ObservedItem::Pod(Box::new(Instance {
        name: Name::new("shop", name),
        addresses: vec!["10.0.0.7".to_owned()],
        other_ports: Some(Health::Healthy as i32),
        source: Some(source(name, version)),
        ..Instance::default()
    }))
}

fn shop() -> ObservedItem {
    ObservedItem::Namespace("shop".to_owned())
}

fn key(name: &str) -> ItemKey {
    ItemKey::Pod(Name::new("shop", name))
}

/// Commits batches until no change remains. Returns their number.
fn commit_all(pending: &mut PendingChanges, log: &mut TestLog) -> usize {
    for round in 0.. {
        let observe = pending.next_batch(1, &log.state);
        if observe.is_empty() {
            return round;
        }
        let applied: ApplyResult = log.run(Command::Observe(observe.clone()));
        assert_eq!((applied.rejection, applied.skipped), (None, 0));
        pending.mark_committed(&observe);
    }
    0
}

fn pods(log: &TestLog) -> Vec<String> {
    let names = log.state.mesh().instances().keys();
    names.map(|name| name.name.clone()).collect()
}

/// Commits the namespace `shop` with `count` pods.
fn with_pods(count: usize) -> (PendingChanges, TestLog) {
    let (mut pending, mut log) = (PendingChanges::default(), TestLog::new());
    pending.apply_list(WatchedKind::Namespaces, vec![shop()], &log.state);
    let items = (0..count).map(|number| pod(&format!("pod-{number:03}"), 1));
    pending.apply_list(WatchedKind::Pods, items, &log.state);
    commit_all(&mut pending, &mut log);
    assert_eq!(pods(&log).len(), count);
    (pending, log)
}

#[test]
fn new_pod_with_a_proxy_waits_for_the_inputs_of_its_policies() {
    let (mut pending, mut log) = with_pods(0);
    let meshed = |name: &str, version| {
        let pod = controller_model::testing::observe::pod(name, source(name, version));
        let node = format!("node-{version}");
        ObservedItem::Pod(Box::new(Instance { node, ..pod }))
    };
    pending.upsert(meshed("known", 1));
    commit_all(&mut pending, &mut log);

    pending.await_policy_inputs();
    let listed = vec![meshed("known", 2), meshed("new", 2), pod("plain", 2)];
    pending.apply_list(WatchedKind::Pods, listed, &log.state);
    for kind in pending.unlisted.clone() {
        commit_all(&mut pending, &mut log);
        assert_eq!(
            pods(&log),
            ["known", "plain"],
            "before the list of {kind:?}"
        );
        let known = log.state.mesh().instance(&Name::new("shop", "known"));
        assert_eq!(known.unwrap().node, "node-2");
        pending.apply_list(kind, Vec::new(), &log.state);
    }
    commit_all(&mut pending, &mut log);
    assert_eq!(pods(&log), ["known", "new", "plain"]);
}

#[test]
fn policies_precede_their_targets_and_a_replaced_pod_leaves_at_once() {
    use controller_model::testing::observe;
    let (mut pending, mut log) = with_pods(0);
    let meshed = |uid| ObservedItem::Pod(Box::new(observe::pod("db-0", source(uid, 1))));
    pending.upsert(meshed("first"));
    commit_all(&mut pending, &mut log);

    pending.await_policy_inputs();
    pending.upsert(meshed("second"));
    let service = observe::k8s_service("web", "10.96.0.9", source("web", 1));
    pending.upsert(ObservedItem::Object(service.clone()));
    commit_all(&mut pending, &mut log);
    assert!(pods(&log).is_empty());
    assert!(log.state.observed().is_empty());

    pending.upsert(ObservedItem::Object(ObservedObject {
        key: ObjectKey::new(Kind::AuthorizationPolicy, Name::new("shop", "web")),
        json: r#"{"metadata":{"name":"web","namespace":"shop"},"spec":{}}"#.to_owned(),
        ..service
    }));
    for kind in pending.unlisted.clone() {
        pending.mark_listed(kind);
    }
    let batch = pending.next_batch(1, &log.state);
    let kinds: Vec<_> = batch.objects.iter().map(|it| it.key.kind()).collect();
    assert_eq!(kinds, [Kind::AuthorizationPolicy, Kind::Service]);
    assert_eq!(batch.pods.len(), 1);
}

#[test]
fn object_waits_for_its_namespace() {
    let (mut pending, mut log) = (PendingChanges::default(), TestLog::new());
    pending.upsert(pod("web-1", 1));
    assert_eq!(commit_all(&mut pending, &mut log), 0);
    pending.upsert(shop());
    assert_eq!(commit_all(&mut pending, &mut log), 2);
    assert_eq!(pods(&log), ["web-1"]);
}

#[test]
fn late_namespace_deletion_spares_objects_of_the_recreated_namespace() {
    let (mut pending, mut log) = with_pods(1);
    let deleted = || ItemKey::Namespace("shop".to_owned());
    pending.delete(deleted());
    assert_eq!(commit_all(&mut pending, &mut log), 0);
    pending.upsert(shop());
    assert_eq!(commit_all(&mut pending, &mut log), 0);
    assert_eq!(pods(&log), ["pod-000"]);
    // The namespace is deleted after its last object.
    pending.delete(deleted());
    pending.delete(key("pod-000"));
    assert_eq!(commit_all(&mut pending, &mut log), 2);
    assert!(!log.state.mesh().is_k8s_namespace("shop"));
    // A new object that arrives together with the deletion waits for the new namespace.
    pending.upsert(shop());
    assert_eq!(commit_all(&mut pending, &mut log), 1);
    pending.delete(deleted());
    pending.upsert(pod("web-1", 2));
    assert_eq!(commit_all(&mut pending, &mut log), 1);
    pending.upsert(shop());
    assert_eq!(commit_all(&mut pending, &mut log), 2);
    assert_eq!(pods(&log), ["web-1"]);
}

#[test]
fn pod_takes_its_name_once_the_host_has_left() {
    let (mut pending, mut log) = with_pods(0);
    let host = Instance {
        name: Name::new("shop", "web-1"),
        ..instance("web-1", 1)
    };
    let name = host.name.clone();
    log.run(Command::Register(host)).into_result().unwrap();
    pending.upsert(pod("web-1", 1));
    assert_eq!(commit_all(&mut pending, &mut log), 0);
    let deleted = InstanceRemoval {
        name: name.clone(),
        generation: 1,
    };
    log.run(Command::RemoveInstances(RemoveInstances {
        removals: vec![deleted],
    }));
    assert_eq!(commit_all(&mut pending, &mut log), 1);
    let pod = &log.state.mesh().instances()[&name].instance;
    assert!(pod.source.is_some());
}

#[test]
fn no_op_changes_are_not_proposed() {
    let (mut pending, mut log) = with_pods(2);
    pending.upsert(pod("pod-000", 9));
    assert_eq!(commit_all(&mut pending, &mut log), 0);
    pending.delete(key("nobody"));
    assert_eq!(commit_all(&mut pending, &mut log), 0);
    // A recreated pod with the same name and addresses is a different pod.
    let ObservedItem::Pod(mut recreated) = pod("pod-000", 10) else {
        unreachable!()
    };
    recreated.source = Some(source("another", 10));
    pending.upsert(ObservedItem::Pod(recreated));
    assert_eq!(commit_all(&mut pending, &mut log), 1);
}

#[test]
fn older_versions_take_effect_after_an_etcd_restore() {
    let (_, mut log) = with_pods(1);
    let at = |address: &str, version: u64| {
        let ObservedItem::Pod(mut instance) = pod("pod-000", version) else {
            unreachable!()
        };
        instance.addresses = vec![address.to_owned()];
        ObservedItem::Pod(instance)
    };
    let address = |log: &TestLog| {
        let name = Name::new("shop", "pod-000");
        log.state.mesh().instances()[&name].instance.addresses[0].clone()
    };
    let mut pending = PendingChanges::default();
    pending.upsert(at("10.0.0.8", 900));
    commit_all(&mut pending, &mut log);
    let mut pending = PendingChanges::after_restore(StorageVersions::committed(&log.state));
    for (moved, version) in [("10.0.0.9", 500), ("10.0.0.10", 501)] {
        pending.upsert(at(moved, version));
        let observe = pending.next_batch(1, &log.state);
        log.run(Command::Observe(observe.clone()));
        assert_eq!(address(&log), moved);
        // The change is proposed once, whether or not it was accepted.
        pending.mark_committed(&observe);
        assert!(pending.is_empty());
    }
}

#[test]
fn objects_missing_from_a_list_are_deleted() {
    let (mut pending, mut log) = with_pods(3);
    let rest = vec![pod("pod-001", 1)];
    assert_eq!(
        pending.apply_list(WatchedKind::Pods, rest, &log.state),
        ListOutcome::Accepted
    );
    commit_all(&mut pending, &mut log);
    assert_eq!(pods(&log), ["pod-001"]);
}

#[test]
fn object_deleted_before_commit_never_appears() {
    let (mut pending, mut log) = with_pods(1);
    pending.upsert(pod("ghost", 2));
    // A list of another kind does not affect it.
    pending.apply_list(WatchedKind::Slices, Vec::new(), &log.state);
    assert!(!pending.is_empty());
    pending.apply_list(WatchedKind::Pods, vec![pod("pod-000", 1)], &log.state);
    assert_eq!(commit_all(&mut pending, &mut log), 0);
    assert_eq!(pods(&log), ["pod-000"]);
}

#[test]
fn mass_deletion_needs_a_second_list() {
    let (mut pending, mut log) = with_pods(40);
    let pods_from = |from: usize| {
        let items = (from..40).map(|number| pod(&format!("pod-{number:03}"), 1));
        items.collect::<Vec<_>>()
    };
    let unconfirmed = ListOutcome::Unconfirmed {
        missing: 20,
        total: 40,
    };
    assert_eq!(
        pending.apply_list(WatchedKind::Pods, pods_from(20), &log.state),
        unconfirmed
    );
    commit_all(&mut pending, &mut log);
    assert_eq!(pods(&log).len(), 40);
    // A list that lacks different objects is also unconfirmed.
    let others = (0..20).map(|number| pod(&format!("pod-{number:03}"), 1));
    let outcome = pending.apply_list(WatchedKind::Pods, others, &log.state);
    assert_eq!(outcome, unconfirmed);
    // A list that lacks no more than the previous one is accepted. Objects that reappeared stay.
    let last = (0..22).map(|number| pod(&format!("pod-{number:03}"), 1));
    let outcome = pending.apply_list(WatchedKind::Pods, last, &log.state);
    assert_eq!(outcome, ListOutcome::Accepted);
    commit_all(&mut pending, &mut log);
    assert_eq!(pods(&log).len(), 22);
    // Only a few deletions are accepted at once.
    let outcome = pending.apply_list(WatchedKind::Pods, vec![pod("pod-000", 1)], &log.state);
    assert_ne!(outcome, ListOutcome::Accepted);
}

#[test]
fn second_list_confirms_despite_a_few_more_deletions() {
    let (mut pending, mut log) = with_pods(40);
    let mut without = |first: usize| {
        let items = (first..40).map(|number| pod(&format!("pod-{number:03}"), 1));
        pending.apply_list(WatchedKind::Pods, items, &log.state)
    };
    assert_ne!(without(20), ListOutcome::Accepted);
    assert_eq!(without(22), ListOutcome::Accepted);
    commit_all(&mut pending, &mut log);
    assert_eq!(pods(&log).len(), 18);
}

#[test]
fn batch_is_limited_by_item_count() {
    let (mut pending, mut log) = (PendingChanges::default(), TestLog::new());
    pending.upsert(shop());
    for number in 0..MAX_BATCH_ITEMS + 10 {
        pending.upsert(pod(&format!("pod-{number:04}"), 1));
    }
    assert_eq!(commit_all(&mut pending, &mut log), 3);
    assert_eq!(pods(&log).len(), MAX_BATCH_ITEMS + 10);
}

#[test]
fn batch_is_limited_by_size() {
    let (mut pending, log) = with_pods(0);
    for number in 0..40 {
        let ObservedItem::Pod(mut instance) = pod(&format!("pod-{number:03}"), 1) else {
            unreachable!()
        };
        instance.labels = [("note".to_owned(), "x".repeat(250 << 10))].into();
        pending.upsert(ObservedItem::Pod(instance));
    }
    assert_eq!(pending.next_batch(1, &log.state).pods.len(), 17);
}

#[test]
fn change_during_a_proposal_is_proposed_again() {
    let (mut pending, mut log) = with_pods(1);
    pending.delete(key("pod-000"));
    let observe = pending.next_batch(1, &log.state);
    pending.upsert(pod("pod-000", 5));
    log.run(Command::Observe(observe.clone()));
    pending.mark_committed(&observe);
    assert_eq!(pods(&log), Vec::<String>::new());
    assert_eq!(commit_all(&mut pending, &mut log), 1);
    assert_eq!(pods(&log), ["pod-000"]);
}

/// Returns a pod that the Service `web_pod` selects.
fn web_pod(name: &str, zone: &str) -> ObservedItem {
    let ObservedItem::Pod(mut instance) = pod(name, 1) else {
        unreachable!()
    };
    instance.labels = [("app".to_owned(), "web".to_owned())].into();
    zone.clone_into(&mut instance.locality);
    ObservedItem::Pod(instance)
}

#[test]
fn only_the_first_ports_decide_whether_endpoints_are_spread() {
    let (mut pending, mut log) = with_pods(0);
    let number = |port: u16| serde_json::json!({"name": format!("p{port}"), "port": port});
    let mut ports: Vec<_> = (1..=10).map(number).collect();
    // No pod has a port of that name.
    ports[9]["targetPort"] = "none".into();
    let service = serde_json::json!({
        "metadata": {"name": "web", "namespace": "shop", "uid": "web", "resourceVersion": "1"},
        "spec": {"selector": {"app": "web"}, "ports": ports},
    });
    let service = serde_json::from_value(service).unwrap();
    pending.upsert(ObservedItem::Auto(topology::variants(&service).unwrap()));
    pending.upsert(web_pod("one", "eu/a"));
    pending.upsert(web_pod("two", "eu/b"));
    let zones = ["eu/a", "eu/b"].map(|zone| (zone.to_owned(), 4000));
    pending.set_zones(zones.into());
    commit_all(&mut pending, &mut log);
    let service = &log.state.mesh().services()[&Name::new("shop", "web")];
    assert!(service.object.spec.traffic_distribution.is_some());
}

#[test]
fn service_prefers_local_zone_while_its_endpoints_are_spread() {
    let (mut pending, mut log) = with_pods(0);
    let service = serde_json::json!({
        "metadata": {"name": "web", "namespace": "shop", "uid": "web", "resourceVersion": "1"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]},
    });
    let service = serde_json::from_value(service).unwrap();
    pending.upsert(ObservedItem::Auto(topology::variants(&service).unwrap()));
    let run = |pending: &mut PendingChanges, log: &mut TestLog, name: &str, zone: &str| {
        pending.upsert(web_pod(name, zone));
        commit_all(pending, log);
    };
    let prefers_zone = |log: &TestLog| {
        let service = &log.state.mesh().services()[&Name::new("shop", "web")];
        service.object.spec.traffic_distribution.is_some()
    };
    run(&mut pending, &mut log, "one", "eu/a");
    run(&mut pending, &mut log, "two", "eu/b");
    assert!(!prefers_zone(&log), "the nodes are not known yet");
    let zones = ["eu/a", "eu/b"].map(|zone| (zone.to_owned(), 4000));
    pending.set_zones(zones.into());
    commit_all(&mut pending, &mut log);
    assert!(prefers_zone(&log));
    run(&mut pending, &mut log, "three", "eu/a");
    assert!(!prefers_zone(&log), "eu/b has too few endpoints");
    run(&mut pending, &mut log, "four", "eu/b");
    assert!(prefers_zone(&log));

    // A new leader does not know the nodes yet.
    let mut next = PendingChanges::default();
    next.upsert(ObservedItem::Auto(topology::variants(&service).unwrap()));
    assert_eq!(commit_all(&mut next, &mut log), 0);
    assert!(prefers_zone(&log));
}

#[test]
fn service_is_downgraded_until_the_feature_level_rises() {
    let (mut pending, mut log) = with_pods(0);
    let service = serde_json::json!({
        "metadata": {
            "name": "web", "namespace": "shop", "uid": "s1", "resourceVersion": "1",
            "labels": {"maille-test-next-level": "yes"},
        },
        "spec": {"ports": [{"port": 80}]},
    });
    let service = serde_json::from_value(service).unwrap();
    let seen = crate::translate::service(&service).unwrap();
    pending.upsert(ObservedItem::Object(seen));
    let has_label = |log: &TestLog| {
        let web = &log.state.mesh().services()[&Name::new("shop", "web")];
        web.object
            .metadata
            .labels
            .contains_key("maille-test-next-level")
    };
    assert_eq!(commit_all(&mut pending, &mut log), 1);
    assert!(!has_label(&log));
    log.raise_level();
    assert_eq!(commit_all(&mut pending, &mut log), 1);
    assert!(has_label(&log));
    assert!(pending.is_empty());
}

#[test]
fn draining_pods_and_node_ports_are_committed() {
    let (mut pending, mut log) = with_pods(0);
    let ObservedItem::Pod(mut draining) = pod("web-1", 1) else {
        unreachable!()
    };
    draining.draining = true;
    draining.node_addresses = vec!["10.99.0.1".to_owned()];
    pending.upsert(ObservedItem::Pod(draining));
    let mut service =
        controller_model::testing::observe::k8s_service("web", "10.96.0.7", source("s1", 1));
    let exposed = r#"],"exposure":{"nodePorts":{"30080":80}}}}"#;
    service.json = service.json.replace("]}}", exposed);
    pending.upsert(ObservedItem::Object(service));
    let stored = |log: &TestLog| {
        let mesh = log.state.mesh();
        let draining = mesh.instances()[&Name::new("shop", "web-1")]
            .instance
            .draining;
        assert_eq!(mesh.services().len(), 1);
        (draining, mesh.node_ips().count(), mesh.node_ports().count())
    };
    commit_all(&mut pending, &mut log);
    assert_eq!(stored(&log), (true, 1, 1));
    assert!(pending.is_empty());
}

#[test]
fn a_list_holds_an_unchanged_pod_only_if_a_proposal_may_still_change_it() {
    let (mut pending, mut log) = with_pods(1);
    pending.apply_list(WatchedKind::Pods, [pod("pod-000", 2)], &log.state);
    assert!(pending.is_empty());
    pending.delete(key("pod-000"));
    let timed_out = pending.next_batch(1, &log.state);
    pending.apply_list(WatchedKind::Pods, [pod("pod-000", 3)], &log.state);
    log.run(Command::Observe(timed_out));
    commit_all(&mut pending, &mut log);
    assert_eq!(pods(&log), ["pod-000"]);
}

#[test]
fn a_list_deletes_a_pod_whose_failed_proposal_commits_later() {
    let (mut pending, mut log) = with_pods(1);
    pending.upsert(pod("late", 2));
    let timed_out = pending.next_batch(1, &log.state);
    pending.apply_list(WatchedKind::Pods, [pod("pod-000", 1)], &log.state);
    log.run(Command::Observe(timed_out));
    commit_all(&mut pending, &mut log);
    assert_eq!(pods(&log), ["pod-000"]);
}
