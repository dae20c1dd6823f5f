//! The fields and the values that an answer names.

use serde_json::json;

use super::shop::{
    CLIENT, Object, allow, deny_by_default, gateway, jwt, named_fields, policy, route,
    rules_matching, service, site,
};
use controller_model::Kind;

/// Checks the named fields for a user who may view only `shop`.
#[track_caller]
fn check(objects: &[Object], request: &str, expected: &[&str]) {
    assert_eq!(
        named_fields(objects, request, &["shop"]),
        expected,
        "{request}"
    );
}

#[test]
#[rustfmt::skip]
fn each_condition_of_an_allow_rule_shows_both_values() {
    let request = "client http://web/orders x-team:blue cookie:secret";
    for (rule, expected) in [
        (json!({"from": [{"identities": ["spiffe://test.mesh/ns/shop/sa/cleint"]}]}), "from[0].identities: has `spiffe://test.mesh/ns/shop/sa/cleint`; the client is `spiffe://test.mesh/ns/shop/sa/client`"),
        (json!({"from": [{"notNamespaces": ["shop"]}]}), "from[0].notNamespaces: has `shop`; the client's namespace is `shop`"),
        (json!({"from": [{"trustDomains": ["east"]}]}), "from[0].trustDomains: has `east`; the client's trust domain is `test.mesh`"),
        (json!({"from": [{"networks": ["10.1.0.0/16"]}]}), "from[0].networks: has `10.1.0.0/16`; the client's address is `10.0.0.3`"),
        (json!({"from": [{"claims": [{"name": "sub", "values": ["ann"]}]}]}), "from[0].claims[0].values: has `ann`; no JWTPolicy has verified a token of the request"),
        (json!({"to": [{"ports": [80]}]}), "to[0].ports: has `80`; the traffic arrives at port `8080`"),
        (json!({"to": [{"methods": ["POST"], "paths": ["/orders"]}]}), "to[0].methods: has `POST`; the method is `GET`"),
        (json!({"to": [{"paths": ["/a", "/b", "/c", "/orders/*"]}]}), "to[0].paths: has `/orders/*`, `/a`, `/b` and 1 more; the path is `/orders`"),
        (json!({"to": [{"headers": [{"name": "X-Team", "values": ["red"]}]}]}), "to[0].headers[0].values: has `red`; the header `x-team` is `blue`"),
        (json!({"to": [{"headers": [{"name": "Cookie", "values": ["key"]}]}]}), "to[0].headers[0].values: has a credential; the header `cookie` has a value that is not shown"),
    ] {
        check(&[allow(rule)], request, &[&format!("AuthorizationPolicy shop/web spec.rules[0].{expected}")]);
    }
}

#[test]
#[rustfmt::skip]
fn the_rule_with_the_fewest_and_smallest_differences_is_the_nearest() {
    let rules = json!([
        {"from": [{"namespaces": ["bank"]}], "to": [{"paths": ["/metrics"]}]},
        {"to": [{"paths": ["/healthz"]}]},
        {"from": [{"namespaces": ["bank"]}, {"identities": [CLIENT]}], "to": [{"paths": ["/cart"]}, {"paths": ["/order"]}]},
    ]);
    check(&[policy(json!({"rules": rules}))], "client http://web/orders", &["AuthorizationPolicy shop/web spec.rules[2].to[1].paths: has `/order`; the path is `/orders`"]);
    let rules = json!([{"to": [{"paths": ["/cart"]}, {"notMethods": ["GET"]}]}]);
    check(&[policy(json!({"action": "Deny", "rules": rules}))], "client PUT http://web/", &["AuthorizationPolicy shop/web spec.rules[0].to[1].notMethods: has `GET`; the method is `PUT`"]);
}

#[test]
#[rustfmt::skip]
fn a_denial_by_default_names_a_policy_only_if_it_selects_nothing() {
    let selecting = |app: &str| (Kind::AuthorizationPolicy, "shop/web", json!({"selector": {"matchLabels": {"app": app}}, "rules": [{}]}));
    let default = format!("MeshSettings maille-system/default spec.defaultAuthorization: has `Deny`, so each client needs an Allow policy; the client is `{CLIENT}`");
    let request = "client http://10.0.0.1:8080/";
    check(&[deny_by_default(), selecting("client")], request, &[&default]);
    check(&[deny_by_default(), selecting("wbe")], request, &["AuthorizationPolicy shop/web spec.selector.matchLabels: has `app=wbe`; the nearest workload, shop/web-1, has `app=web`", &default]);
}

#[test]
#[rustfmt::skip]
fn a_rejected_token_is_compared_with_its_issuer() {
    let policy = [jwt(json!({}))];
    check(&policy, r#"client http://web/ {"iss":"https://login.example/"}"#, &["JWTPolicy shop/web spec.issuers[0].issuer: has `https://login.example`; the token's `iss` is `https://login.example/`"]);
    check(&policy, r#"client http://web/ {"aud":["bank"]}"#, &[r#"JWTPolicy shop/web spec.issuers[0].audiences: has `shop`; the token's `aud` is `["bank"]`"#]);
    // The header has the key ID `k2`, and the payload the right issuer.
    let token = "eyJhbGciOiJSUzI1NiIsImtpZCI6ImsyIn0.eyJpc3MiOiJodHRwczovL2xvZ2luLmV4YW1wbGUiLCJleHAiOjk5OTk5OTk5OTl9.AAAA";
    check(&policy, &format!("client http://web/ authorization:Bearer+{token}"), &["JWTPolicy shop/web spec.issuers[0].jwksUrl: has given no keys; the token's `kid` is `k2`"]);
    check(&[jwt(json!({"exempt": [{"paths": ["/health"]}]}))], "client http://web/healthz", &[
        "JWTPolicy shop/web spec.tokenSources: expects `authorization: Bearer TOKEN`; the request has no token there",
        "JWTPolicy shop/web spec.exempt[0].paths: has `/health`; the path is `/healthz`",
    ]);
    let roles = allow(json!({"from": [{"claims": [{"name": "roles", "values": ["admin"]}]}]}));
    check(&[jwt(json!({})), roles], r#"client http://web/ {"roles":"user"}"#, &["AuthorizationPolicy shop/web spec.rules[0].from[0].claims[0].values: has `admin`; the token's `roles` is `user`"]);
}

#[test]
#[rustfmt::skip]
fn each_condition_of_a_route_shows_both_values() {
    let far = json!({"path": {"value": "/admin"}, "method": "PUT"});
    for (condition, expected) in [
        (json!({"path": {"type": "Exact", "value": "/v1"}}), "path: has the exact path `/v1`; the path is `/v1/a`"),
        (json!({"path": {"type": "RegularExpression", "value": "/v[0-9]"}}), "path: has the expression `/v[0-9]`; the path is `/v1/a`"),
        (json!({"path": {"value": "/v1/"}, "method": "POST"}), "method: has `POST`; the method is `GET`"),
        (json!({"headers": [{"name": "X-Api-Key", "value": "s3cret"}]}), "headers[0]: has a credential; the request has no header `x-api-key`"),
        (json!({"queryParams": [{"name": "token", "value": "s3cret"}]}), "queryParams[0]: has a credential; the request has no query parameter `token`"),
        (json!({"headers": [{"name": "X-Canary", "value": "yes"}]}), "headers[0]: has `yes`; the request has no header `x-canary`"),
        (json!({"queryParams": [{"name": "page", "value": "2"}]}), "queryParams[0]: has `2`; the query parameter `page` is `1`"),
    ] {
        let objects = [route(rules_matching(&[far.clone(), condition]))];
        check(&objects, "client http://web/v1/a?page=1", &[&format!("HTTPRoute shop/web spec.rules[1].matches[0].{expected}")]);
    }
    let rule = json!({"matches": [{"method": {"service": "shop.Cart"}}], "backendRefs": [{"name": "web", "port": 80}]});
    let grpc = (Kind::GrpcRoute, "shop/web", route(json!([rule])).2);
    check(&[grpc], "client grpc://web/Cart/Add", &["GRPCRoute shop/web spec.rules[0].matches[0].method: has the prefix `/shop.Cart`; the path is `/Cart/Add`"]);
}

#[test]
#[rustfmt::skip]
fn a_gateway_names_the_nearest_route_or_listener() {
    let request = "outside http://shop.example/";
    let other_host = (Kind::HttpRoute, "shop/other", site(json!({"hostnames": ["shop.exampel"]})).2);
    let other_section = site(json!({"parentRefs": [{"name": "edge", "sectionName": "https"}]}));
    check(std::slice::from_ref(&other_host), request, &["HTTPRoute shop/other spec.hostnames: has `shop.exampel`; the host is `shop.example`"]);
    check(&[other_host, other_section], request, &["HTTPRoute shop/site spec.parentRefs[0].sectionName: has `https`; the traffic arrives at the listener `http`"]);
    let answer = named_fields(&[gateway("shop/edge", json!({"port": 8000}))], request, &["shop"]).concat();
    assert!(answer.ends_with("Gateway shop/edge spec.listeners[0].port: has `8000`; the client calls port `80`"), "{answer}");
}

#[test]
#[rustfmt::skip]
fn a_service_is_compared_with_its_callers_and_its_workloads() {
    check(&[], "client http://web:8080/", &["Service shop/web spec.ports: has `80`; the client calls port `8080`"]);
    check(&[service(json!({"ports": [{"port": 80, "targetPort": "htp"}]}))], "client http://web/", &["Service shop/web spec.ports[0].targetPort: has `htp`; the workload shop/web-1 declares no port"]);
    check(&[service(json!({"selector": {"app": "wbe"}}))], "client http://web/", &["Service shop/web spec.selector: has `app=wbe`; the nearest workload, shop/web-1, has `app=web`"]);
    check(&[route(json!([{"backendRefs": [{"name": "web", "port": 8080}]}]))], "client http://web/", &["HTTPRoute shop/web spec.rules[0].backendRefs[0].port: has `8080`; Service shop/web has `80`"]);
}

#[test]
#[rustfmt::skip]
fn no_value_comes_from_a_hidden_namespace() {
    let request = "outside http://shop.example/";
    let listener = |from: &str| json!({"name": "secret", "hostname": "*.example", "allowedRoutes": {"namespaces": {"from": from}}});
    let parent = json!({"name": "shared", "namespace": "bank"});
    let attached = site(json!({"parentRefs": [parent]}));
    let only_client = allow(json!({"from": [{"identities": [CLIENT]}]}));
    check(&[gateway("bank/shared", listener("All")), attached.clone(), only_client], request, &[&format!("AuthorizationPolicy shop/web spec.rules[0].from[0].identities: has `{CLIENT}`; the client is in a namespace that you may not view")]);
    check(&[gateway("bank/shared", listener("Same")), attached], request, &["HTTPRoute shop/site spec.parentRefs[0]: the listener's `allowedRoutes` do not admit the route"]);

    let hidden_route = (Kind::HttpRoute, "bank/secret", site(json!({"parentRefs": [parent], "hostnames": ["secret.example"]})).2);
    let objects = [gateway("bank/shared", listener("All")), hidden_route];
    for request in [request, "outside http://shop.example:81/"] {
        let answer = named_fields(&objects, request, &["shop"]).concat();
        assert!(!answer.contains("secret") && !answer.contains("bank"), "{answer}");
    }
}

#[test]
#[rustfmt::skip]
fn plaintext_matches_a_deny_rule_for_identities_but_not_at_a_gateway() {
    let deny = |target, source| {
        let rules = json!([{"to": [{"paths": ["/root"]}]}, {"from": [source], "to": [{"methods": ["PUT"]}]}]);
        (Kind::AuthorizationPolicy, "shop/web", json!({"targetRef": target, "action": "Deny", "rules": rules}))
    };
    let passes = |objects: &[Object], request| {
        let mut results = named_fields(objects, request, &["shop"]);
        results.dedup();
        assert_eq!(results, [" : it reaches the application"], "{request}");
    };
    let at_server = |source| [deny(json!({"name": "web"}), source)];
    let put = "outside PUT http://10.0.0.1:8080/";
let batch = json!({"namespaces": ["batch"]});
    check(&at_server(batch.clone()), put, &[
        "AuthorizationPolicy shop/web spec.rules[1].from: names clients; one that does not use mTLS may be any of them",
        "AuthorizationPolicy shop/web spec.rules[1].to[0].methods: has `PUT`; the method is `PUT`",
    ]);
    passes(&at_server(batch.clone()), "outside http://10.0.0.1:8080/");
    passes(&at_server(batch.clone()), "client PUT http://web/");
    passes(&at_server(json!({"namespaces": ["batch"], "trustDomains": ["test.mesh"]})), put);
    passes(&at_server(json!({"identities": ["spiffe://east/*"]})), put);
    let at_gateway = deny(json!({"kind": "Gateway", "name": "edge"}), batch);
    passes(&[site(json!({})), at_gateway], "outside PUT http://shop.example/");
}
