//! The routes and policies that `maille describe` lists.

use super::*;

#[test]
fn an_object_lists_its_own_routes_and_policies_only() {
    let mut cluster = Cluster::new();
    let ports = json!({"selector": {"app": "other"}, "ports": [{"port": 80}]});
    for name in ["shop/api", "shop/canary", "shop/other"] {
        cluster.put(Kind::Service, name, &ports);
    }
    let route = |parent: Value, backend: &str| {
        let backends = json!([{"name": backend, "port": 80}]);
        json!({"parentRefs": [parent], "rules": [{"backendRefs": backends}]})
    };
    let of_service = |name: &str| json!({"kind": "Service", "name": name});
    let listeners = json!([{"name": "http", "port": 80, "protocol": "HTTP"}]);
    let gateway = json!({"gatewayClassName": "maille", "listeners": listeners});
    let policy =
        |kind: &str, name: &str| json!({"targetRef": {"kind": kind, "name": name}, "rules": [{}]});
    for (kind, name, spec) in [
        (Kind::Gateway, "edge", gateway.clone()),
        (Kind::Gateway, "inner", gateway),
        (Kind::HttpRoute, "split", route(of_service("api"), "canary")),
        (
            Kind::HttpRoute,
            "other",
            route(of_service("other"), "other"),
        ),
        (
            Kind::HttpRoute,
            "site",
            route(json!({"name": "edge"}), "canary"),
        ),
        (Kind::AuthorizationPolicy, "edge", policy("Gateway", "edge")),
        (
            Kind::AuthorizationPolicy,
            "inner",
            policy("Gateway", "inner"),
        ),
        (
            Kind::AuthorizationPolicy,
            "site",
            policy("HTTPRoute", "site"),
        ),
    ] {
        cluster.put(kind, &format!("shop/{name}"), &spec);
    }

    let check = |kind: Kind, name: &str, expected: &[&str]| {
        let key = ObjectKey::new(kind, Name::new("shop", name));
        let found = crate::in_effect(cluster.0.state.mesh(), &key, &|_| true);
        let all = found.routes.iter().chain(&found.policies);
        let lines = Vec::from_iter(all.map(|it| format!("{} ({})", it.object, it.scope)));
        assert_eq!(lines, expected);
    };
    check(Kind::Service, "other", &["HTTPRoute shop/other (port 80)"]);
    check(
        Kind::Service,
        "canary",
        &[
            "HTTPRoute shop/site (from the Gateway shop/edge)",
            "HTTPRoute shop/split (from the Service shop/api)",
        ],
    );
    check(
        Kind::Gateway,
        "edge",
        &[
            "HTTPRoute shop/site (listener http)",
            "AuthorizationPolicy shop/edge (Gateway shop/edge)",
            "AuthorizationPolicy shop/site (HTTPRoute shop/site)",
        ],
    );
}
