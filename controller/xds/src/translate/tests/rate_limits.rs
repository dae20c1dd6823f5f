//! Tests of the translation of rate limit policies.

use serde_json::{Value, json};
use xds_api::maille::v1;

use super::cached::{CachedMesh, numbered_pod};
use super::*;

const LISTENER: &str = "in/shop/web-1";

/// Returns a mesh with the Service `web`, its pod `web-1`, and a policy with the fields in `spec`.
fn limited(spec: Value) -> CachedMesh {
    let mut mesh = CachedMesh::new();
    mesh.put_service("shop/web", json!({}));
    mesh.put_pods([numbered_pod(1)]);
    put_route(&mut mesh, json!([]));
    assert!(cached(&mesh).rate_limits.is_empty());
    let mut policy = json!({"targetRef": {"name": "web"}, "total": {"requests": 10}});
    for (field, value) in spec.as_object().unwrap() {
        policy[field] = value.clone();
    }
    mesh.put(Kind::RateLimitPolicy, "shop/p", policy);
    mesh
}

/// Puts a route with the rules `health`, `api` and `rest`. The rule `api` has `filters`.
fn put_route(mesh: &mut CachedMesh, filters: Value) {
    let rule = |name: &str, prefix: &str| {
        json!({
            "name": name, "backendRefs": [{"name": "web", "port": 80}],
            "matches": [{"path": {"type": "PathPrefix", "value": prefix}}],
        })
    };
    let mut rules = [
        rule("rest", "/"),
        rule("api", "/api"),
        rule("health", "/api/health"),
    ];
    rules[1]["filters"] = filters;
    let route = json!({"parentRefs": [{"kind": "Service", "name": "web"}], "rules": rules});
    mesh.put(Kind::HttpRoute, "shop/r", route);
}

fn inbound_of(listener: Listener) -> v1::Inbound {
    let metadata = listener.metadata.unwrap().typed_filter_metadata;
    v1::Inbound::decode(metadata["maille.v1"].value.clone()).unwrap()
}

fn cached(mesh: &CachedMesh) -> v1::Inbound {
    inbound_of(
        mesh.get(Dialect::Native, TypeUrl::Listener, LISTENER)
            .unwrap(),
    )
}

#[test]
fn a_rule_excludes_more_specific_rules_unless_it_rewrites_the_path() {
    let check = |mesh: &CachedMesh, expected: &[bool]| {
        let inbound = cached(mesh);
        let matches = inbound.rate_limits[0].matches.iter();
        let found: Vec<bool> = matches.map(|item| item.is_limited).collect();
        assert_eq!(found, expected);
        assert_eq!(inbound.rate_limits[0].ports, [8080]);
    };
    let mut target = json!({"kind": "HTTPRoute", "name": "r"});
    check(&limited(json!({})), &[]);
    check(&limited(json!({"targetRef": target})), &[true; 3]);
    target["sectionName"] = json!("api");
    let mut mesh = limited(json!({"targetRef": target}));
    check(&mesh, &[false, true]);
    let path = json!({"type": "ReplacePrefixMatch", "replacePrefixMatch": "/"});
    put_route(
        &mut mesh,
        json!([{"type": "URLRewrite", "urlRewrite": {"path": path}}]),
    );
    check(&mesh, &[true]);
}

#[test]
fn a_mesh_wide_policy_follows_the_number_of_replicas() {
    let replicas = |mesh: &CachedMesh| {
        let inbound = cached(mesh);
        inbound.rate_limits[0].replicas.as_ref().unwrap().native
    };
    let mut mesh = limited(json!({"scope": "Mesh"}));
    assert_eq!(replicas(&mesh), 1);
    mesh.put_pods([numbered_pod(2)]);
    assert_eq!(replicas(&mesh), 2);
    mesh.remove_pod("web-2");
    assert_eq!(replicas(&mesh), 1);
}
