//! Tests that a gateway's hosts stay protected while a listener or a route is not served.

use serde_json::{Value, json};
use xds_api::gateway::{SCOPE_KEY, shard_of};
use xds_api::maille::v1;

use super::cached::CachedMesh;
use super::*;
use crate::names::GatewayResource;

const GROUP: &str = "gateway.networking.k8s.io";
const HOST: &str = "admin.test";

fn listener(name: &str, protocol: &str, hostname: &str) -> Value {
    let allowed = json!({"namespaces": {"from": "All"}});
    let mut listener =
        json!({"name": name, "port": 443, "protocol": protocol, "allowedRoutes": allowed});
    if !hostname.is_empty() {
        listener["hostname"] = json!(hostname);
    }
    if protocol == "TLS" {
        listener["tls"] = json!({"mode": "Passthrough"});
    }
    listener
}

/// Builds a listener for `HOST` that cannot be served.
fn broken(protocol: &str) -> Value {
    let mut broken = listener("admin", protocol, HOST);
    broken["tls"] = json!({"mode": "Terminate", "certificateRefs": [{"name": "lost"}]});
    broken
}

fn put_gateway(mesh: &mut CachedMesh, listeners: &[Value], sets_from: &str) {
    let allowed = json!({"namespaces": {"from": sets_from}});
    let spec =
        json!({"gatewayClassName": "maille", "listeners": listeners, "allowedListeners": allowed});
    mesh.put(Kind::Gateway, "shop/edge", spec);
}

fn edge(listeners: &[Value]) -> CachedMesh {
    let mut mesh = CachedMesh::new();
    put_gateway(&mut mesh, listeners, "All");
    mesh
}

fn put_set(mesh: &mut CachedMesh, listener: Value) {
    let spec = json!({"parentRef": {"name": "edge", "namespace": "shop"}, "listeners": [listener]});
    mesh.put(Kind::ListenerSet, "bank/set", spec);
}

/// Puts a route for `HOST` to the Service `web` of its own namespace.
fn put_route(mesh: &mut CachedMesh, kind: Kind, name: &str, parent: Kind) {
    let parent = match parent {
        Kind::Gateway => {
            json!({"group": GROUP, "kind": "Gateway", "name": "edge", "namespace": "shop"})
        }
        _ => json!({"group": GROUP, "kind": "ListenerSet", "name": "set"}),
    };
    let rules = json!([{"backendRefs": [{"name": "web", "port": 80}]}]);
    mesh.put(
        kind,
        name,
        json!({"parentRefs": [parent], "hostnames": [HOST], "rules": rules}),
    );
}

fn protect(mesh: &mut CachedMesh, kind: Kind) {
    let target = json!({"kind": kind.name(), "name": "admin"});
    let spec = json!({"targetRef": target, "action": "Deny", "rules": [{}]});
    mesh.put(Kind::AuthorizationPolicy, "bank/deny", spec);
}

fn listeners(mesh: &CachedMesh) -> Vec<v1::GatewayListener> {
    let resource: Listener = mesh
        .get(Dialect::Native, TypeUrl::Listener, "gateway/shop/edge")
        .unwrap();
    let metadata = resource.metadata.unwrap().typed_filter_metadata;
    let gateway = v1::Gateway::decode(metadata["maille.v1"].value.clone()).unwrap();
    gateway
        .ports
        .into_iter()
        .flat_map(|it| it.listeners)
        .collect()
}

#[track_caller]
fn check_listeners(mesh: &CachedMesh, expected: &[&str]) {
    let ids: Vec<String> = listeners(mesh).into_iter().map(|it| it.id).collect();
    assert_eq!(ids, expected);
}

/// Compares the detached rules for `HOST`, each as its domain and its backends.
#[track_caller]
fn check_guards(mesh: &CachedMesh, expected: &[&str]) {
    let name = GatewayResource::shard(&Name::new("shop", "edge"), shard_of(HOST));
    let shard: RouteConfiguration = mesh.get(Dialect::Native, TypeUrl::Route, &name).unwrap();
    let mut found = Vec::new();
    for host in shard.virtual_hosts {
        let scopes = host
            .routes
            .iter()
            .filter_map(|it| it.typed_per_filter_config.get(SCOPE_KEY));
        let scopes = scopes.map(|it| v1::RuleScope::decode(it.value.clone()).unwrap());
        for scope in scopes.filter(|it| it.is_detached) {
            found.push(format!(
                "{} {}",
                host.domains.join(","),
                scope.clusters.join(",")
            ));
        }
    }
    assert_eq!(found, expected);
}

#[test]
fn a_gateways_own_listener_keeps_its_host_whatever_its_problem() {
    let twins = ["admin", "twin"].map(|name| listener(name, "TLS", HOST));
    let mut bad_option = listener("admin", "TLS", HOST);
    bad_option["tls"]["options"] = json!({"maille.dev/min-tls-version": "1.3"});
    for (fallback, lost, closed) in [
        ("TLS", vec![broken("HTTPS")], "admin"),
        ("TLS", vec![broken("TLS")], "admin"),
        ("TLS", twins.to_vec(), "admin"),
        ("TLS", vec![bad_option], "admin"),
        ("HTTP", vec![broken("HTTP")], "admin#closed"),
    ] {
        let all = [vec![listener("any", fallback, "")], lost].concat();
        let mut mesh = edge(&all);
        check_listeners(&mesh, &["any", closed]);
        put_set(&mut mesh, listener("thief", fallback, HOST));
        check_listeners(&mesh, &["any", closed]);
    }
}

#[test]
fn a_broken_listener_set_closes_its_host_but_not_that_of_another_tenant() {
    let any = [listener("any", "HTTP", "")];
    let mut mesh = edge(&any);
    put_set(&mut mesh, broken("HTTP"));
    put_route(&mut mesh, Kind::HttpRoute, "bank/admin", Kind::ListenerSet);
    check_listeners(&mesh, &["any"]);
    check_guards(&mesh, &[]);
    protect(&mut mesh, Kind::HttpRoute);
    check_listeners(&mesh, &["any", "admin@set.bank#closed"]);
    put_route(&mut mesh, Kind::HttpRoute, "shop/site", Kind::Gateway);
    check_listeners(&mesh, &["any"]);
    let guard = ["any/admin.test bank/web:80"];
    check_guards(&mesh, &guard);
    // The guard precedes the loss of the listener, and outlasts the set's admission.
    put_set(&mut mesh, listener("admin", "HTTP", HOST));
    check_guards(&mesh, &guard);
    put_gateway(&mut mesh, &any, "Same");
    check_listeners(&mesh, &["any"]);
    check_guards(&mesh, &guard);
}

#[test]
fn a_detached_tls_route_closes_only_its_own_backend() {
    let check = |mesh: &CachedMesh, expected: &[&str]| {
        let routes = listeners(mesh).into_iter().flat_map(|it| it.routes);
        assert_eq!(routes.map(|it| it.name).collect::<Vec<_>>(), expected);
    };
    let any = [listener("any", "TLS", "")];
    for (heir, expected) in [
        ("bank/other", &["bank/admin#detached", "bank/other#0"][..]),
        ("shop/other", &["shop/other#0"]),
    ] {
        let mut mesh = edge(&any);
        put_gateway(&mut mesh, &any, "Same");
        put_set(&mut mesh, listener("admin", "TLS", HOST));
        put_route(&mut mesh, Kind::TlsRoute, "bank/admin", Kind::ListenerSet);
        put_route(&mut mesh, Kind::TlsRoute, heir, Kind::Gateway);
        protect(&mut mesh, Kind::TlsRoute);
        check(&mesh, expected);
    }
}

#[test]
fn a_namespace_that_is_not_admitted_closes_no_shared_backend() {
    let mut private = listener("any", "HTTP", "");
    private["allowedRoutes"] = json!({});
    let mut mesh = edge(&[private]);
    let parent = json!({"group": GROUP, "kind": "Gateway", "name": "edge", "namespace": "shop"});
    let shared = json!({"group": "maille.dev", "kind": "ExternalService", "namespace": "maille-system", "name": "api", "port": 80});
    let rules = json!([{"backendRefs": [shared, {"name": "web", "port": 80}]}]);
    let spec = json!({"parentRefs": [parent], "hostnames": [HOST], "rules": rules});
    mesh.put(Kind::HttpRoute, "bank/admin", spec);
    protect(&mut mesh, Kind::HttpRoute);
    let backends = json!([shared, {"name": "web", "namespace": "bank", "port": 80}]);
    let spec = json!({"parentRefs": [parent], "rules": [{"backendRefs": backends}]});
    mesh.put(Kind::HttpRoute, "shop/site", spec);
    check_guards(&mesh, &["any/admin.test bank/web:80"]);
}

#[test]
fn a_rule_affects_no_backend_that_it_may_not_use() {
    let mut mesh = edge(&[listener("any", "HTTP", "")]);
    let parent = json!({"group": GROUP, "kind": "Gateway", "name": "edge", "namespace": "shop"});
    let backends = ["shop", "bank"].map(|it| json!({"name": "web", "namespace": it, "port": 80}));
    let spec =
        json!({"parentRefs": [parent], "hostnames": [HOST], "rules": [{"backendRefs": backends}]});
    mesh.put(Kind::HttpRoute, "bank/admin", spec);
    protect(&mut mesh, Kind::HttpRoute);
    let name = GatewayResource::shard(&Name::new("shop", "edge"), shard_of(HOST));
    let shard: RouteConfiguration = mesh.get(Dialect::Native, TypeUrl::Route, &name).unwrap();
    let packed = &shard.virtual_hosts[0].routes[0].typed_per_filter_config[SCOPE_KEY];
    let scope = v1::RuleScope::decode(packed.value.clone()).unwrap();
    assert_eq!(scope.clusters, ["bank/web:80"]);
}

#[test]
fn a_namespace_that_is_not_admitted_guards_only_its_own_backends_that_are_in_use() {
    let mut private = listener("any", "HTTP", "");
    private["allowedRoutes"] = json!({"namespaces": {"from": "Same"}});
    let mut mesh = edge(&[private]);
    for (name, from) in [("shop/grant", "bank"), ("bank/grant", "shop")] {
        let from = json!({"group": GROUP, "kind": "HTTPRoute", "namespace": from});
        let spec = json!({"from": [from], "to": [{"group": "", "kind": "Service"}]});
        mesh.put(Kind::ReferenceGrant, name, spec);
    }
    let route = |hostname: &str, namespaces: &[&str]| {
        let parent =
            json!({"group": GROUP, "kind": "Gateway", "name": "edge", "namespace": "shop"});
        let backend = |it: &&str| json!({"name": "web", "namespace": it, "port": 80});
        let rule = json!({"backendRefs": namespaces.iter().map(backend).collect::<Vec<_>>()});
        json!({"parentRefs": [parent], "hostnames": [hostname], "rules": [rule]})
    };
    mesh.put(
        Kind::HttpRoute,
        "bank/admin",
        route(HOST, &["shop", "bank"]),
    );
    protect(&mut mesh, Kind::HttpRoute);
    // The change of one shard must invalidate the other.
    assert_ne!(shard_of("*.test"), shard_of(HOST));
    for (backend, expected) in [
        ("shop", &[][..]),
        ("bank", &["any/admin.test bank/web:80"]),
        ("shop", &[]),
    ] {
        mesh.put(Kind::HttpRoute, "shop/site", route("*.test", &[backend]));
        check_guards(&mesh, expected);
    }
}

#[test]
fn the_clients_of_a_listener_that_validates_them_go_to_no_other_tenant() {
    let mut mesh = edge(&[listener("any", "TLS", "")]);
    let mut validating = broken("HTTPS");
    validating["tls"]["options"] = json!({"maille.dev/client-ca-secret": "ca"});
    put_set(&mut mesh, validating);
    put_route(&mut mesh, Kind::TlsRoute, "shop/site", Kind::Gateway);
    check_listeners(&mesh, &["any", "admin@set.bank"]);
}
