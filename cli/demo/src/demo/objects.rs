//! The mesh objects that the demo applies.

use serde_json::{Value, json};

use super::{
    DEGRADED, DataPlane, FRESH, FRESH_PROXYLESS, GATEWAY, GREETER, GUEST, HTTP, HTTP2, IDLE,
    NAMESPACE, ProxylessApps, SECURE, SETS, SPLIT, TRUST_DOMAIN, WEB, Workload, WorkloadSet,
    proxyless_apps,
};

const MAILLE_API: &str = "maille.dev/v1alpha1";
const GATEWAY_API: &str = "gateway.networking.k8s.io/v1";

/// Returns the objects that do not depend on the network layout.
pub(crate) fn objects(sets: &[WorkloadSet]) -> Vec<Value> {
    let mut objects = sets.iter().flat_map(set_objects).collect::<Vec<_>>();
    objects.extend(proxyless_apps(sets).into_iter().flat_map(proxyless_objects));
    objects
}

/// Returns the objects that only the checks need.
pub(crate) fn check_objects(sets: &[WorkloadSet]) -> Vec<Value> {
    let http = [("http", HTTP.number, Some("http"))];
    let aliases = FRESH.iter().chain([&IDLE, &DEGRADED]);
    let mut objects: Vec<_> = aliases
        .map(|it| service(it.service, json!({"app": "api"}), &http))
        .collect();
    if let Some(apps) = proxyless_apps(sets) {
        objects.extend(FRESH_PROXYLESS.map(|target| proxyless_service(apps, target.service)));
    }
    objects.extend([guest_policy(), deny_all_policy(sets)]);
    objects
}

/// Returns the objects of the mesh that shares its API.
pub(crate) fn exporter_objects() -> Vec<Value> {
    let export = object(
        "multicluster.x-k8s.io/v1alpha1",
        "ServiceExport",
        "api",
        json!({}),
    );
    vec![api_service(), export]
}

/// Returns the objects of the mesh whose API fails over.
pub(crate) fn importer_objects() -> Vec<Value> {
    let spec = json!({"targetRef": {"name": "api"}, "failover": "OtherClusters"});
    vec![
        api_service(),
        object(MAILLE_API, "TrafficPolicy", "api", spec),
    ]
}

fn api_service() -> Value {
    service(
        "api",
        json!({"app": "api"}),
        &[("http", HTTP.number, Some("http"))],
    )
}

/// Builds the failure that the demo's user can start: a third of the calls to the greeter fail, and
/// so do the pages that need them.
pub(crate) fn outage() -> Value {
    let target = json!({"kind": "Service", "name": GREETER.account});
    let spec = json!({"targetRef": target, "abort": {"percent": 30, "httpStatus": 503}});
    object(MAILLE_API, "FaultPolicy", "greeter-outage", spec)
}

fn set_objects(set: &WorkloadSet) -> Vec<Value> {
    let http = [("http", HTTP.number, Some("http"))];
    let api = [
        ("http", HTTP.number, Some("http")),
        ("http2", HTTP2.number, Some("kubernetes.io/h2c")),
        ("secure", SECURE.number, Some("tls")),
    ];
    let app_service = |workload: &Workload, ports: &[_]| {
        service(workload.account, json!({"app": workload.account}), ports)
    };
    let [first, second] = &set.api;
    vec![
        app_service(&set.web, &http),
        app_service(first, &api),
        service(first.name, first.labels(), &http),
        service(second.name, second.labels(), &http),
        app_service(&set.greeter, &[("grpc", 9000, Some("grpc"))]),
        app_service(&set.banner, &[("banner", 7100, None)]),
        split_route(first.account, HTTP.number, [first.name, second.name]),
    ]
}

/// Returns the proxyless app's service, and a split that gives it 10% of the calls.
fn proxyless_objects(apps: &ProxylessApps) -> Vec<Value> {
    let (native, proxyless, port) = (GREETER, apps.greeter, SPLIT.port);
    let split = service(
        SPLIT.service,
        native.labels(),
        &[("grpc", port, Some("grpc"))],
    );
    let route = split_route(SPLIT.service, port, [native.account, proxyless.account]);
    vec![proxyless_service(apps, proxyless.account), split, route]
}

fn proxyless_service(apps: &ProxylessApps, name: &str) -> Value {
    let mut service = service(
        name,
        apps.greeter.labels(),
        &[("grpc", SPLIT.port, Some("grpc"))],
    );
    // On loopback the app listens on another port, and no sidecar translates it.
    service["spec"]["ports"][0]["targetPort"] = json!("grpc");
    service
}

fn object(version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec})
}

fn service(name: &str, selector: Value, ports: &[(&str, u16, Option<&str>)]) -> Value {
    let ports = ports.iter().map(|(name, number, protocol)| {
        let mut port = json!({"name": name, "port": number});
        if let Some(protocol) = protocol {
            port["appProtocol"] = json!(protocol);
        }
        port
    });
    object(
        "v1",
        "Service",
        name,
        json!({"selector": selector, "ports": ports.collect::<Vec<_>>()}),
    )
}

/// Builds the route that splits the calls to a service's port 90/10 between two services.
fn split_route(service: &str, port: u16, [major, minor]: [&str; 2]) -> Value {
    let backend = |name: &str, weight: u32| json!({"name": name, "port": port, "weight": weight});
    let parents = json!([{"group": "", "kind": "Service", "name": service, "port": port}]);
    let rules = json!([{"backendRefs": [backend(major, 90), backend(minor, 10)]}]);
    let spec = json!({"parentRefs": parents, "rules": rules});
    object(GATEWAY_API, "HTTPRoute", service, spec)
}

/// Builds the Gateway, which listens on `port`, and its route to the web frontend.
pub(crate) fn gateway_objects(port: u16) -> [Value; 2] {
    let listeners = json!([{"name": "http", "protocol": "HTTP", "port": port}]);
    let gateway = json!({"gatewayClassName": "maille", "listeners": listeners});
    let route = json!({
        "parentRefs": [{"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": GATEWAY.name}],
        "rules": [{"backendRefs": [{"name": WEB.account, "port": HTTP.number}]}],
    });
    [
        object(GATEWAY_API, "Gateway", GATEWAY.name, gateway),
        object(GATEWAY_API, "HTTPRoute", WEB.account, route),
    ]
}

/// The path that guests are denied.
pub(crate) const PRIVATE_PATH: &str = "/private";
/// The name of the policy that denies guests that path.
pub(crate) const NO_GUESTS: &str = "no-guests";

fn guest_policy() -> Value {
    let from = json!([{"identities": [GUEST.identity()]}]);
    let rules = json!([{"from": from, "to": [{"paths": [format!("{PRIVATE_PATH}*")]}]}]);
    let spec =
        json!({"selector": {"matchLabels": {"app": "api"}}, "action": "Deny", "rules": rules});
    object(MAILLE_API, "AuthorizationPolicy", NO_GUESTS, spec)
}

/// The name of the policy that denies the always-denied clients.
pub(crate) const NO_STRANGERS: &str = "no-strangers";

/// Builds the policy that denies these clients everywhere, to test a denial in every protocol.
fn deny_all_policy(sets: &[WorkloadSet]) -> Value {
    let denied = sets.iter().map(|set| set.denied_client);
    let denied = denied.chain(proxyless_apps(sets).map(|apps| apps.denied_client));
    let denied = denied.map(|client| client.identity());
    // Without a trust domain, the rule would also deny the visitors from outside the mesh.
    let source = json!({"identities": Vec::from_iter(denied), "trustDomains": [TRUST_DOMAIN]});
    let rules = json!([{"from": [source]}]);
    object(
        MAILLE_API,
        "AuthorizationPolicy",
        NO_STRANGERS,
        json!({"action": "Deny", "rules": rules}),
    )
}

/// Builds the MeshSettings: the API's mTLS mode, and whether Envoys write access logs. Only the
/// checks need the logs, which are Envoy's only record of an opaque connection's client identity.
pub(crate) fn settings(strict: bool, logged: bool) -> Value {
    let mode = if strict { "Strict" } else { "Permissive" };
    let overrides = json!([{"namespace": NAMESPACE, "matchLabels": {"app": "api"}, "mode": mode}]);
    let envoys = SETS
        .iter()
        .filter(|set| logged && set.kind == DataPlane::Envoy);
    let servers = envoys.flat_map(|set| [set.api[0], set.banner]);
    let logs = servers.map(|server| json!({"namespace": NAMESPACE, "matchLabels": {"app": server.account}, "format": "json"}));
    json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "MeshSettings",
        "metadata": {"name": "default", "namespace": "maille-system"},
        "spec": {
            "mtls": {"mode": "Permissive", "overrides": overrides},
            "accessLog": {"overrides": logs.collect::<Vec<_>>()},
        },
    })
}

/// Builds the explicit listeners, each `(listen, target)`, of a client without redirection.
pub(crate) fn upstreams(workload: &Workload, listeners: &[(String, super::ServicePort)]) -> Value {
    let upstreams =
        listeners.iter().map(|(listen, target)| json!({"listen": listen, "service": {"name": target.service, "port": target.port}})).collect::<Vec<_>>();
    object(
        MAILLE_API,
        "Workload",
        workload.name,
        json!({"serviceAccount": workload.account, "upstreams": upstreams}),
    )
}

/// Builds a small object that the checks write repeatedly, under unique names.
pub(crate) fn test_object(name: &str) -> Value {
    object(
        MAILLE_API,
        "Workload",
        name,
        json!({"serviceAccount": "written"}),
    )
}

/// Formats objects as a YAML stream for `apply`.
pub(crate) fn to_yaml(objects: &[Value]) -> String {
    objects
        .iter()
        .map(|object| format!("---\n{object}\n"))
        .collect()
}
