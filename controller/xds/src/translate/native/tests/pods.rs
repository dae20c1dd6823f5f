//! Tests of pods that are dialled by pod address.

use super::*;
use controller_model::testing::observe::{headless_shop, shop, source};
use controller_model::{Instance, Observe};
use xds_api::envoy::config::route::v3::route::Action;

fn headless(log: &mut TestLog) {
    let observation = headless_shop(1);
    log.run(Command::Observe(observation))
        .into_result()
        .unwrap();
}

/// Returns the metadata of the endpoints at a pod's port.
fn endpoint_extras(log: &TestLog, name: &str) -> Vec<v1::EndpointExtra> {
    let body = body(log, TypeUrl::Endpoints, name).unwrap();
    let assignment = ClusterLoadAssignment::decode(body).unwrap();
    let groups = assignment.endpoints.into_iter();
    let lb_endpoints = groups.flat_map(|group| group.lb_endpoints);
    lb_endpoints
        .map(|mut endpoint| take_metadata(&mut endpoint.metadata))
        .collect()
}

#[test]
fn headless_service_pod_is_sole_endpoint_and_uses_service_policy() {
    let mut log = TestLog::new();
    headless(&mut log);
    let policy = "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {name: web, namespace: shop}\nspec: {targetRef: {kind: Service, name: web}, timeout: 7s, ejection: {consecutiveErrors: 3}}\n";
    log.run(puts(policy)).into_result().unwrap();
    let dump = listener::<v1::Outbound>(&log, "out/10.0.0.7:8080");
    assert!(dump.contains(r#"service: "web""#), "{dump}");
    assert!(dump.contains("port: 80,"), "{dump}");
    assert!(dump.contains(r#""shop/10.0.0.7:8080""#), "{dump}");
    let name = "shop/10.0.0.7:8080";
    let routes = RouteConfiguration::decode(body(&log, TypeUrl::Route, name).unwrap()).unwrap();
    let Some(Action::Route(route)) = &routes.virtual_hosts[0].routes[0].action else {
        panic!("{routes:?}")
    };
    assert_eq!(route.timeout.as_ref().unwrap().seconds, 7);
    let cluster = Cluster::decode(body(&log, TypeUrl::Cluster, name).unwrap()).unwrap();
    assert_eq!(cluster.outlier_detection, None);
    let [pod] = &endpoint_extras(&log, name)[..] else {
        panic!("expected exactly one pod at the address")
    };
    assert_eq!(pod.identity, "spiffe://test.mesh/ns/default/sa/web");
    assert_eq!(pod.mesh_port, 4743);
}

#[test]
fn any_known_pod_is_reachable_but_an_unknown_address_is_not() {
    let mut log = TestLog::new();
    log.run(Command::Observe(shop(1))).into_result().unwrap();
    let dump = listener::<v1::Outbound>(&log, "out/10.0.0.7:9999");
    assert!(dump.contains(r#"service: "web-1""#), "{dump}");
    assert_eq!(endpoint_extras(&log, "shop/10.0.0.7:9999").len(), 1);
    assert_eq!(body(&log, TypeUrl::Listener, "out/10.0.0.9:80"), None);
    assert_eq!(body(&log, TypeUrl::Cluster, "bank/10.0.0.7:9999"), None);
}

#[test]
fn reused_address_expects_the_new_pods_identity() {
    let mut log = TestLog::new();
    headless(&mut log);
    let next = Instance {
        identity: "spiffe://test.mesh/ns/shop/sa/other".to_owned(),
        ..controller_model::testing::observe::pod("other-1", source("p2", 9))
    };
    let reassigned = Observe {
        term: 1,
        pods: vec![next],
        deleted_pods: vec![Name::new("shop", "web-1")],
        ..Observe::default()
    };
    log.run(Command::Observe(reassigned)).into_result().unwrap();
    let [pod] = &endpoint_extras(&log, "shop/10.0.0.7:8080")[..] else {
        panic!("expected exactly one pod at the address")
    };
    assert_eq!(pod.identity, "spiffe://test.mesh/ns/shop/sa/other");
}
