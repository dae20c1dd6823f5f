//! Tests of which streams a change wakes, and how far the others count as up to date.

use std::sync::Arc;

use super::*;

fn name(name: &str) -> Name {
    Name::new("shop", name)
}

fn interest(dialect: Dialect, kind: TypeUrl, names: &[&str]) -> Interest {
    let resources = names.iter().map(|name| (kind, Arc::from(*name)));
    Interest::new(dialect, &name("caller"), resources)
}

fn position(sequence: u64) -> SnapshotPosition {
    SnapshotPosition {
        sequence,
        mesh_index: 100 + sequence,
    }
}

fn endpoints_of(service: &str) -> Invalidation {
    Invalidation::Keys([InvalidationKey::Endpoints(name(service))].into())
}

fn paused_with(interest: &Interest) -> InterestIndex {
    let mut index = InterestIndex::default();
    index.update(7, &Interest::none(), interest);
    assert!(index.pause(7, 0));
    index
}

#[test]
fn a_change_wakes_only_the_streams_that_depend_on_it() {
    let check = |interest: &Interest, change: Invalidation, is_woken: bool| {
        let woken = paused_with(interest).publish(position(1), &change);
        assert_eq!(woken == [7], is_woken, "{change:?}");
    };
    let workload = |it| Invalidation::Keys([InvalidationKey::Workload(name(it))].into());
    let native = interest(Dialect::Native, TypeUrl::Endpoints, &["shop/web:80"]);
    check(&native, endpoints_of("web"), true);
    check(&native, endpoints_of("web-2"), false);
    check(&native, endpoints_of("we"), false);
    check(&native, workload("caller"), true);
    check(&native, workload("web"), false);
    check(&native, Invalidation::All, true);
    let grpc = interest(Dialect::Grpc, TypeUrl::Cluster, &["shop/web:80"]);
    check(&grpc, endpoints_of("web"), true);
    check(&grpc, endpoints_of("api"), false);
    let envoy = interest(Dialect::Envoy, TypeUrl::Cluster, &[]);
    check(&envoy, endpoints_of("api"), true);
    check(&envoy, workload("caller"), true);
    check(&envoy, workload("web"), false);
    let many = interest(
        Dialect::Native,
        TypeUrl::Route,
        &["a"; MAX_INDEXED_RESOURCES],
    );
    check(&many, endpoints_of("api"), true);
}

#[test]
fn a_paused_stream_is_up_to_date_until_a_change_affects_it() {
    let mut index = paused_with(&interest(
        Dialect::Native,
        TypeUrl::Endpoints,
        &["shop/web:80"],
    ));
    assert!(index.publish(position(1), &endpoints_of("api")).is_empty());
    assert_eq!(index.unaffected_through(7), Some(position(1)));
    assert_eq!(index.publish(position(2), &endpoints_of("web")), [7]);
    assert!(index.publish(position(3), &endpoints_of("web")).is_empty());
    assert_eq!(index.resume(7), Some(position(1)));
    assert_eq!(index.unaffected_through(7), None);
    assert!(!index.pause(7, 2), "it has not examined the last change");
    assert!(index.pause(7, 3));
}

#[test]
fn dropped_subscriptions_leave_the_index() {
    let [before, after] = [
        ["shop/web:80", "shop/api:80"],
        ["shop/db:80", "shop/api:80"],
    ]
    .map(|names| interest(Dialect::Native, TypeUrl::Endpoints, &names));
    let mut index = paused_with(&before);
    index.update(7, &before, &after);
    assert!(index.publish(position(1), &endpoints_of("web")).is_empty());
    assert_eq!(index.publish(position(2), &endpoints_of("api")), [7]);
    index.update(7, &after, &Interest::none());
    assert!(index.by_resource.iter().all(NameTable::is_empty));
}
