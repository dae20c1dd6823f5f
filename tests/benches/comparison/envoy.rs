//! The parts of Envoy's configuration that its sidecars and its gateway share.

use std::net::SocketAddr;

use serde_json::{Value, json};

use super::policy::{AUDIENCE, RETRIES, ROLE, RoutePolicy};

/// Envoy's options, which the path of its configuration follows.
pub(crate) const OPTIONS: [&str; 6] = [
    "--concurrency",
    "1",
    "--disable-hot-restart",
    "-l",
    "error",
    "-c",
];

/// Returns the type URL of an extension's message.
pub(crate) fn extension(name: &str) -> String {
    format!("type.googleapis.com/envoy.extensions.{name}")
}

pub(crate) fn address(address: SocketAddr) -> Value {
    json!({"socket_address": {"address": address.ip(), "port_value": address.port()}})
}

/// Returns a cluster that picks the better of two random endpoints, as Maille does.
pub(crate) fn cluster(name: &str, endpoints: &[SocketAddr]) -> Value {
    let endpoint = |it: &SocketAddr| json!({"endpoint": {"address": address(*it)}});
    let endpoints = Vec::from_iter(endpoints.iter().map(endpoint));
    json!({
        "name": name, "type": "STATIC", "connect_timeout": "2s", "lb_policy": "LEAST_REQUEST",
        "load_assignment": {"cluster_name": name, "endpoints": [{"lb_endpoints": endpoints}]},
    })
}

/// Returns an HTTP connection manager that runs `filters` and routes all requests to `cluster`.
pub(crate) fn connection_manager(cluster: &str, mut filters: Vec<Value>, retry: bool) -> Value {
    let mut route = json!({"match": {"prefix": "/"}, "route": {"cluster": cluster}});
    if retry {
        route["route"]["retry_policy"] = json!({
            "retry_on": "connect-failure,refused-stream,reset,retriable-status-codes",
            "retriable_status_codes": [503], "num_retries": RETRIES,
        });
    }
    // The other proxies add neither timing headers nor request IDs.
    let router = json!({
        "@type": extension("filters.http.router.v3.Router"), "suppress_envoy_headers": true,
    });
    filters.push(json!({"name": "router", "typed_config": router}));
    json!({
        "@type": extension("filters.network.http_connection_manager.v3.HttpConnectionManager"),
        "stat_prefix": cluster, "generate_request_id": false, "http_filters": filters,
        "route_config": {"virtual_hosts": [{"name": cluster, "domains": ["*"], "routes": [route]}]},
    })
}

/// Returns the HTTP filters that enforce a policy. The client must also match `principal`.
pub(crate) fn policy_filters(policy: Option<&RoutePolicy>, principal: &Value) -> Vec<Value> {
    let Some(policy) = policy else {
        return Vec::new();
    };
    let provider = json!({
        "issuer": policy.issuer.url, "audiences": [AUDIENCE], "forward": true,
        "local_jwks": {"inline_string": policy.jwks()}, "payload_in_metadata": "claims",
        // Maille caches verified tokens. Envoy does so only with this field.
        "jwt_cache_config": {},
    });
    let jwt = json!({
        "@type": extension("filters.http.jwt_authn.v3.JwtAuthentication"),
        "providers": {"bench": provider},
        "rules": [{"match": {"prefix": "/"}, "requires": {"provider_name": "bench"}}],
    });
    let role = json!({"sourced_metadata": {"metadata_matcher": {
        "filter": "envoy.filters.http.jwt_authn", "path": [{"key": "claims"}, {"key": "role"}],
        "value": {"string_match": {"exact": ROLE}},
    }}});
    let method = |it: &str| json!({"header": {"name": ":method", "string_match": {"exact": it}}});
    let methods = json!({"or_rules": {"rules": [method("GET"), method("POST")]}});
    let path = json!({"url_path": {"path": {"prefix": "/api/"}}});
    let rule = json!({
        "permissions": [{"and_rules": {"rules": [methods, path]}}],
        "principals": [{"and_ids": {"ids": [principal, role]}}],
    });
    let rbac = json!({
        "@type": extension("filters.http.rbac.v3.RBAC"),
        "rules": {"action": "ALLOW", "policies": {"bench": rule}},
    });
    vec![
        json!({"name": "jwt", "typed_config": jwt}),
        json!({"name": "rbac", "typed_config": rbac}),
    ]
}
