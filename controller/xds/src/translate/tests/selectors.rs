//! Tests of policies that select workloads, and of the precedence among several policies.

mod ports;

use xds_api::maille::v1;

use super::*;
use controller_model::testing::{instance, service};

const SELECTOR: &str = "selector: {matchLabels: {app: web}}";
const SERVICE: &str = "targetRef: {name: web}";
const PORT: &str = "targetRef: {name: web, port: 80}";

/// Returns a mesh whose Service `web` leads to port 8080 of the workload `web-1`.
fn web_mesh() -> TestLog {
    let mut log = TestLog::new();
    let services = [service("web"), service("auth")].concat();
    log.put(&services).into_result().unwrap();
    let register = Command::Register(instance("web-1", 1));
    log.run(register).into_result().unwrap();
    log
}

fn manifest(kind: Kind, name: &str, spec: &str) -> String {
    let version = kind.api_version();
    format!("{{apiVersion: {version}, kind: {kind}, metadata: {{name: {name}}}, spec: {{{spec}}}}}")
}

fn issuers(name: &str) -> String {
    format!("issuers: [{{issuer: {name}, audiences: [web], jwksUrl: 'https://a.test/keys'}}]")
}

/// Applies a policy, and returns the warnings about displaced policies.
fn apply(log: &mut TestLog, kind: Kind, name: &str, spec: &str) -> String {
    let before = log.state.mesh().clone();
    log.put(&manifest(kind, name, spec)).into_result().unwrap();
    let key = ObjectKey::new(kind, Name::new("default", name));
    let found = {
        let meshes = [&before, log.state.mesh()];
        let affected = controller_model::Affected::between(meshes[0], meshes[1]);
        controller_capabilities::Dependents::new(meshes, &affected)
            .displacements(meshes, &[key].into())
    };
    Vec::from_iter(found.iter().map(ToString::to_string)).join("\n")
}

fn apply_jwt(log: &mut TestLog, name: &str, target: &str, issuer: &str) -> String {
    let spec = format!("{target}, {}", issuers(issuer));
    apply(log, Kind::JwtPolicy, name, &spec)
}

/// Stores an object as the Kubernetes sync does, created at this second.
fn observe(log: &mut TestLog, kind: Kind, name: &str, second: u8, spec: &str) {
    let text = manifest(kind, name, spec);
    let mut parsed = controller_model::manifest::read([("test.yaml", text.as_str())]);
    let mut object = parsed.objects.pop().unwrap().object;
    object.metadata_mut().creation_timestamp = Some(format!("2026-01-01T00:00:{second:02}Z"));
    let objects = vec![ObservedObject {
        key: ObjectKey::new(kind, Name::new("shop", name)),
        json: object.to_json().replace(r#""default""#, r#""shop""#),
        source: source(name, 1),
        manager: String::new(),
    }];
    let batch = Observe {
        term: 1,
        objects,
        ..Observe::default()
    };
    assert_eq!(log.run(Command::Observe(batch)).skipped, 0);
}

fn inbound(mesh: &Mesh, namespace: &str) -> v1::Inbound {
    let name = format!("in/{namespace}/web-1").into();
    let found = translate(Dialect::Native, mesh, TypeUrl::Listener, &name, None);
    let listener = Listener::decode(found.unwrap().resource.body().clone()).unwrap();
    let metadata = listener.metadata.unwrap().typed_filter_metadata;
    v1::Inbound::decode(metadata["maille.v1"].value.clone()).unwrap()
}

/// Checks the issuer of port 8080, and the policies that require a token there.
#[track_caller]
fn check(mesh: &Mesh, namespace: &str, issuer: &str, policies: &[&str]) {
    let port = inbound(mesh, namespace).ports.remove(0);
    assert_eq!(port.jwt.unwrap().issuers[0].issuer, issuer);
    let names = port
        .rules
        .iter()
        .filter_map(|it| it.policy.split('/').nth(1));
    assert_eq!(Vec::from_iter(names), policies);
}

fn is_conflicted(log: &TestLog, kind: Kind, namespace: &str, name: &str) -> bool {
    let key = ObjectKey::new(kind, Name::new(namespace, name));
    log.state.mesh().conflicted_condition(&key).is_some()
}

#[test]
fn a_selector_covers_undeclared_ports() {
    let mut log = web_mesh();
    apply_jwt(&mut log, "p", SELECTOR, "a");
    let auth = format!("{SELECTOR}, backendRef: {{name: auth, port: 80}}");
    apply(&mut log, Kind::ExternalAuthPolicy, "p", &auth);
    let limit = format!("{SELECTOR}, scope: Mesh, total: {{requests: 1}}");
    apply(&mut log, Kind::RateLimitPolicy, "p", &limit);
    apply_jwt(&mut log, "other", "selector: {matchLabels: {app: b}}", "b");
    let mesh = log.state.mesh();
    check(mesh, "default", "a", &["p"]);
    let current = inbound(mesh, "default");
    assert_eq!(current.default_jwt, current.ports[0].jwt);
    assert_eq!(current.default_rules, current.ports[0].rules);
    assert_eq!(current.default_auth_checks, current.ports[0].auth_checks);
    assert_eq!(current.default_auth_checks.len(), 1);
    assert!(current.rate_limits[0].all_ports);
    assert_eq!(current.rate_limits[0].replicas.unwrap().native, 1);

    for (name, spec, reason) in [
        ("twin", auth.clone(), "same target"),
        ("p", auth.replace("auth", "web"), "its own authorizer"),
    ] {
        let result = log.put(&manifest(Kind::ExternalAuthPolicy, name, &spec));
        assert!(format!("{result:?}").contains(reason), "{result:?}");
    }
}

#[test]
fn token_types_are_sent_as_media_types() {
    let mut log = web_mesh();
    apply_jwt(&mut log, "p", SERVICE, "a, tokenTypes: [AT+jwt]");
    let config = inbound(log.state.mesh(), "default");
    let issuers = &config.ports[0].jwt.as_ref().unwrap().issuers;
    assert_eq!(issuers[0].token_types, ["application/at+jwt"]);
}

#[test]
fn no_policy_displaces_another_without_a_warning() {
    let mut log = web_mesh();
    let elsewhere = "selector: {matchLabels: {app: b}}";
    apply_jwt(&mut log, "z-first", elsewhere, "first");
    assert_eq!(apply_jwt(&mut log, "prod", SERVICE, "prod"), "");
    let warning = apply_jwt(&mut log, "dev", SELECTOR, "dev");
    assert!(warning.contains("default/prod displaces JWTPolicy default/dev"));
    // An edit does not make a policy newer.
    assert_eq!(apply_jwt(&mut log, "prod", SERVICE, "edited"), "");
    check(log.state.mesh(), "default", "edited", &["prod", "dev"]);
    assert!(is_conflicted(&log, Kind::JwtPolicy, "default", "dev"));
    assert!(!is_conflicted(&log, Kind::JwtPolicy, "default", "prod"));

    // Policies that verify alike both hold.
    assert_eq!(apply_jwt(&mut log, "dev", SELECTOR, "edited"), "");
    check(log.state.mesh(), "default", "edited", &["prod", "dev"]);
    let adding = format!("{SELECTOR}, claimHeaders: [{{claim: sub, header: x-user}}]");
    assert_eq!(apply_jwt(&mut log, "dev", &adding, "edited"), "");
    check(log.state.mesh(), "default", "edited", &["dev", "prod"]);
    log.delete(Kind::JwtPolicy, "default", "dev");

    let warning = apply_jwt(&mut log, "port", PORT, "port");
    assert!(warning.contains("more specific than JWTPolicy default/prod"));
    check(log.state.mesh(), "default", "port", &["port"]);
    assert!(!is_conflicted(&log, Kind::JwtPolicy, "default", "prod"));
    assert_eq!(apply_jwt(&mut log, "port", PORT, "again"), "");

    let warning = apply_jwt(&mut log, "z-first", SELECTOR, "first");
    assert!(warning.contains("z-first displaces JWTPolicy default/port"));
    check(log.state.mesh(), "default", "first", &["z-first", "port"]);
}

#[test]
fn the_oldest_of_two_kubernetes_policies_wins() {
    let mut log = TestLog::new();
    log.run(Command::Observe(shop(1)));
    let gateway = "targetRef: {kind: Gateway, name: edge}";
    let kinds = [
        Kind::JwtPolicy,
        Kind::TrafficPolicy,
        Kind::ExternalAuthPolicy,
    ];
    for (name, second) in [("prod", 1), ("dev", 2), ("test", 1)] {
        let jwt = format!("{SERVICE}, {}", issuers(name));
        let auth = format!("{gateway}, backendRef: {{name: web, port: 80}}");
        let specs = [jwt, format!("{SERVICE}, timeout: 1s"), auth];
        for (kind, spec) in kinds.into_iter().zip(specs) {
            observe(&mut log, kind, name, second, &spec);
        }
    }
    let at_gateway = |log: &TestLog| {
        let key = ObjectKey::new(Kind::Gateway, Name::new("shop", "edge"));
        let policies = controller_model::gateway::rule_policies(log.state.mesh(), &key, None);
        policies.external_auth.unwrap().0.name.clone()
    };

    check(log.state.mesh(), "shop", "prod", &["prod"]);
    assert_eq!(at_gateway(&log), "prod");
    for kind in kinds {
        let found = ["prod", "dev", "test"].map(|it| is_conflicted(&log, kind, "shop", it));
        assert_eq!(found, [false, true, true], "{kind}");
    }
    let (mesh, prod) = (log.state.mesh(), Name::new("shop", "prod"));
    let keys = [ObjectKey::new(Kind::TrafficPolicy, prod)];
    assert!(controller_model::references::check(mesh, mesh, &keys).is_empty());
}
