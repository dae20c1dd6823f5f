//! Tests of which proxies each policy is reported for.
#![allow(clippy::unwrap_used)]

use xds_api::node::LEVEL;

use super::*;
use controller_model::testing::random::for_random_changes;
use controller_model::testing::{TestLog, instance};
use controller_model::{Command, Instance, InstancePort, Protocol};

const SERVICES: &str = "
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}, {name: db, port: 81, targetPort: 8081, appProtocol: tcp}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: idle, namespace: shop}, spec: {selector: {app: idle}, ports: [{port: 80}]}}
";
const JWT: &str =
    "issuers: [{issuer: 'https://id.test', audiences: [web], jwksUrl: 'https://id.test/keys'}]";
const DENY_EGRESS: (&str, &str) = ("MeshSettings", "egress: {mode: Deny}");
const EXTERNAL: (&str, &str) = (
    "ExternalService",
    "hosts: [api.test], ports: [{port: 80, appProtocol: http}]",
);
const WILDCARD: (&str, &str) = (
    "ExternalService",
    "hosts: ['*.api.test'], ports: [{port: 80, appProtocol: http}]",
);
const TLS: (&str, &str) = (
    "BackendTLSPolicy",
    "targetRefs: [{group: maille.dev, kind: ExternalService, name: default}], validation: {hostname: a.api.test, wellKnownCACertificates: System}",
);

/// Returns a mesh in which the Service `web` has a workload for each kind of client. The proxy
/// `old` and the agents of the Envoys and of the gRPC application are of the previous release.
fn mesh() -> (TestLog, LimitedProxies) {
    mesh_with(Protocol::Http2)
}

fn mesh_with(protocol: Protocol) -> (TestLog, LimitedProxies) {
    let mut log = TestLog::new();
    log.put(SERVICES).into_result().unwrap();
    let mut streams = Vec::new();
    for (name, mode, kind, version, max_level) in [
        ("new", MeshMode::Native, "maille-proxy", "", LEVEL),
        ("old", MeshMode::Native, "maille-proxy", "", LEVEL - 1),
        ("envoy", MeshMode::Envoy, "envoy", "1.40.0", LEVEL - 1),
        ("old-envoy", MeshMode::Envoy, "envoy", "1.39.2", LEVEL - 1),
        ("grpc", MeshMode::Grpc, "gRPC Go", "1.80.0", LEVEL - 1),
    ] {
        let mesh = mode as i32;
        let registered = Command::Register(Instance {
            name: Name::new("shop", name),
            mesh,
            ports: vec![InstancePort {
                protocol: protocol as i32,
                ..instance(name, 1).ports.remove(0)
            }],
            ..instance(name, 1)
        });
        log.run(registered).into_result().unwrap();
        let native = Proxy {
            node: format!("shop/{name}"),
            kind: "maille-proxy".to_owned(),
            controller: "c1".to_owned(),
            max_level,
            ..Proxy::default()
        };
        let (kind, version) = (kind.to_owned(), version.to_owned());
        streams.extend([
            Proxy {
                kind,
                version,
                ..native.clone()
            },
            native,
        ]);
    }
    (log, LimitedProxies::new(&streams))
}

/// Stores the objects, and returns the last one.
fn store(log: &mut TestLog, objects: &[(&str, &str)]) -> AnyObject {
    let manifests = objects.iter().map(|(kind, spec)| {
        let version = match *kind {
            "HTTPRoute" | "BackendTLSPolicy" => "gateway.networking.k8s.io/v1",
            _ => "maille.dev/v1alpha1",
        };
        let namespace = if *kind == "MeshSettings" { "" } else { ", namespace: shop" };
        format!("{{apiVersion: {version}, kind: {kind}, metadata: {{name: default{namespace}}}, spec: {{{spec}}}}}")
    });
    let text = manifests.collect::<Vec<_>>().join("\n---\n");
    log.put(&text).into_result().unwrap();
    let mut parsed = controller_model::manifest::read([("test.yaml", text.as_str())]);
    parsed.objects.pop().unwrap().object
}

/// Checks the workloads that deny traffic for the last object, and those that ignore it.
#[track_caller]
fn check(objects: &[(&str, &str)], denying: &str, ignoring: &str) {
    let (mut log, proxies) = mesh();
    let object = store(&mut log, objects);
    let gaps = proxies.gaps(log.state.mesh(), &object);
    let names = [true, false].map(|denies| {
        let gaps = gaps.iter().filter(|gap| gap.denies() == denies);
        let workloads = gaps.flat_map(|gap| &gap.workloads);
        workloads.map(|it| &*it.name).collect::<Vec<_>>().join(" ")
    });
    assert_eq!(names, [denying, ignoring]);
    assert!(gaps.is_empty() || super::super::may_have_gaps(log.state.mesh(), object.kind()));
}

#[test]
fn security_policies_name_the_servers_that_fail_closed() {
    let jwt = |service: &str| format!("targetRef: {{name: {service}}}, {JWT}");
    check(&[("JWTPolicy", &jwt("web"))], "grpc", "");
    check(&[("JWTPolicy", &jwt("idle"))], "", "");
    let authorization = |spec: &str, denying: &str| {
        check(&[("AuthorizationPolicy", spec)], denying, "");
    };
    let hosts = "rules: [{to: [{hosts: [a.test]}]}]";
    authorization(hosts, "");
    let audited = format!("audit: true, {hosts}");
    check(&[("AuthorizationPolicy", &audited)], "", "");
    authorization(
        &format!("selector: {{matchLabels: {{app: idle}}}}, {hosts}"),
        "",
    );
    authorization("rules: [{to: [{paths: [/a], notPorts: [81]}]}]", "");
    let networks = "from: [{networks: [10.0.0.0/8]}]";
    authorization(&format!("rules: [{{{networks}}}]"), "envoy old-envoy");
    authorization(
        &format!("rules: [{{{networks}, to: [{{ports: [8080]}}]}}]"),
        "",
    );
    authorization(
        &format!("targetRef: {{name: web, port: 80}}, rules: [{{{networks}}}]"),
        "",
    );
}

#[test]
fn only_native_proxies_of_the_previous_release_are_old() {
    let (mut log, proxies) = mesh();
    let object = store(&mut log, &[EXTERNAL]);
    let found = proxies.candidates(log.state.mesh(), &object).into_iter();
    let old = found.filter(|(_, client)| *client == LimitedClient::OldProxy);
    assert_eq!(Vec::from_iter(old.map(|(it, _)| &*it.name)), ["old"]);
}

#[test]
fn a_selector_that_covers_an_opaque_port_gets_a_warning() {
    let (mut log, _) = mesh();
    let spec = format!("selector: {{matchLabels: {{app: web}}}}, {JWT}");
    let object = store(&mut log, &[("JWTPolicy", &spec)]);
    let warnings = super::super::warnings(log.state.mesh(), &object);
    assert!(
        warnings.iter().any(|it| it.1.contains("port 8081 of")),
        "{warnings:?}"
    );
}

#[test]
fn envoys_that_admit_more_than_a_sidecar_are_named() {
    let jwt = format!("targetRef: {{name: web}}, {JWT}");
    let scoped = jwt.replace("audiences:", "audienceClaims: [scope], audiences:");
    check(&[("JWTPolicy", &scoped)], "grpc", "envoy old-envoy");
    let external = "targetRef: {name: web}, backendRef: {name: idle, port: 80}, protocol: GRPC";
    check(
        &[("ExternalAuthPolicy", external)],
        "old-envoy grpc",
        "envoy",
    );
}

#[test]
fn rate_limits_fail_open() {
    let limit = "targetRef: {name: web}, total: {requests: 5}";
    check(&[("RateLimitPolicy", limit)], "", "old-envoy grpc");
    check(
        &[("RateLimitPolicy", &format!("audit: true, {limit}"))],
        "",
        "old-envoy grpc",
    );
}

#[test]
fn egress_names_the_clients_that_cannot_reach_a_listed_destination() {
    check(&[EXTERNAL], "", "");
    check(&[DENY_EGRESS], "", "");
    check(&[DENY_EGRESS, EXTERNAL], "", "");
    check(&[WILDCARD, DENY_EGRESS], "envoy old-envoy", "");
    check(&[EXTERNAL, TLS], "", "");
    check(&[WILDCARD, TLS], "envoy old-envoy", "");
}

#[test]
fn an_object_names_only_the_proxies_of_its_namespace() {
    let (mut log, mut proxies) = mesh();
    proxies
        .0
        .insert((Name::new("bank", "vault"), LimitedClient::Envoy));
    let in_shop = store(&mut log, &[EXTERNAL]);
    let tracing = "tracing: {collector: {name: web, namespace: shop, port: 80}, protocol: http}";
    let settings = store(&mut log, &[("MeshSettings", tracing)]);
    let gaps = proxies.gaps(log.state.mesh(), &settings);
    let message = gaps[0].message_for(&in_shop);
    assert!(message.contains("(shop/envoy and 1 more)"), "{message}");
    assert!(gaps[0].message().contains("(bank/vault, shop/envoy)"));
}

#[test]
fn an_envoy_in_front_of_http1_is_reported_for_policies_about_requests() {
    let (mut log, proxies) = mesh_with(Protocol::Http1);
    for (rule, expected) in [("to: [{paths: [/a]}]", 1), ("to: [{ports: [8080]}]", 0)] {
        let spec = format!("rules: [{{{rule}}}]");
        let object = store(&mut log, &[("AuthorizationPolicy", &spec)]);
        let warnings = proxies.warnings(log.state.mesh(), &object);
        let found = Vec::from_iter(warnings.iter().filter(|(_, it)| it.contains("HTTP/1.0")));
        assert_eq!(found.len(), expected, "{warnings:?}");
        for (_, text) in found {
            assert!(
                text.starts_with("Envoy proxies (shop/envoy, shop/old-envoy)"),
                "{text}"
            );
            assert!(!text.contains("upgrade"), "{text}");
        }
    }
}

#[test]
fn old_proxies_are_named_for_retries_that_must_spare_a_post() {
    let policy =
        |on: &str| format!("targetRef: {{name: web}}, retries: {{attempts: 1, on: [{on}]}}");
    check(&[("TrafficPolicy", &policy("5xx"))], "", "old");
    check(&[("TrafficPolicy", &policy("unavailable"))], "", "");
    let route = |condition: &str| {
        let rule =
            format!("matches: [{condition}], retry: {{}}, backendRefs: [{{name: web, port: 80}}]");
        format!("parentRefs: [{{kind: Service, name: web, port: 80}}], rules: [{{{rule}}}]")
    };
    check(&[("HTTPRoute", &route("{}"))], "", "old");
    check(&[("HTTPRoute", &route("{method: POST}"))], "", "");
}

#[test]
fn clients_without_backend_tls_are_named_only_for_unmeshed_endpoints() {
    let tls = "targetRefs: [{kind: Service, name: web}], validation: {hostname: web.test, wellKnownCACertificates: System}";
    check(&[("BackendTLSPolicy", tls)], "", "");

    let (mut log, proxies) = mesh();
    let unmeshed = "{apiVersion: maille.dev/v1alpha1, kind: Workload, metadata: {name: legacy, namespace: shop, labels: {app: web}}, spec: {addresses: [10.0.9.9], ports: [{port: 8080}]}}";
    log.put(unmeshed).into_result().unwrap();
    let policy = store(&mut log, &[("BackendTLSPolicy", tls)]);
    let gaps = proxies.gaps(log.state.mesh(), &policy);
    let found = gaps
        .iter()
        .map(|gap| (&*gap.workloads[0].name, gap.denies()));
    assert_eq!(Vec::from_iter(found), [("grpc", true), ("old", false)]);
}

#[test]
fn a_rate_limit_on_an_undeclared_port_is_reported() {
    for (declaration, is_reported) in [("", true), (", appProtocol: http", false)] {
        let (mut log, proxies) = mesh_with(Protocol::Detect);
        let services = SERVICES.replace(", appProtocol: http", declaration);
        log.put(&services).into_result().unwrap();
        let spec = "targetRef: {name: web, port: 80}, total: {requests: 1}";
        let policy = store(&mut log, &[("RateLimitPolicy", spec)]);
        let mesh = log.state.mesh();
        let gaps = proxies.gaps(mesh, &policy);
        let has_envoy = gaps.iter().any(|gap| gap.client == LimitedClient::Envoy);
        assert_eq!(has_envoy, is_reported);
        assert_eq!(
            mesh.versionless_changes(&|_| true).len(),
            usize::from(is_reported)
        );
    }
}

#[test]
fn a_rule_affects_only_the_possible_servers_of_a_policy() {
    let mut affected = 0;
    for_random_changes(|before, after| {
        for policy in after.server_policies("shop") {
            let object = after.parsed(&policy.key()).unwrap();
            // A review also evaluates the new version in the old mesh.
            for mesh in [before, after] {
                let Some(servers) = possible_servers(mesh, &object) else {
                    continue;
                };
                let pods = mesh.instances().values().map(|entry| &entry.instance);
                for pod in pods.filter(|instance| instance.is_pod()) {
                    let is_affected = GAP_RULES.iter().any(|rule| {
                        (rule.detect)(&object).is_some() && (rule.affects)(mesh, &object, &pod.name)
                    });
                    let is_listed = servers.contains(&pod.name);
                    assert!(is_listed || !is_affected, "{}, {}", policy.key(), pod.name);
                    affected += usize::from(is_affected);
                }
            }
        }
    });
    assert!(affected > 20, "{affected}");
}

#[test]
fn only_the_proxies_that_a_policy_selects_are_examined() {
    let (mut log, proxies) = mesh();
    for (service, expected) in [("web", 4), ("idle", 0)] {
        let spec = format!("targetRef: {{name: {service}}}, {JWT}");
        let object = store(&mut log, &[("JWTPolicy", &spec)]);
        let candidates = proxies.candidates(log.state.mesh(), &object);
        assert_eq!(candidates.len(), expected, "{service}");
    }
}
