//! Tests of the `sessionPersistence` field of a route rule.

use super::*;

/// Checks the extensions and the number of clusters in a client's route.
#[track_caller]
fn check(dialect: Dialect, extensions: &[&str], clusters: usize) {
    let route = "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: web, namespace: shop}\nspec: {parentRefs: [{kind: Service, name: web}], rules: [{sessionPersistence: {}, backendRefs: [{name: web, port: 80}, {name: copy, port: 80, weight: 0}]}]}\n";
    let mut log = mesh("");
    log.put(route).into_result().unwrap();
    let mesh = log.state.mesh();
    let found = translate(dialect, mesh, TypeUrl::Route, &"shop/web:80".into(), None).unwrap();
    let decoded = RouteConfiguration::decode(found.resource.body().clone()).unwrap();
    let configs = &own_routes(&decoded)[0].typed_per_filter_config;
    let names: Vec<&str> = configs.keys().map(String::as_str).collect();
    assert_eq!(names, extensions);
    let links = found.links.iter();
    let links = links.filter(|(kind, _)| *kind == TypeUrl::Cluster);
    assert_eq!(links.count(), clusters);
}

#[test]
fn sessions_are_sent_only_to_clients_that_support_them() {
    check(Dialect::Native, &["maille.session"], 2);
    check(Dialect::Envoy, &["envoy.filters.http.stateful_session"], 1);
    check(Dialect::Grpc, &[], 1);
}
