//! Tests of the translation of Gateways, and of its invalidation.

use serde_json::{Value, json};
use xds_api::envoy::config::route::v3::VirtualHost;
use xds_api::gateway::shard_of;

use super::cached::{CachedMesh, numbered_pod};
use super::*;
use crate::names::GatewayResource;

const GROUP: &str = "gateway.networking.k8s.io";

fn gateway_spec(routes_from: Value) -> Value {
    let allowed = json!({ "namespaces": routes_from });
    json!({"gatewayClassName": "maille", "listeners": [
        {"name": "any", "port": 80, "protocol": "HTTP", "allowedRoutes": allowed},
        {"name": "alt", "port": 81, "protocol": "HTTP", "hostname": "*.test"},
        {"name": "db", "port": 5432, "protocol": "TCP"},
    ]})
}

fn route_spec(hostnames: Value, backend_namespace: &str) -> Value {
    let backend = json!({"name": "web", "namespace": backend_namespace, "port": 80});
    json!({
        "parentRefs": [{"group": GROUP, "kind": "Gateway", "name": "edge", "namespace": "shop"}],
        "hostnames": hostnames, "rules": [{"backendRefs": [backend]}],
    })
}

fn edge() -> CachedMesh {
    let mut mesh = CachedMesh::new();
    mesh.put(Kind::Gateway, "shop/edge", gateway_spec(json!({})));
    mesh
}

fn virtual_hosts(mesh: &CachedMesh, hostname: &str) -> Vec<VirtualHost> {
    let name = GatewayResource::shard(&Name::new("shop", "edge"), shard_of(hostname));
    let shard: RouteConfiguration = mesh.get(Dialect::Native, TypeUrl::Route, &name).unwrap();
    let hosts = shard.virtual_hosts.into_iter();
    hosts.filter(|host| host.name == hostname).collect()
}

/// Returns all resources of the Gateway, and asserts that the cache has none that is stale.
fn resources(mesh: &CachedMesh) -> (Listener, Vec<RouteConfiguration>) {
    fn get<M: Message + Default + PartialEq>(mesh: &CachedMesh, kind: TypeUrl, name: &str) -> M {
        let state = mesh.log.state.mesh();
        let fresh = translate(Dialect::Native, state, kind, &name.into(), None).unwrap();
        let cached: M = mesh.get(Dialect::Native, kind, name).unwrap();
        let is_current = cached == M::decode(fresh.resource.body().clone()).unwrap();
        assert!(is_current, "{name} is stale");
        cached
    }
    let gateway = Name::new("shop", "edge");
    let shards = GatewayResource::shards(&gateway).map(|name| get(mesh, TypeUrl::Route, &name));
    let shards: Vec<RouteConfiguration> = shards.collect();
    (get(mesh, TypeUrl::Listener, "gateway/shop/edge"), shards)
}

#[test]
fn listeners_share_a_virtual_host_unless_a_policy_names_their_ports() {
    let check = |mesh: &CachedMesh, hostname: &str, expected: &[&str]| {
        let hosts = virtual_hosts(mesh, hostname);
        let domains: Vec<String> = hosts.iter().map(|host| host.domains.join(" ")).collect();
        assert_eq!(domains, expected);
    };
    let mut mesh = edge();
    let route = route_spec(json!(["a.test", "a.example"]), "shop");
    mesh.put(Kind::HttpRoute, "shop/r", route);
    check(&mesh, "a.test", &["alt/a.test any/a.test"]);
    check(&mesh, "a.example", &["any/a.example"]);
    check(&mesh, "*", &[]);
    let target = json!({"kind": "HTTPRoute", "name": "r"});
    let policy = json!({"targetRef": target, "rules": [{"to": [{"ports": [81]}]}]});
    mesh.put(Kind::AuthorizationPolicy, "shop/p", policy);
    check(&mesh, "a.test", &["any/a.test", "alt/a.test"]);
}

#[test]
fn every_dependency_of_a_gateway_invalidates_its_resources() {
    let route = json!({"kind": "HTTPRoute", "name": "r"});
    let gateway = json!({"kind": "Gateway", "name": "edge"});
    let service = json!({"selector": {"app": "web"}, "ports": [{"port": 80}]});
    let limit = json!({"targetRef": route, "scope": "Mesh", "total": {"requests": 10}});
    let issuer = json!({"issuer": "i", "audiences": ["a"], "jwksUrl": "https://i.test/keys"});
    let jwt = json!({"targetRef": gateway, "issuers": [issuer]});
    let fault = json!({"targetRef": route, "abort": {"percent": 100, "httpStatus": 503}});
    let timeout = json!({"targetRef": {"name": "web"}, "timeout": "3s"});
    let grant = json!({
        "from": [{"group": GROUP, "kind": "HTTPRoute", "namespace": "bank"}],
        "to": [{"group": "", "kind": "Service"}],
    });
    let mut tcp = route_spec(Value::Null, "shop");
    tcp.as_object_mut().unwrap().remove("hostnames");
    let with_host = |hostname: &str| route_spec(json!([hostname]), "shop");

    let mut mesh = edge();
    mesh.put(Kind::HttpRoute, "bank/r", with_host("bank.test"));
    let mut before = resources(&mesh);
    for (kind, name, spec) in [
        (Kind::HttpRoute, "shop/r", with_host("a.test")),
        (Kind::HttpRoute, "shop/r", with_host("b.test")),
        (Kind::TcpRoute, "shop/t", tcp),
        (Kind::Service, "shop/web", service),
        (Kind::TrafficPolicy, "shop/p", timeout),
        (Kind::FaultPolicy, "shop/p", fault),
        (Kind::RateLimitPolicy, "shop/p", limit),
        (Kind::JwtPolicy, "shop/p", jwt),
        (
            Kind::HttpPolicy,
            "shop/r",
            json!({"targetRef": route, "realIP": true}),
        ),
        (
            Kind::HttpPolicy,
            "shop/g",
            json!({"targetRef": gateway, "realIP": true}),
        ),
        (
            Kind::Gateway,
            "shop/edge",
            gateway_spec(json!({"from": "All"})),
        ),
        (Kind::ReferenceGrant, "shop/bank", grant),
    ] {
        mesh.put(kind, name, spec);
        let after = resources(&mesh);
        assert!(after != before, "{kind} {name} changed nothing");
        before = after;
    }
    let replica = Instance {
        identity: "spiffe://test.mesh/ns/shop/sa/edge-maille".to_owned(),
        ..numbered_pod(1)
    };
    mesh.put_pods([replica]);
    assert!(resources(&mesh) != before, "a replica changed nothing");
}
