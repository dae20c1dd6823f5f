//! Tests of the JWT and authorization policies of a route with a Service parent.

use serde_json::{Value, json};
use xds_api::maille::v1;

use super::cached::{CachedMesh, numbered_pod};
use super::*;

/// Puts a route whose rule `api` has the path match `path`, and whose rule `health` is more exact.
fn put_route(mesh: &mut CachedMesh, path: Value) {
    let rule = |name: &str, path: Value| {
        let backends = json!([{"name": "web", "port": 80}]);
        json!({"name": name, "matches": [{"path": path}], "backendRefs": backends})
    };
    let health = json!({"type": "Exact", "value": "/api/health"});
    let rules = [rule("api", path), rule("health", health)];
    let route = json!({"parentRefs": [{"kind": "Service", "name": "web"}], "rules": rules});
    mesh.put(Kind::HttpRoute, "shop/r", route);
}

fn put_jwt(mesh: &mut CachedMesh, name: &str, rule: &str, issuer: &str) {
    let target = json!({"kind": "HTTPRoute", "name": "r", "sectionName": rule});
    let issuer = json!({"issuer": issuer, "audiences": ["a"], "jwksUrl": "https://i.test/keys"});
    let spec = json!({"targetRef": target, "issuers": [issuer]});
    mesh.put(Kind::JwtPolicy, name, spec);
}

/// Compares the deny rules of the backend's port, each as its paths and its exempt paths.
fn check(mesh: &CachedMesh, expected: &[&str]) {
    let name = "in/shop/web-1";
    let listener: Listener = mesh.get(Dialect::Native, TypeUrl::Listener, name).unwrap();
    let metadata = listener.metadata.unwrap().typed_filter_metadata;
    let inbound = v1::Inbound::decode(metadata["maille.v1"].value.clone()).unwrap();
    let describe = |rule: v1::AuthorizationRule| {
        let paths = rule.paths.join(",");
        let Some(missing) = rule.conditions.and_then(|it| it.missing_token) else {
            return format!("deny [{paths}]");
        };
        let exempt: Vec<String> = missing.exempt.into_iter().flat_map(|it| it.paths).collect();
        format!("token [{paths}] unless [{}]", exempt.join(","))
    };
    let rules = inbound.ports.into_iter().flat_map(|port| port.rules);
    assert_eq!(rules.map(describe).collect::<Vec<_>>(), expected);
}

#[test]
fn a_routes_policy_guards_its_paths_or_fails_closed() {
    let mut mesh = CachedMesh::new();
    mesh.put_service("shop/web", json!({}));
    mesh.put_pods([numbered_pod(1)]);
    put_route(&mut mesh, json!({"type": "PathPrefix", "value": "/api/"}));
    check(&mesh, &[]);
    put_jwt(&mut mesh, "shop/a", "api", "one");
    check(&mesh, &["token [/api,/api/*] unless [/api/health]"]);
    put_route(&mut mesh, json!({"type": "Exact", "value": "/a%20b"}));
    check(&mesh, &["token [/a*] unless [/api/health]"]);
    let regex = json!({"type": "RegularExpression", "value": "/a+"});
    put_route(&mut mesh, regex);
    let (all, denied) = ("token [] unless [/api/health]", "deny [/api/health]");
    check(&mesh, &[all]);
    put_jwt(&mut mesh, "shop/b", "health", "two");
    check(&mesh, &[all, denied]);
    put_jwt(&mut mesh, "shop/b", "health", "one");
    let shared = "token [/api/health] unless []";
    check(&mesh, &[all, shared]);
    let target = json!({"kind": "HTTPRoute", "name": "r", "sectionName": "health"});
    let policy = json!({ "targetRef": target });
    mesh.put(Kind::AuthorizationPolicy, "shop/c", policy);
    check(&mesh, &[all, shared, denied]);
}

#[test]
fn only_a_more_specific_rule_is_left_out() {
    use crate::translate::route::server_side::{request_patterns, selection};
    let mut mesh = CachedMesh::new();
    let header = json!([{"name": "x-tier", "value": "gold"}]);
    let matches = [
        ("writes", json!({"method": "POST"})),
        ("api", json!({"path": {"value": "/api"}})),
        (
            "login",
            json!({"method": "POST", "path": {"value": "/login"}}),
        ),
        ("gold", json!({"method": "POST", "headers": header})),
    ];
    let rules = matches.map(|(name, condition)| json!({"name": name, "matches": [condition]}));
    let parents = json!([{"kind": "Service", "name": "web"}]);
    mesh.put(
        Kind::HttpRoute,
        "shop/r",
        json!({"parentRefs": parents, "rules": rules}),
    );
    mesh.put(
        Kind::GrpcRoute,
        "shop/r",
        json!({"parentRefs": parents, "rules": [{}]}),
    );
    let mesh = mesh.log.state.mesh();
    let [http, grpc] =
        [Kind::HttpRoute, Kind::GrpcRoute].map(|it| ObjectKey::new(it, Name::new("shop", "r")));
    let excluded = &request_patterns(mesh, &http, Some("writes"))[0].excluded;
    let excluded: Vec<&str> = excluded.iter().map(|it| it.paths[0].as_str()).collect();
    assert_eq!(excluded, ["/login"]);
    let limits = [true, false].map(|it| selection(mesh, &http, Some("writes"), it).len());
    assert_eq!(limits, [2, 4]);
    assert!(request_patterns(mesh, &grpc, None)[0].methods.is_empty());
    assert_eq!(request_patterns(mesh, &http, Some("gold"))[0].excluded, []);
}
