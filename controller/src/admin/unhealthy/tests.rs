#![allow(clippy::unwrap_used)]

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
        assert_eq!(
            index.list(|_| true, &RecentCalls::default()).services,
            expected,
            "after {yaml}"
        );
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
    assert!(index.by_namespace.is_empty(), "{:?}", index.by_namespace);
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

#[test]
fn a_response_counts_all_visible_services_and_names_the_first() {
    let (mut log, mut index) = (TestLog::new(), UnhealthyIndex::default());
    let services: String = (0..=MAX_NAMES).map(|n| service(&format!("s{n}"))).collect();
    log.put(&services).into_result().unwrap();
    index.update(log.state.mesh());
    let all = index.list(|_| true, &RecentCalls::default());
    assert_eq!((all.count, all.services.len()), (101, MAX_NAMES));
    assert_eq!(
        index
            .list(|namespace| namespace == "bank", &RecentCalls::default())
            .count,
        0
    );
}
