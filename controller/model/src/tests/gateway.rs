//! Gateways: what `apply` rejects, and the conditions of what Kubernetes stores anyway.

use std::sync::Arc;

use xds_api::gateway::shard_of;

use crate::gateway::{self, GatewayIndex, hostnames_intersect, resolve};
use crate::references::conditions::{Condition, route_conditions};
use crate::testing::{TestLog, puts, service, tls_secret};
use crate::{AnyObject, Command, Kind, Mesh, Name, ObjectKey, State};

const HTTP: &str = "{name: http, port: 80, protocol: HTTP}";
const TO_WEB: &str =
    "rules: [{name: all, backendRefs: [{name: web, namespace: default, port: 80}]}]";

/// Returns a manifest. `name` is `<name>` or `<namespace>/<name>`.
fn object(kind: Kind, name: &str, spec: &str) -> String {
    let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
    let version = kind.api_version();
    format!(
        "apiVersion: {version}\nkind: {kind}\nmetadata: {{name: {name}, namespace: {namespace}}}\nspec: {{{spec}}}\n---\n"
    )
}

fn edge(listeners: &str, more: &str) -> String {
    let spec = format!("gatewayClassName: maille, listeners: [{listeners}]{more}");
    object(Kind::Gateway, "edge", &spec)
}

fn https(secret: &str) -> String {
    format!("{{name: https, port: 443, protocol: HTTPS, tls: {{certificateRefs: [{{{secret}}}]}}}}")
}

fn route(name: &str, parent: &str, more: &str) -> String {
    let spec = format!("parentRefs: [{{name: edge, namespace: default{parent}}}], {TO_WEB}{more}");
    object(Kind::HttpRoute, name, &spec)
}

fn listener_set(name: &str, listeners: &str) -> String {
    let spec = format!("parentRef: {{name: edge, namespace: default}}, listeners: [{listeners}]");
    object(Kind::ListenerSet, name, &spec)
}

fn grant(namespace: &str, from: &str, to: &str) -> String {
    let spec = format!("from: [{{group: gateway.networking.k8s.io, {from}}}], to: [{{{to}}}]");
    object(Kind::ReferenceGrant, &format!("{namespace}/grant"), &spec)
}

fn log() -> TestLog {
    let mut log = TestLog::new();
    let secrets = tls_secret("default", "own") + &tls_secret("vault", "shared");
    log.put(&(service("web") + &secrets)).into_result().unwrap();
    log
}

/// Stores objects without checking their references, as the Kubernetes sync does.
fn synced(yaml: &str) -> Mesh {
    let Command::WriteObjects(write) = puts(yaml) else {
        unreachable!("`puts` returns a write");
    };
    let mut mesh = log().state.mesh;
    for put in &write.puts {
        let object = AnyObject::from_json(put.key.kind(), &put.json).unwrap();
        mesh.put(object, &put.json, 9, &Arc::from("kubernetes"));
    }
    mesh
}

/// Applies `yaml`, and expects this text in its rejection, or none if it is empty.
#[track_caller]
fn check(yaml: &str, expected: &str) {
    let rejection = log().put(yaml).into_result().err();
    let found = format!("{rejection:?}");
    assert_eq!(rejection.is_none(), expected.is_empty(), "{yaml}{found}");
    assert!(found.contains(expected), "{yaml}{found}");
}

fn reasons(conditions: &[Condition]) -> String {
    let reasons: Vec<&str> = conditions.iter().map(|it| it.reason).collect();
    reasons.join(" ")
}

fn key(kind: Kind, name: &str) -> ObjectKey {
    ObjectKey::new(kind, Name::new("default", name))
}

#[test]
fn gateways_that_would_not_be_served_are_rejected() {
    let shared = edge(&https("name: shared, namespace: vault"), "");
    let granted = grant("vault", "kind: Gateway, namespace: default", "kind: Secret");
    let validation = |reference: &str| {
        let refs = format!("caCertificateRefs: [{{{reference}}}]");
        let tls = format!(", tls: {{frontend: {{default: {{validation: {{{refs}}}}}}}}}");
        edge(&https("name: own"), &tls)
    };
    let second = |fields: &str| edge(&format!("{HTTP}, {{name: b, port: 80, {fields}}}"), "");
    let new_secret = edge(&https("name: new"), "") + &tls_secret("default", "new");
    check(&new_secret, "");
    check(&edge(&https("name: absent"), ""), "InvalidCertificateRef");
    check(&shared, "RefNotPermitted");
    check(&(shared + &granted), "");
    check(&validation("kind: Secret, name: own"), "");
    check(&validation("name: absent"), "NoValidCACertificate");
    let wrong_kind = validation("kind: Service, name: web");
    check(&wrong_kind, "InvalidCACertificateKind");
    check(&second("protocol: HTTP, hostname: a.example"), "");
    check(&second("protocol: HTTP"), "HostnameConflict");
    check(&second("protocol: TCP"), "ProtocolConflict");
    check(&second("protocol: UDP"), "UnsupportedProtocol");
    let addresses = ", addresses: [{type: Hostname, value: a.example}]";
    check(&edge(HTTP, addresses), "UnsupportedAddress");
    let parameters =
        ", infrastructure: {parametersRef: {group: maille.dev, kind: GatewayParameters, name: p}}";
    check(&edge(HTTP, parameters), "InvalidParameters");
}

#[test]
fn routes_attach_only_where_listeners_allow() {
    let gateway = |fields: &str| {
        let listener = format!("{{name: http, port: 80, protocol: HTTP, {fields}}}");
        edge(&listener, "")
    };
    let own = gateway("hostname: '*.example'");
    let selective = gateway(
        "allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {team: a}}}}",
    ) + &route("shop/r", "", "");
    let labels =
        "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop, labels: {team: a}}\n---\n";
    let granted = grant(
        "default",
        "kind: HTTPRoute, namespace: shop",
        "kind: Service",
    );
    for (yaml, expected) in [
        (route("r", "", ", hostnames: [a.b.example]"), ""),
        (
            route("r", "", ", hostnames: [example]"),
            "NoMatchingListenerHostname",
        ),
        (
            route("r", ", sectionName: http, port: 81", ""),
            "NoMatchingParent",
        ),
        (route("shop/r", "", ""), "NotAllowedByListeners"),
    ] {
        check(&(own.clone() + &yaml), expected);
    }
    check(&route("r", "", ""), "");
    check(&route("r", "}, {kind: Service, name: web", ""), "");
    check(&(selective.clone() + &granted), "NotAllowedByListeners");
    check(&(selective.clone() + labels), "RefNotPermitted");
    check(&(selective + labels + &granted), "");
}

#[test]
fn hostnames_intersect_at_label_boundaries() {
    for (first, second, expected) in [
        ("", "a.example", true),
        ("*", "*.example", true),
        ("*.example", "a.b.example", true),
        ("*.b.example", "*.example", true),
        ("*.example", "example", false),
        ("*.example", "an-example", false),
        ("a.example", "b.example", false),
    ] {
        assert_eq!(
            hostnames_intersect(first, second),
            expected,
            "{first} {second}"
        );
        assert_eq!(
            hostnames_intersect(second, first),
            expected,
            "{second} {first}"
        );
    }
}

#[test]
fn earlier_listeners_win_conflicts() {
    let host = |name: &str| format!("{{name: {name}, port: 80, protocol: HTTP, hostname: {name}}}");
    let gateway = edge(&host("a"), ", allowedListeners: {namespaces: {from: Same}}");
    let sets = listener_set("one", &format!("{}, {}", host("a"), host("b")))
        + &listener_set("two", &host("b"))
        + &listener_set("shop/three", &host("c"));
    let mesh = synced(&(gateway.clone() + &sets));
    let resolved = resolve(&mesh, &Name::new("default", "edge")).unwrap();
    let served: Vec<&str> = resolved.served().map(|it| it.id.as_str()).collect();
    assert_eq!(served, ["a", "b@one.default"]);
    assert_eq!(
        reasons(&resolved.listeners[1].conditions),
        "HostnameConflict ResolvedRefs HostnameConflict HostnameConflict"
    );
    let sets = resolved.listener_sets.iter();
    let sets: Vec<&str> = sets.map(|set| set.conditions[0].reason).collect();
    assert_eq!(sets, ["Accepted", "ListenersNotValid", "NotAllowed"]);

    let mut log = log();
    let stored = gateway + &listener_set("two", &host("b"));
    log.put(&stored).into_result().unwrap();
    let newer = log.put(&listener_set("one", &host("b"))).into_result();
    assert!(format!("{newer:?}").contains("HostnameConflict"));
    log.put(&listener_set("one", &host("c")))
        .into_result()
        .unwrap();
    let older = log.put(&listener_set("two", &host("c"))).into_result();
    assert!(format!("{older:?}").contains("would displace"));
}

#[test]
fn a_listener_without_a_certificate_counts_its_routes_and_is_not_served() {
    let mesh = synced(&(edge(&https("name: shared, namespace: vault"), "") + &route("r", "", "")));
    let resolved = resolve(&mesh, &Name::new("default", "edge")).unwrap();
    assert_eq!(
        reasons(&resolved.listeners[0].conditions),
        "Accepted RefNotPermitted NoConflicts Invalid"
    );
    assert_eq!(resolved.attached_routes(&mesh)["https"], 1);
    assert_eq!(resolved.certificates().count(), 0);
    assert!(mesh.wanted_certificates().is_empty());
    let conditions = route_conditions(&mesh, &key(Kind::HttpRoute, "r"));
    assert_eq!(reasons(&conditions[0]), "Accepted ResolvedRefs");
}

#[test]
fn the_index_follows_a_route() {
    let (mut log, parent) = (log(), key(Kind::Gateway, "edge"));
    let on = |host: &str| route("r", "", &format!(", hostnames: [{host}]"));
    let count = |log: &TestLog, host: &str| {
        let mesh = log.state.mesh();
        mesh.routes_in_shard(&parent, shard_of(host)).count()
    };
    log.put(&(edge(HTTP, "") + &on("a"))).into_result().unwrap();
    assert_eq!((count(&log, "a"), count(&log, "foobar")), (1, 0));
    log.put(&on("foobar")).into_result().unwrap();
    assert_eq!((count(&log, "a"), count(&log, "foobar")), (0, 1));
    let deleted = log.delete(Kind::HttpRoute, "default", "r");
    deleted.into_result().unwrap();
    assert_eq!(log.state.mesh().gateway_index, GatewayIndex::default());
}

#[test]
fn policies_attach_where_they_are_enforced() {
    let policy = |name: &str, target: &str| {
        let spec = format!("targetRef: {{{target}}}, rules: [{{}}]");
        object(Kind::AuthorizationPolicy, name, &spec)
    };
    let on_route = edge(HTTP, "") + &policy("p", "kind: HTTPRoute, name: r, sectionName: all");
    check(&(on_route.clone() + &route("r", "", "")), "");
    let mixed = route("r", "}, {kind: Service, name: web", "");
    check(&(on_route + &mixed), "only gateways authorize by route");
    let unknown = policy("p", "kind: Gateway, name: edge, sectionName: b");
    check(&(edge(HTTP, "") + &unknown), "no listener named");

    let yaml = edge(HTTP, ", allowedListeners: {namespaces: {from: All}}")
        + &listener_set("set", "{name: http, port: 81, protocol: HTTP}")
        + &policy("all", "kind: Gateway, name: edge")
        + &policy("one", "kind: Gateway, name: edge, sectionName: http");
    let mesh = synced(&yaml);
    let resolved = resolve(&mesh, &Name::new("default", "edge")).unwrap();
    let count = |index: usize| {
        let policies = gateway::listener_policies(&mesh, &resolved, &resolved.listeners[index]);
        policies.authorization.len()
    };
    assert_eq!((count(0), count(1)), (2, 1));
}

#[test]
fn a_tls_policy_reports_to_the_gateways_of_its_service() {
    let validation = "hostname: a.example, caCertificateRefs: [{kind: ConfigMap, name: absent}]";
    let spec = format!("targetRefs: [{{kind: Service, name: web}}], validation: {{{validation}}}");
    let policy = object(Kind::BackendTlsPolicy, "p", &spec);
    let mesh = synced(&(edge(HTTP, "") + &route("r", "", "") + &policy));
    let ancestors = gateway::tls_policy_ancestors(&mesh, &Name::new("default", "p"));
    assert_eq!(ancestors[0].0, Name::new("default", "edge"));
    let expected = "NoValidCACertificate InvalidCACertificateRef";
    assert_eq!(reasons(&ancestors[0].1), expected);
}

#[test]
fn the_older_route_wins() {
    let check = |level: u32, order: [&str; 2]| {
        let mut log = TestLog::at_level(level);
        log.put(&(service("web") + &edge(HTTP, "")))
            .into_result()
            .unwrap();
        let hosts = [
            ", hostnames: [a.example]",
            ", hostnames: [a.example, b.example]",
        ];
        // An edit does not make a route younger.
        for (name, hosts) in [("site", hosts[0]), ("a-new", hosts[0]), ("site", hosts[1])] {
            log.put(&route(name, "", hosts)).into_result().unwrap();
        }
        log.set_level(xds_api::node::LEVEL);
        let mesh = log.state.mesh();
        let gateway = resolve(mesh, &Name::new("default", "edge")).unwrap();
        let routes = gateway.shard_routes(mesh, shard_of("a.example"));
        assert_eq!(
            routes.iter().map(|it| &it.name.name).collect::<Vec<_>>(),
            order
        );
    };
    check(xds_api::node::LEVEL, ["site", "a-new"]);
    // Routes from before an upgrade keep their order.
    check(2, ["a-new", "site"]);
}

#[test]
fn peer_rules_are_found_by_hostname_and_by_wildcard() {
    let conditional = |name: &str, hostnames: &str| {
        let rules = "rules: [{matches: [{headers: [{name: x, value: a}]}]}]";
        let spec = format!("parentRefs: [{{name: edge}}], hostnames: [{hostnames}], {rules}");
        object(Kind::HttpRoute, name, &spec)
    };
    let routes = [
        ("a", "a.example", "a ab any wild"),
        ("ab", "a.example, b.test", "a ab any b wild"),
        ("any", "", "a ab any b wild"),
        ("b", "b.test", "ab any b"),
        ("wild", "c.test, '*.example'", "a ab any wild"),
    ];
    let manifests = routes.map(|(name, hostnames, _)| conditional(name, hostnames));
    let mesh = synced(&manifests.concat());
    for (name, _, expected) in routes {
        let peers = mesh.peer_rules(&key(Kind::HttpRoute, name), 0);
        let names = Vec::from_iter(peers.iter().map(|(route, _)| route.name.name.as_str()));
        assert_eq!(names.join(" "), expected, "{name}");
    }
}

#[test]
fn a_policy_moves_with_its_target_reference() {
    let mut log = log();
    let routes = edge(HTTP, "") + &route("a", "", "") + &route("b", "", "");
    log.put(&routes).into_result().unwrap();
    let before = log.state.mesh().gateway_index.clone();
    for (target, expected) in [("a", [true, false]), ("b", [false, true])] {
        let spec = format!("targetRef: {{kind: HTTPRoute, name: {target}}}, rules: [{{}}]");
        let policy = object(Kind::AuthorizationPolicy, "staff", &spec);
        log.put(&policy).into_result().unwrap();
        let is_restricted = |name| log.state.mesh().is_restricted(&key(Kind::HttpRoute, name));
        assert_eq!(["a", "b"].map(is_restricted), expected);
    }
    log.delete(Kind::AuthorizationPolicy, "default", "staff");
    assert_eq!(log.state.mesh().gateway_index, before);
}

#[test]
fn a_gateway_has_its_policies_after_a_snapshot_is_restored() {
    let mut log = log();
    let issuer = "{issuer: a, audiences: [web], jwksUrl: 'https://a.example/keys'}";
    let spec = format!("targetRef: {{kind: Gateway, name: edge}}, issuers: [{issuer}]");
    let objects = edge(HTTP, "") + &object(Kind::JwtPolicy, "login", &spec);
    log.put(&objects).into_result().unwrap();
    let bytes: Vec<u8> = log.state.encode().flatten().collect();
    let mesh = State::decode(&bytes[..]).unwrap().mesh;
    let resolved = resolve(&mesh, &Name::new("default", "edge")).unwrap();
    let listener = resolved.served().next().unwrap();
    assert!(
        gateway::listener_policies(&mesh, &resolved, listener)
            .jwt
            .is_some()
    );
}
