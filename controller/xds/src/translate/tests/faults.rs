//! Tests of the translation of fault policies.

use serde_json::{Value, json};
use xds_api::envoy::extensions::filters::http::fault::v3::HttpFault;
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpConnectionManager;
use xds_api::maille::v1::FaultInjection;

use super::cached::CachedMesh;
use super::*;

const PORT: &str = "shop/web:80";

fn web() -> CachedMesh {
    let mut mesh = CachedMesh::new();
    mesh.put_service("shop/web", json!({}));
    mesh
}

/// Puts a policy that resets requests, with the fields in `spec`.
fn put_policy(mesh: &mut CachedMesh, name: &str, mut spec: Value) {
    spec["reset"] = json!({"percent": 5});
    mesh.put(Kind::FaultPolicy, &format!("shop/{name}"), spec);
}

fn routes_of(mesh: &CachedMesh, dialect: Dialect) -> Vec<Route> {
    let table: RouteConfiguration = mesh.get(dialect, TypeUrl::Route, PORT).unwrap();
    own_routes(&table).to_vec()
}

fn faults_of<M: Message + Default>(route: &Route) -> Option<M> {
    let config = route.typed_per_filter_config.values().next()?;
    Some(M::decode(config.value.clone()).unwrap())
}

/// Returns the policy of each native route, or an empty string.
fn policies(mesh: &CachedMesh) -> Vec<String> {
    let routes = routes_of(mesh, Dialect::Native);
    let faults = routes.iter().map(faults_of::<FaultInjection>);
    faults.map(|item| item.unwrap_or_default().policy).collect()
}

#[test]
fn the_most_specific_unexpired_policy_applies() {
    let mut mesh = web();
    let rule = |name: &str| json!({"name": name, "backendRefs": [{"name": "web", "port": 80}]});
    let route = json!({
        "parentRefs": [{"kind": "Service", "name": "web"}], "rules": [rule("a"), rule("b")],
    });
    mesh.put(Kind::HttpRoute, "shop/r", route);
    assert_eq!(policies(&mesh), ["", ""]);
    for (name, target, expected) in [
        ("all", json!({"name": "web"}), "shop/all"),
        ("port", json!({"name": "web", "port": 80}), "shop/port"),
        ("r", json!({"kind": "HTTPRoute", "name": "r"}), "shop/r"),
    ] {
        put_policy(&mut mesh, name, json!({"targetRef": target}));
        assert_eq!(policies(&mesh), [expected, expected]);
    }
    let target = json!({"kind": "HTTPRoute", "name": "r", "sectionName": "b"});
    let spec = json!({"targetRef": target, "expiresAt": "2027-01-15T08:00:10Z"});
    put_policy(&mut mesh, "rule", spec);
    assert_eq!(policies(&mesh), ["shop/r", "shop/rule"]);
    mesh.log.time_millis += 10_000;
    mesh.observe(|_| {});
    assert_eq!(policies(&mesh), ["shop/r", "shop/r"]);
}

#[test]
fn header_conditions_select_a_copy_of_the_route() {
    let mut mesh = web();
    let spec = json!({
        "targetRef": {"name": "web"}, "headers": [{"name": "X-Test", "value": "1"}],
        "expiresAt": "2030-01-01T00:00:00Z",
    });
    let before = Dialect::ALL.map(|dialect| routes_of(&mesh, dialect));
    put_policy(&mut mesh, "p", spec);
    for (dialect, before) in Dialect::ALL.into_iter().zip(before) {
        let routes = routes_of(&mesh, dialect);
        assert_eq!(routes[1..], before[..], "{dialect:?}");
        let headers = &routes[0].r#match.as_ref().unwrap().headers;
        assert_eq!(headers[0].name, "x-test", "{dialect:?}");
    }
    // Only Envoy has the header with the time.
    for (dialect, expected) in [(Dialect::Envoy, 1), (Dialect::Grpc, 0)] {
        let faults: HttpFault = faults_of(&routes_of(&mesh, dialect)[0]).unwrap();
        assert_eq!(faults.headers.len(), expected, "{dialect:?}");
    }
}

#[test]
fn envoy_has_the_fault_filters_in_advance_and_grpc_only_with_a_policy() {
    let filter_counts = |mesh: &CachedMesh| {
        let get = |dialect: Dialect, name: &str| -> Listener {
            mesh.get(dialect, TypeUrl::Listener, name).unwrap()
        };
        let envoy = get(Dialect::Envoy, "out/10.96.0.7:80");
        let network_filter = envoy.filter_chains[0].filters[0].clone();
        let Some(filter::ConfigType::TypedConfig(envoy)) = network_filter.config_type else {
            panic!("the filter has no inline config");
        };
        let grpc = get(Dialect::Grpc, "web.shop.mesh:80").api_listener.unwrap();
        [envoy, grpc.api_listener.unwrap()].map(|config| {
            let manager = HttpConnectionManager::decode(config.value).unwrap();
            manager.http_filters.len()
        })
    };
    let mut mesh = web();
    assert_eq!(filter_counts(&mesh), [4, 1]);
    put_policy(&mut mesh, "p", json!({"targetRef": {"name": "web"}}));
    assert_eq!(filter_counts(&mesh), [4, 2]);
}
