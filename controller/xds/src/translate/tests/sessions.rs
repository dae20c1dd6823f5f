//! Tests of the `sessionPersistence` field of a route rule.

use super::*;

/// Checks the extensions and the number of clusters in the route of a client at `level`.
#[track_caller]
fn check(dialect: Dialect, level: u32, extensions: &[&str], clusters: usize) {
    let route = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: web, namespace: shop}\nspec: {parentRefs: [{kind: Service, name: web}], rules: [{sessionPersistence: {}, backendRefs: [{name: web, port: 80}, {name: copy, port: 80, weight: 0}]}]}\n";
    let mut log = mesh("");
    assert!(log.put(route).into_result().is_err(), "at level 1");
    log.set_level(2);
    log.put(route).into_result().unwrap();
    let seen = log.state.mesh().at_level(level);
    let found = translate(dialect, &seen, TypeUrl::Route, &"shop/web:80".into(), None).unwrap();
    let decoded = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
    let configs = &decoded.virtual_hosts[0].routes[0].typed_per_filter_config;
    let names: Vec<&str> = configs.keys().map(String::as_str).collect();
    assert_eq!(names, extensions);
    let links = found.links.iter();
    let links = links.filter(|(kind, _)| *kind == TypeUrl::Cluster);
    assert_eq!(links.count(), clusters);
}

#[test]
fn sessions_are_sent_only_to_clients_that_support_them() {
    check(Dialect::Native, 2, &["maille.session"], 2);
    check(Dialect::Native, 1, &[], 1);
    check(
        Dialect::Envoy,
        2,
        &["envoy.filters.http.stateful_session"],
        1,
    );
    check(Dialect::Grpc, 2, &[], 1);
}
