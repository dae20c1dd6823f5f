//! The changes of a finalization to authorizers' checks, mirrors and timeouts.

use std::collections::BTreeSet;

use controller_model::kinds::route::http::external_auth::{AuthProtocol, find_external_auth};
use controller_model::kinds::route::http::mirror::mirrors_backend_headers;
use controller_model::kinds::{HttpRouteSpec, RouteSpec};
use controller_model::{Kind, Mesh, MeshMode, ObjectKey};

const READINGS: &str = "the authorizer must also allow the resolved path, an overriding method and both `Host` and a forwarded host, and set the same headers for each; a hidden `..` such as `..%2F` gets 400, and the application gets no `X-Original-URL` or trailers; make sure that the authorizer allows those paths and hosts";
const ENVOY: &str = "Envoy responds with 403 to a POST that overrides its method and to another spelling of a listed header, such as `x_tenant`, and removes a forwarded host that differs from `Host`; change the clients that send those, or use the native proxy";
const GRPC: &str = "a gRPC authorizer's `append: true` keeps the client's value, its last value of a repeated header wins, and its `host` replaces the request's; make sure that it does not append to a header that the application trusts";
const FILTER: &str = "its `ExternalAuth` filter accepts only status 200, and sends only `Authorization` and `allowedHeaders`; list `Cookie` and the other headers that the authorizer reads, or use an ExternalAuthPolicy";
const OVERRIDE: &str = "its paths also apply to the path in `X-Original-URL`, which checks send to the HTTP authorizer in this namespace; if it covers the authorizer's port, allow the checks by their client's identity, and with Envoy use no paths there";
const TIMEOUT: &str = "`timeouts.backendRequest` also cuts off a response's body, and in Envoy includes the time to connect and to fail over; raise or remove it for streams and downloads, and keep it above the connect timeout";
const MIRROR: &str = "Envoy stops mirroring the rule whose backends add request headers; move those headers to the rule's filters if the mirror may get them";

pub(super) fn find(mesh: &Mesh) -> Vec<(ObjectKey, String)> {
    let mut instances = mesh.instances().values();
    let has_envoy = instances.any(|it| it.instance.mesh() == MeshMode::Envoy);
    let mut found = Vec::new();
    let mut add =
        |kind, name, text: &str| found.push((ObjectKey::new(kind, name), text.to_owned()));
    for (name, entry) in mesh.external_auth_policies() {
        add(Kind::ExternalAuthPolicy, name.clone(), READINGS);
        if entry.object.spec.protocol == AuthProtocol::Grpc {
            add(Kind::ExternalAuthPolicy, name.clone(), GRPC);
        }
        if has_envoy {
            add(Kind::ExternalAuthPolicy, name.clone(), ENVOY);
        }
    }
    for (name, entry) in mesh.http_routes() {
        for text in route_changes(&entry.object.spec) {
            add(Kind::HttpRoute, name.clone(), text);
        }
        if has_envoy && loses_mirror(&entry.object.spec) {
            add(Kind::HttpRoute, name.clone(), MIRROR);
        }
    }
    let authorizers = authorizer_namespaces(mesh);
    for (name, entry) in mesh.authorization_policies() {
        let mut operations = entry.object.spec.rules.iter().flat_map(|it| &it.to);
        if authorizers.contains(&name.namespace)
            && operations.any(|it| !it.paths.is_empty() || !it.not_paths.is_empty())
        {
            add(Kind::AuthorizationPolicy, name.clone(), OVERRIDE);
        }
    }
    for (name, entry) in mesh.jwt_policies() {
        if authorizers.contains(&name.namespace) && !entry.object.spec.exempt.is_empty() {
            add(Kind::JwtPolicy, name.clone(), OVERRIDE);
        }
    }
    for (name, entry) in mesh.grpc_routes() {
        if has_envoy && loses_mirror(&entry.object.spec) {
            add(Kind::GrpcRoute, name.clone(), MIRROR);
        }
    }
    found
}

/// Returns the namespaces of the HTTP authorizers. One without a `backendRef` is behind a route of
/// its policy's host, and usually in the same namespace.
fn authorizer_namespaces(mesh: &Mesh) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (name, entry) in mesh.external_auth_policies() {
        let spec = &entry.object.spec;
        let service = spec
            .backend_ref
            .as_ref()
            .map_or(name.clone(), |it| it.service(name));
        found.extend((spec.protocol == AuthProtocol::Http).then_some(service.namespace));
    }
    for (name, entry) in mesh.http_routes() {
        let rules = entry.object.spec.rules.iter();
        let filters = rules.filter_map(|it| find_external_auth(&it.filters));
        let filters = filters.filter(|it| it.protocol == AuthProtocol::Http);
        found.extend(filters.map(|it| it.backend_ref.service(name).namespace));
    }
    found
}

fn route_changes(route: &HttpRouteSpec) -> Vec<&'static str> {
    let mut texts = Vec::new();
    for rule in &route.rules {
        if let Some(filter) = find_external_auth(&rule.filters) {
            texts.push(READINGS);
            texts.push(match filter.protocol {
                AuthProtocol::Http => FILTER,
                AuthProtocol::Grpc => GRPC,
            });
        }
        texts.extend(rule.backend_timeout().map(|_| TIMEOUT));
    }
    texts
}

fn loses_mirror(route: &impl RouteSpec) -> bool {
    let mut rules = route.rules().into_iter();
    route.parents().iter().any(|it| !it.kind.has_listeners())
        && rules.any(|it| mirrors_backend_headers(it.filters, it.backend_refs))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn routes_with_checks_or_attempt_timeouts_are_named() {
        let check = |rule: serde_json::Value, expected: &[&str]| {
            let spec = serde_json::json!({"parentRefs": [{"name": "edge"}], "rules": [rule]});
            assert_eq!(
                route_changes(&serde_json::from_value(spec).unwrap()),
                expected
            );
        };
        let timeout = |it: &str| serde_json::json!({"timeouts": {"backendRequest": it}});
        check(timeout("1s"), &[TIMEOUT]);
        check(timeout("0s"), &[]);
        let settings = serde_json::json!({"backendRef": {"name": "login", "port": 80}});
        let filter = serde_json::json!({"type": "ExternalAuth", "externalAuth": settings});
        check(
            serde_json::json!({"filters": [filter]}),
            &[READINGS, FILTER],
        );
    }
}
