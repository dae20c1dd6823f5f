//! A port that a Service or route declares opaque is opaque to the server's sidecar.

use serde_json::{Value, json};
use xds_api::maille::v1::{Inbound, Protocol};

use super::cached::{CachedMesh, numbered_pod, slice_endpoint};
use super::*;
use controller_model::{EnvoyListeners, Health, InstancePort, MeshMode};

/// Returns a mesh with the pod `shop/web-1`. It runs Envoy, so both dialects can be translated.
fn with_server() -> CachedMesh {
    let mut mesh = CachedMesh::new();
    mesh.put_pods([Instance {
        mesh: MeshMode::Envoy as i32,
        envoy: Some(Box::new(EnvoyListeners {
            mesh: vec!["0.0.0.0:4743".to_owned()],
            outbound: Vec::new(),
        })),
        ports: vec![InstancePort {
            port: 8080,
            ..InstancePort::default()
        }],
        ..numbered_pod(1)
    }]);
    check(&mesh, false);
    mesh
}

fn declaring(protocol: &str) -> Value {
    json!({"ports": [{"port": 80, "targetPort": 8080, "appProtocol": protocol}]})
}

#[track_caller]
fn check(mesh: &CachedMesh, is_opaque: bool) {
    let inbound = |dialect| -> Listener {
        mesh.get(dialect, TypeUrl::Listener, "in/shop/web-1")
            .unwrap()
    };
    let metadata = inbound(Dialect::Native).metadata.unwrap();
    let native = Inbound::decode(metadata.typed_filter_metadata["maille.v1"].value.clone());
    let envoy = inbound(Dialect::Envoy);
    let chains: Vec<_> = envoy
        .filter_chains
        .iter()
        .map(|item| &item.name[..])
        .collect();
    let inspects = envoy
        .listener_filters
        .iter()
        .any(|item| item.name.ends_with("http_inspector"));
    let mut expected = vec![
        "mesh http 8080",
        "mesh tcp 8080",
        "clear http 8080",
        "clear tcp 8080",
    ];
    let mut protocol = Protocol::Detect;
    if is_opaque {
        expected.remove(2);
        protocol = Protocol::Tcp;
    }
    assert_eq!(native.unwrap().ports[0].protocol(), protocol);
    assert_eq!((chains, inspects), (expected, !is_opaque));
}

#[test]
fn a_port_is_opaque_unless_another_service_declares_http() {
    for protocol in ["tcp", "tls", "https", "kubernetes.io/wss"] {
        let mut mesh = with_server();
        mesh.put_service("shop/web", declaring(protocol));
        check(&mesh, true);
        mesh.put_service("shop/other", json!({}));
        check(&mesh, true);
        mesh.put_service("shop/other", declaring("http"));
        check(&mesh, false);
    }
}

#[test]
fn a_port_is_inspected_while_an_enforced_rule_needs_its_requests() {
    let mut mesh = with_server();
    mesh.put_service("shop/web", declaring("tcp"));
    let by_path = json!([{"to": [{"paths": ["/admin"]}]}]);
    let by_method = json!([{"to": [{"methods": ["GET"]}]}]);
    let other_port = json!([{"to": [{"paths": ["/admin"], "ports": [9090]}]}]);
    for (policy, is_opaque) in [
        (json!({"action": "Deny", "rules": by_path}), false),
        (
            json!({"action": "Deny", "rules": by_path, "audit": true}),
            true,
        ),
        (json!({"action": "Allow", "rules": by_method}), false),
        (json!({"action": "Deny", "rules": other_port}), true),
    ] {
        mesh.put(Kind::AuthorizationPolicy, "shop/rule", policy);
        check(&mesh, is_opaque);
    }
}

#[test]
fn only_a_route_in_the_servers_namespace_makes_a_port_opaque() {
    let route = |parent: &str, backend: &str| {
        json!({
            "parentRefs": [{"kind": "Service", "namespace": "shop", "name": parent}],
            "rules": [{"backendRefs": [{"namespace": "shop", "name": backend, "port": 80}]}],
        })
    };
    let mut mesh = with_server();
    mesh.put_service("shop/web", json!({}));
    mesh.put_service("shop/front", json!({"selector": {"app": "front"}}));
    mesh.put(Kind::TcpRoute, "bank/consumer", route("web", "web"));
    check(&mesh, false);
    for (parent, backend, is_opaque) in [
        ("web", "front", true),
        ("front", "front", false),
        ("front", "web", true),
        ("missing", "web", false),
    ] {
        mesh.put(Kind::TcpRoute, "shop/producer", route(parent, backend));
        check(&mesh, is_opaque);
    }
}

#[test]
fn only_a_slice_in_the_servers_namespace_makes_a_port_opaque() {
    let mut unselecting = declaring("tcp");
    unselecting["selector"] = json!({"app": "other"});
    let mut mesh = with_server();
    mesh.put_service("bank/web", unselecting.clone());
    mesh.put_service("shop/web", unselecting);
    mesh.put_pods([Instance {
        name: Name::new("bank", "listed-1"),
        ..slice_endpoint(1, 8080, Health::Healthy)
    }]);
    check(&mesh, false);
    mesh.put_pods([slice_endpoint(1, 8080, Health::Healthy)]);
    check(&mesh, true);
    mesh.put_service("shop/web", json!({"selector": {"app": "other"}}));
    check(&mesh, false);
}

#[test]
fn a_policy_for_a_service_covers_the_pods_that_its_slices_list() {
    let mut unselecting = declaring("tcp");
    unselecting["selector"] = json!({"app": "other"});
    let mut mesh = with_server();
    mesh.put_service("shop/web", unselecting);
    mesh.put_pods([slice_endpoint(1, 8080, Health::Healthy)]);
    check(&mesh, true);
    let rules = json!([{"to": [{"paths": ["/admin"]}]}]);
    let policy = json!({"targetRef": {"name": "web"}, "action": "Deny", "rules": rules});
    mesh.put(Kind::AuthorizationPolicy, "shop/rule", policy);
    check(&mesh, false);
}

#[test]
fn a_tcp_route_does_not_hide_requests_from_a_rate_limit() {
    let mut mesh = with_server();
    mesh.put_service(
        "shop/web",
        json!({"ports": [{"port": 80, "targetPort": 8080}]}),
    );
    let rules = json!([{"backendRefs": [{"name": "web", "port": 80}]}]);
    let route = json!({"parentRefs": [{"kind": "Service", "name": "web"}], "rules": rules});
    mesh.put(Kind::TcpRoute, "shop/web", route);
    check(&mesh, true);
    let policy = json!({"targetRef": {"name": "web"}, "total": {"requests": 1}});
    mesh.put(Kind::RateLimitPolicy, "shop/limit", policy);
    check(&mesh, false);
}
