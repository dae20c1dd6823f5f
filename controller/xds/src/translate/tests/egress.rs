//! Tests of the translation of egress policy.

use serde_json::{Value, json};
use xds_api::envoy::config::core::v3::Metadata;
use xds_api::maille::v1::Destination;

use super::cached::CachedMesh;
use super::*;

const PORT: &str = "shop/api.external:80";

fn api() -> CachedMesh {
    let mut mesh = CachedMesh::new();
    let ports = json!([{"name": "web", "port": 80, "targetPort": 443, "appProtocol": "http"}]);
    let spec = json!({"hosts": ["api.test", "*.cdn.test"], "ports": ports});
    mesh.put(Kind::ExternalService, "shop/api", spec);
    mesh
}

fn reference() -> Value {
    json!({"group": "maille.dev", "kind": "ExternalService", "name": "api"})
}

fn destination(metadata: Option<Metadata>) -> Destination {
    let entries = metadata.unwrap().typed_filter_metadata;
    Destination::decode(entries["maille.v1"].value.clone()).unwrap()
}

#[test]
fn a_tls_policy_verifies_the_server_or_fails_every_request() {
    let mut mesh = api();
    let mut check = |validation: Value, server_name: &str, is_usable: bool| {
        let spec = json!({"targetRefs": [reference()], "validation": validation});
        mesh.put(Kind::BackendTlsPolicy, "shop/api", spec);
        let native: Cluster = mesh.get(Dialect::Native, TypeUrl::Cluster, PORT).unwrap();
        let tls = destination(native.metadata).external.unwrap().tls.unwrap();
        assert_eq!(tls.server_name, server_name);
        assert_eq!((tls.system_roots, tls.roots.len()), (is_usable, 0));
        let envoy: Cluster = mesh.get(Dialect::Envoy, TypeUrl::Cluster, PORT).unwrap();
        assert_eq!(envoy.load_assignment.is_some(), is_usable);
        assert_eq!(envoy.transport_socket.is_some(), is_usable);
    };
    let system = |name: &str| json!({"hostname": name, "wellKnownCACertificates": "System"});
    check(system("a.cdn.test"), "", true);
    check(system("other.test"), "other.test", true);
    let references = json!([{"kind": "ConfigMap", "name": "ca"}]);
    let unresolved = json!({"hostname": "api.test", "caCertificateRefs": references});
    check(unresolved, "", false);
}

#[test]
fn envoy_has_a_virtual_host_for_each_exact_host_with_its_policy() {
    let mut mesh = api();
    let timeout = |mesh: &CachedMesh| {
        let name = "egress/shop/80/nowhere";
        let table: RouteConfiguration = mesh.get(Dialect::Envoy, TypeUrl::Route, name).unwrap();
        let names: Vec<&str> = table.virtual_hosts.iter().map(|it| &*it.name).collect();
        assert_eq!(names, ["api.test", "unlisted"]);
        let Some(Action::Route(action)) = &own_routes(&table)[0].action else {
            panic!("the route does not forward");
        };
        let cluster = route_action::ClusterSpecifier::Cluster(format!("{PORT}@api.test"));
        assert_eq!(action.cluster_specifier, Some(cluster));
        action.timeout.as_ref().unwrap().seconds
    };
    assert_eq!(timeout(&mesh), 0);
    let policy = json!({"targetRef": reference(), "timeout": "3s"});
    mesh.put(Kind::TrafficPolicy, "shop/api", policy);
    assert_eq!(timeout(&mesh), 3);
}

#[test]
fn an_external_service_applies_to_its_namespace() {
    let mesh = api();
    for (namespace, targets) in [("shop", 1), ("bank", 0)] {
        let found = mesh.log.state.mesh().external_targets(namespace);
        assert_eq!(found.len(), targets, "{namespace}");
    }
}

#[test]
fn another_namespace_cannot_choose_the_host_that_an_envoy_resolves() {
    let mut mesh = api();
    let ports = json!([{"name": "db", "port": 81, "appProtocol": "tcp"}]);
    let spec = json!({"hosts": ["db.test"], "ports": ports});
    mesh.put(Kind::ExternalService, "shop/db", spec);
    let ports = json!([{"name": "a", "port": 80}, {"name": "b", "port": 81}]);
    mesh.put_service("shop/web", json!({ "ports": ports }));
    for (kind, name, port) in [(Kind::HttpRoute, "api", 80), (Kind::TcpRoute, "db", 81)] {
        let backend =
            json!({"group": "maille.dev", "kind": "ExternalService", "name": name, "port": port});
        let parent = json!({"kind": "Service", "name": "web", "port": port});
        let spec = json!({"parentRefs": [parent], "rules": [{"backendRefs": [backend]}]});
        mesh.put(kind, "shop/web", spec);
    }
    let split = crate::names::SplitName {
        port: crate::names::ServicePortRef::new("shop", "web", 81),
        route: None,
    };
    let check = |mesh: &CachedMesh, client: &str, expected: bool| {
        for (kind, name) in [
            (TypeUrl::Route, "shop/web:80".to_owned()),
            (TypeUrl::Extension, split.to_string()),
        ] {
            let (mesh, client) = (mesh.log.state.mesh(), Some(client));
            let variant = client.filter(|_| routing_service(mesh, kind, &name, client).is_some());
            let found = translate(Dialect::Envoy, mesh, kind, &name.as_str().into(), variant);
            let found = found.unwrap();
            let is_used = String::from_utf8_lossy(found.resource.body()).contains(".external");
            assert_eq!(is_used, expected, "{name} for {client:?}");
        }
    };
    check(&mesh, "bank", false);
    check(&mesh, "shop", true);
}
