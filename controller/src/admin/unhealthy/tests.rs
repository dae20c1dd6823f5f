#![allow(clippy::unwrap_used)]

use xds_api::maille::v1::{Flow, TrafficStats};

use super::outages::MAX_LISTED;
use super::*;
use controller_model::testing::TestLog;

fn service(name: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}, namespace: shop}}\n\
         spec: {{selector: {{app: {name}}}, ports: [{{port: 80}}]}}\n---\n"
    )
}

fn workload(name: &str, app: &str) -> String {
    format!(
        "apiVersion: maille.dev/v1alpha1\nkind: Workload\n\
         metadata: {{name: {name}, namespace: shop, labels: {{app: {app}}}}}\n\
         spec: {{addresses: [192.0.2.1]}}\n---\n"
    )
}

fn route(parent: &str, backend: &str) -> String {
    format!(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\n\
         metadata: {{name: r, namespace: shop}}\n\
         spec: {{parentRefs: [{{kind: Service, name: {parent}}}], \
         rules: [{{backendRefs: [{{name: {backend}, port: 80}}]}}]}}\n---\n"
    )
}

#[test]
fn the_index_follows_services_workloads_and_routes() {
    let (mut log, mut index) = (TestLog::new(), UnhealthyIndex::default());
    let mut check = |yaml: String, expected: &[&str]| {
        log.put(&yaml).into_result().unwrap();
        index.update(log.state.mesh());
        let found = Vec::from_iter(index.services.iter().map(Name::to_string));
        assert_eq!(found, expected, "after {yaml}");
    };
    check(service("a") + &service("b"), &["shop/a", "shop/b"]);
    check(workload("one", "a"), &["shop/b"]);
    check(workload("one", "b"), &["shop/a"]);
    check(route("a", "b"), &[]);
    check(route("a", "a"), &["shop/a"]);
    let many = (0..=MAX_LABEL_SETS).map(|n| workload(&format!("w{n}"), &format!("x{n}")));
    check(
        many.collect::<String>() + &workload("one", "a"),
        &["shop/b"],
    );

    log.delete(Kind::Service, "shop", "b")
        .into_result()
        .unwrap();
    index.update(log.state.mesh());
    assert!(index.services.is_empty(), "{:?}", index.services);
}

#[test]
fn a_query_examines_no_service_that_is_scaled_to_zero() {
    let mut log = TestLog::new();
    let mut index = UnhealthyIndex::default();
    let mut check = |yaml: String, expected: &[&str]| {
        log.put(&yaml).into_result().unwrap();
        index.update(log.state.mesh());
        let found = Vec::from_iter(index.faulty.iter().map(Name::to_string));
        assert_eq!(found, expected, "after {yaml}");
    };
    let with_port = |app: &str, port: u16| {
        let ports = format!("ports: [{{name: http, port: {port}}}], addresses");
        workload("one", app).replace("addresses", &ports)
    };
    check(service("a") + &service("b"), &[]);
    check(with_port("a", 8080), &["shop/a"]);
    check(with_port("b", 8080), &["shop/b"]);
    check(with_port("b", 80), &[]);
}

#[test]
fn a_change_affects_only_the_services_that_select_the_workload() {
    let mut log = TestLog::new();
    log.put(&(service("a") + &service("b")))
        .into_result()
        .unwrap();
    let before = log.state.mesh().clone();
    log.put(&workload("one", "a")).into_result().unwrap();
    let affected = affected_services(&before, log.state.mesh());
    assert_eq!(affected, BTreeSet::from([Name::new("shop", "a")]));
}

/// Adds ten calls to a Service, which end as `change` says.
fn call(calls: &mut RecentCalls, service: &str, error: &str, change: fn(&mut TrafficStats)) {
    let flow = Flow {
        service: format!("shop/{service}:80"),
        error: error.to_owned(),
        ..Flow::default()
    };
    let mut stats = TrafficStats {
        requests: 10,
        ..TrafficStats::default()
    };
    change(&mut stats);
    calls.add(flow, &stats);
}

#[test]
fn a_response_counts_all_visible_services_and_names_the_first() {
    let (mut log, mut index) = (TestLog::new(), UnhealthyIndex::default());
    let mut calls = RecentCalls::default();
    let mut services = String::new();
    for name in (0..=MAX_LISTED).map(|number| format!("s{number}")) {
        services += &service(&name);
        call(&mut calls, &name, "no_endpoint", |it| it.failed = 1);
    }
    log.put(&services).into_result().unwrap();
    index.update(log.state.mesh());
    let calls = [calls];
    let all = outages::list(&index, &|_| true, &calls);
    assert_eq!((all.count, all.outages.len()), (101, MAX_LISTED));
    let others = outages::list(&index, &|namespace| namespace == "bank", &calls);
    assert_eq!((others.count, others.outages.len()), (0, 0));
}

#[test]
fn a_service_has_an_outage_only_if_none_of_its_calls_succeeds() {
    let (mut log, mut index) = (TestLog::new(), UnhealthyIndex::default());
    let objects = service("a") + &workload("one", "a") + &service("scaled-to-zero");
    log.put(&objects).into_result().unwrap();
    index.update(log.state.mesh());
    let check = |error: &str, change: fn(&mut TrafficStats), expected: &[&str]| {
        let mut calls = RecentCalls::default();
        call(&mut calls, "a", error, change);
        let found = outages::list(&index, &|_| true, &[calls]).outages;
        assert_eq!(Vec::from_iter(found.iter().map(|it| &it.cause)), expected);
    };
    let cause = "all recent calls to port 80 have failed, mostly with `connect`";
    check("connect", |it| it.failed = 10, &[cause]);
    check("connect", |it| it.failed = 9, &[]);
    check("connect", |it| (it.requests, it.failed) = (2, 2), &[]);
    check(
        "connect",
        |it| (it.failed, it.streams_open) = (10, 1),
        &[cause],
    );
    check("connect", |it| (it.failed, it.streams_open) = (10, 50), &[]);
    check("denied", |it| it.denied = 10, &[]);
}

#[test]
fn a_wrong_target_port_is_blamed_only_for_its_own_port() {
    let check = |ports: &str, error: &str, change: fn(&mut TrafficStats), expected: &[&str]| {
        let (mut log, mut index) = (TestLog::new(), UnhealthyIndex::default());
        let declared = "ports: [{name: http, port: 8080}], addresses";
        let objects = service("a").replace("[{port: 80}]", ports)
            + &workload("one", "a").replace("addresses", declared);
        log.put(&objects).into_result().unwrap();
        index.update(log.state.mesh());
        let mut calls = RecentCalls::default();
        call(&mut calls, "a", error, change);
        let found = outages::list(&index, &|_| true, &[calls]).outages;
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for (outage, text) in found.iter().zip(expected) {
            assert!(outage.cause.contains(text), "{found:?}");
        }
    };
    let two = "[{name: a, port: 80, targetPort: http}, {name: b, port: 90, targetPort: other}]";
    check(two, "HTTP 500", |it| it.failed = 10, &["`HTTP 500`"]);
    check(two, "denied", |it| it.denied = 10, &[]);
    let one = "[{port: 80, targetPort: other}]";
    check(one, "", |it| it.requests = 0, &["targetPort"]);
}
