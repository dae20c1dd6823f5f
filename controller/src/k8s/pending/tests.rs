#![allow(clippy::unwrap_used)]

use super::*;
use crate::model::command::{EndInstances, InstanceEnd};
use crate::model::tests::{Log, instance};
use crate::model::{Applied, Command, Health};

fn source(uid: &str, version: u64) -> Source {
    Source {
        uid: uid.to_owned(),
        version,
    }
}

fn pod(name: &str, version: u64) -> Seen {
    Seen::Pod(Box::new(Instance {
        name: Name::new("shop", name),
        addresses: vec!["10.0.0.7".to_owned()],
        other_ports: Some(Health::Healthy as i32),
        source: Some(source(name, version)),
        ..Instance::default()
    }))
}

fn shop() -> Seen {
    Seen::Namespace("shop".to_owned())
}

fn key(name: &str) -> Key {
    Key::Pod(Name::new("shop", name))
}

/// Proposes until there is nothing left to say; answers how often.
fn agree(book: &mut Book, log: &mut Log) -> usize {
    for round in 0.. {
        let observe = book.observation(1, &log.state);
        if observe.is_empty() {
            return round;
        }
        let applied: Applied = log.run(Command::Observe(observe.clone()));
        assert_eq!((applied.refusal, applied.skipped), (None, 0));
        book.agreed(&observe);
    }
    0
}

fn pods(log: &Log) -> Vec<String> {
    let names = log.state.mesh().instances().keys();
    names.map(|name| name.name.clone()).collect()
}

/// A shop of so many pods, agreed on.
fn of(count: usize) -> (Book, Log) {
    let (mut book, mut log) = (Book::default(), Log::new());
    book.list(Watched::Namespaces, vec![shop()], &log.state);
    let all = (0..count).map(|number| pod(&format!("pod-{number:03}"), 1));
    book.list(Watched::Pods, all.collect(), &log.state);
    agree(&mut book, &mut log);
    assert_eq!(pods(&log).len(), count);
    (book, log)
}

#[test]
fn what_comes_before_its_namespace_waits_for_it() {
    let (mut book, mut log) = (Book::default(), Log::new());
    book.saw(pod("web-1", 1));
    assert_eq!(agree(&mut book, &mut log), 0);
    book.saw(shop());
    assert_eq!(agree(&mut book, &mut log), 2);
    assert_eq!(pods(&log), ["web-1"]);
}

#[test]
fn what_a_namespace_that_was_made_again_has_stays_however_late_its_end_is_heard_of() {
    let (mut book, mut log) = of(1);
    let end = || Key::Namespace("shop".to_owned());
    book.lost(end());
    assert_eq!(agree(&mut book, &mut log), 0);
    book.saw(shop());
    assert_eq!(agree(&mut book, &mut log), 0);
    assert_eq!(pods(&log), ["pod-000"]);
    // It ends after the last that was in it.
    book.lost(end());
    book.lost(key("pod-000"));
    assert_eq!(agree(&mut book, &mut log), 2);
    assert!(!log.state.mesh().is_of_kubernetes("shop"));
    // What is heard of the next one at the same time as of the end waits for the next one.
    book.saw(shop());
    assert_eq!(agree(&mut book, &mut log), 1);
    book.lost(end());
    book.saw(pod("web-1", 2));
    assert_eq!(agree(&mut book, &mut log), 1);
    book.saw(shop());
    assert_eq!(agree(&mut book, &mut log), 2);
    assert_eq!(pods(&log), ["web-1"]);
}

#[test]
fn a_pod_has_its_name_as_soon_as_a_host_has_left_it() {
    let (mut book, mut log) = of(0);
    let host = Instance {
        name: Name::new("shop", "web-1"),
        ..instance("web-1", 1)
    };
    let name = host.name.clone();
    log.run(Command::Register(host)).accepted().unwrap();
    book.saw(pod("web-1", 1));
    assert_eq!(agree(&mut book, &mut log), 0);
    let end = InstanceEnd {
        name: name.clone(),
        generation: 1,
    };
    log.run(Command::EndInstances(EndInstances { ends: vec![end] }));
    assert_eq!(agree(&mut book, &mut log), 1);
    let pod = &log.state.mesh().instances()[&name].instance;
    assert!(pod.source.is_some());
}

#[test]
fn what_makes_no_difference_is_not_said() {
    let (mut book, mut log) = of(2);
    book.saw(pod("pod-000", 9));
    assert_eq!(agree(&mut book, &mut log), 0);
    book.lost(key("nobody"));
    assert_eq!(agree(&mut book, &mut log), 0);
    // The same name and the same addresses, made anew: it is another pod.
    let Seen::Pod(mut again) = pod("pod-000", 10) else {
        unreachable!()
    };
    again.source = Some(source("another", 10));
    book.saw(Seen::Pod(again));
    assert_eq!(agree(&mut book, &mut log), 1);
}

#[test]
fn what_a_restored_kubernetes_has_counts_though_it_is_older() {
    let (_, mut log) = of(1);
    let at = |address: &str, version: u64| {
        let Seen::Pod(mut one) = pod("pod-000", version) else {
            unreachable!()
        };
        one.addresses = vec![address.to_owned()];
        Seen::Pod(one)
    };
    let address = |log: &Log| {
        let name = Name::new("shop", "pod-000");
        log.state.mesh().instances()[&name].instance.addresses[0].clone()
    };
    let mut book = Book::default();
    book.saw(at("10.0.0.8", 900));
    agree(&mut book, &mut log);
    let mut book = Book::of_restored(900);
    for (moved, version) in [("10.0.0.9", 500), ("10.0.0.10", 501)] {
        book.saw(at(moved, version));
        let observe = book.observation(1, &log.state);
        log.run(Command::Observe(observe.clone()));
        assert_eq!(address(&log), moved);
        // It is said once, whether it was taken or not.
        book.agreed(&observe);
        assert!(book.is_empty());
    }
}

#[test]
fn what_a_list_lacks_is_gone() {
    let (mut book, mut log) = of(3);
    let rest = vec![pod("pod-001", 1)];
    assert_eq!(book.list(Watched::Pods, rest, &log.state), Listed::Taken);
    agree(&mut book, &mut log);
    assert_eq!(pods(&log), ["pod-001"]);
}

#[test]
fn what_vanished_before_it_was_agreed_on_never_comes() {
    let (mut book, mut log) = of(1);
    book.saw(pod("ghost", 2));
    // A list of another kind says nothing of it.
    book.list(Watched::Slices, Vec::new(), &log.state);
    assert!(!book.is_empty());
    book.list(Watched::Pods, vec![pod("pod-000", 1)], &log.state);
    assert_eq!(agree(&mut book, &mut log), 0);
    assert_eq!(pods(&log), ["pod-000"]);
}

#[test]
fn a_list_that_lacks_too_many_needs_a_second_one() {
    let (mut book, mut log) = of(40);
    let some = |from: usize| {
        let all = (from..40).map(|number| pod(&format!("pod-{number:03}"), 1));
        all.collect::<Vec<_>>()
    };
    let doubted = Listed::Doubted {
        missing: 20,
        of: 40,
    };
    assert_eq!(book.list(Watched::Pods, some(20), &log.state), doubted);
    agree(&mut book, &mut log);
    assert_eq!(pods(&log).len(), 40);
    // One that lacks others is doubted in its turn.
    let others = (0..20).map(|number| pod(&format!("pod-{number:03}"), 1));
    let listed = book.list(Watched::Pods, others.collect(), &log.state);
    assert_eq!(listed, doubted);
    // One that lacks no more than the last is believed; what has come back stays.
    let last = (0..22).map(|number| pod(&format!("pod-{number:03}"), 1));
    let listed = book.list(Watched::Pods, last.collect(), &log.state);
    assert_eq!(listed, Listed::Taken);
    agree(&mut book, &mut log);
    assert_eq!(pods(&log).len(), 22);
    // A few are believed at once.
    let listed = book.list(Watched::Pods, vec![pod("pod-000", 1)], &log.state);
    assert_ne!(listed, Listed::Taken);
}

#[test]
fn a_second_list_is_believed_though_a_few_more_have_gone_since() {
    let (mut book, mut log) = of(40);
    let mut without = |first: usize| {
        let all = (first..40).map(|number| pod(&format!("pod-{number:03}"), 1));
        book.list(Watched::Pods, all.collect(), &log.state)
    };
    assert_ne!(without(20), Listed::Taken);
    assert_eq!(without(22), Listed::Taken);
    agree(&mut book, &mut log);
    assert_eq!(pods(&log).len(), 18);
}

#[test]
fn an_observation_holds_so_much_and_the_rest_follows() {
    let (mut book, mut log) = (Book::default(), Log::new());
    book.saw(shop());
    for number in 0..PARTS + 10 {
        book.saw(pod(&format!("pod-{number:04}"), 1));
    }
    assert_eq!(agree(&mut book, &mut log), 3);
    assert_eq!(pods(&log).len(), PARTS + 10);
}

#[test]
fn an_observation_of_large_parts_holds_fewer() {
    let (mut book, log) = of(0);
    for number in 0..40 {
        let Seen::Pod(mut one) = pod(&format!("pod-{number:03}"), 1) else {
            unreachable!()
        };
        one.labels = [("note".to_owned(), "x".repeat(250 << 10))].into();
        book.saw(Seen::Pod(one));
    }
    assert_eq!(book.observation(1, &log.state).pods.len(), 17);
}

#[test]
fn what_changes_while_it_is_proposed_is_proposed_again() {
    let (mut book, mut log) = of(1);
    book.lost(key("pod-000"));
    let observe = book.observation(1, &log.state);
    book.saw(pod("pod-000", 5));
    log.run(Command::Observe(observe.clone()));
    book.agreed(&observe);
    assert_eq!(pods(&log), Vec::<String>::new());
    assert_eq!(agree(&mut book, &mut log), 1);
    assert_eq!(pods(&log), ["pod-000"]);
}

/// A pod behind the service `web`.
fn web(name: &str, zone: &str) -> Seen {
    let Seen::Pod(mut one) = pod(name, 1) else {
        unreachable!()
    };
    one.labels = [("app".to_owned(), "web".to_owned())].into();
    zone.clone_into(&mut one.locality);
    Seen::Pod(one)
}

#[test]
fn of_a_service_with_many_ports_the_first_say_whether_its_endpoints_are_spread() {
    let (mut book, mut log) = of(0);
    let number = |port: u16| serde_json::json!({"name": format!("p{port}"), "port": port});
    let mut ports: Vec<_> = (1..=10).map(number).collect();
    // No pod has a port of that name.
    ports[9]["targetPort"] = "none".into();
    let service = serde_json::json!({
        "metadata": {"name": "web", "namespace": "shop", "uid": "web", "resourceVersion": "1"},
        "spec": {"selector": {"app": "web"}, "ports": ports},
    });
    let service = serde_json::from_value(service).unwrap();
    book.saw(Seen::Auto(topology::both(&service).unwrap()));
    book.saw(web("one", "eu/a"));
    book.saw(web("two", "eu/b"));
    let zones = ["eu/a", "eu/b"].map(|zone| (zone.to_owned(), 4000));
    book.know(zones.into());
    agree(&mut book, &mut log);
    let service = &log.state.mesh().services()[&Name::new("shop", "web")];
    assert!(service.object.spec.traffic_distribution.is_some());
}

#[test]
fn a_service_keeps_to_zones_while_its_endpoints_are_spread() {
    let (mut book, mut log) = of(0);
    let service = serde_json::json!({
        "metadata": {"name": "web", "namespace": "shop", "uid": "web", "resourceVersion": "1"},
        "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]},
    });
    let service = serde_json::from_value(service).unwrap();
    book.saw(Seen::Auto(topology::both(&service).unwrap()));
    let run = |book: &mut Book, log: &mut Log, name: &str, zone: &str| {
        book.saw(web(name, zone));
        agree(book, log);
    };
    let keeps = |log: &Log| {
        let service = &log.state.mesh().services()[&Name::new("shop", "web")];
        service.object.spec.traffic_distribution.is_some()
    };
    run(&mut book, &mut log, "one", "eu/a");
    run(&mut book, &mut log, "two", "eu/b");
    assert!(!keeps(&log), "nobody knows the nodes yet");
    let zones = ["eu/a", "eu/b"].map(|zone| (zone.to_owned(), 4000));
    book.know(zones.into());
    agree(&mut book, &mut log);
    assert!(keeps(&log));
    run(&mut book, &mut log, "three", "eu/a");
    assert!(!keeps(&log), "who is in eu/b has too few");
    run(&mut book, &mut log, "four", "eu/b");
    assert!(keeps(&log));

    // Another controller leads, and does not know the nodes yet.
    let mut next = Book::default();
    next.saw(Seen::Auto(topology::both(&service).unwrap()));
    assert_eq!(agree(&mut next, &mut log), 0);
    assert!(keeps(&log));
}

#[test]
fn a_service_goes_without_what_not_every_controller_reads_until_they_all_do() {
    let (mut book, mut log) = of(0);
    let service = serde_json::json!({
        "metadata": {
            "name": "web", "namespace": "shop", "uid": "s1", "resourceVersion": "1",
            "labels": {"next-level": "yes"},
        },
        "spec": {"ports": [{"port": 80}]},
    });
    let service = serde_json::from_value(service).unwrap();
    let seen = crate::k8s::translate::service(&service).unwrap();
    book.saw(Seen::Object(seen));
    let has_label = |log: &Log| {
        let web = &log.state.mesh().services()[&Name::new("shop", "web")];
        web.object.metadata.labels.contains_key("next-level")
    };
    assert_eq!(agree(&mut book, &mut log), 1);
    assert!(!has_label(&log));
    log.raise();
    assert_eq!(agree(&mut book, &mut log), 1);
    assert!(has_label(&log));
    assert!(book.is_empty());
}

#[test]
fn fields_of_level_2_are_committed_only_once_the_level_has_risen() {
    let (mut book, mut log) = of(0);
    let Seen::Pod(mut draining) = pod("web-1", 1) else {
        unreachable!()
    };
    draining.draining = true;
    draining.node_addresses = vec!["10.99.0.1".to_owned()];
    book.saw(Seen::Pod(draining));
    let mut service = crate::model::tests::observe::observed("web", "10.96.0.7", source("s1", 1));
    let exposed = r#"],"exposure":{"nodePorts":{"30080":80}}}}"#;
    service.json = service.json.replace("]}}", exposed);
    book.saw(Seen::Object(service));
    let stored = |log: &Log| {
        let mesh = log.state.mesh();
        let draining = mesh.instances()[&Name::new("shop", "web-1")]
            .instance
            .draining;
        assert_eq!(mesh.services().len(), 1);
        (draining, mesh.node_ips().count(), mesh.node_ports().count())
    };
    agree(&mut book, &mut log);
    assert_eq!(stored(&log), (false, 0, 0));
    log.set_level(2);
    agree(&mut book, &mut log);
    assert_eq!(stored(&log), (true, 1, 1));
    assert!(book.is_empty());
}
