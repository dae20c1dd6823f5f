//! Tests of which edits are reported, and for which policies.
#![allow(clippy::unwrap_used)]

use super::*;
use controller_model::command::{DeleteObject, WriteObjects};
use controller_model::testing::{TestLog, instance, puts};
use controller_model::{Command, Instance, Kind, Mesh, Name};

pub(crate) const JWT: &str =
    "issuers: [{issuer: a, audiences: [web], jwksUrl: 'https://a.test/keys'}]";
const TO_WEB: &str = "backendRefs: [{name: web, port: 80}]";
pub(crate) const OF_WEB: &str = "parentRefs: [{kind: Service, name: web}]";
const AT_EDGE: &str = "parentRefs: [{name: edge}]";
const ANY: &str = "{name: any, port: 80, protocol: HTTP}";

/// Builds an object. `name` may have a namespace other than `shop`, and further metadata.
pub(crate) fn object(kind: Kind, name: &str, spec: &str) -> String {
    let (namespace, name) = name.split_once('/').unwrap_or(("shop", name));
    let version = kind.api_version();
    format!(
        "---\n{{apiVersion: {version}, kind: {kind}, metadata: {{name: {name}, namespace: {namespace}}}, spec: {{{spec}}}}}\n"
    )
}

pub(crate) fn service(app: &str, port: &str) -> String {
    let spec = format!("selector: {{app: {app}}}, ports: [{{{port}}}]");
    object(Kind::Service, "web", &spec)
}

pub(crate) fn web(app: &str) -> String {
    service(app, "name: http, port: 80, targetPort: 8080")
}

fn jwt(name: &str, target: &str) -> String {
    object(
        Kind::JwtPolicy,
        name,
        &format!("targetRef: {{{target}}}, {JWT}"),
    )
}

fn gateway(listeners: &str) -> String {
    let spec = format!("gatewayClassName: maille, listeners: [{listeners}]");
    object(Kind::Gateway, "edge", &spec)
}

pub(crate) fn route(name: &str, start: &str, rules: &[&str]) -> String {
    let rules: Vec<String> = rules.iter().map(|it| format!("{{{it}}}")).collect();
    let spec = format!("{start}, rules: [{}]", rules.join(", "));
    object(Kind::HttpRoute, name, &spec)
}

fn rule(name: &str, condition: &str) -> String {
    format!("name: {name}, matches: [{{{condition}}}], {TO_WEB}")
}

pub(crate) fn write(mesh: &Mesh, yaml: &str) -> Mesh {
    let Command::WriteObjects(write) = puts(yaml) else {
        unreachable!()
    };
    mesh.with_write(&write)
}

/// Returns a mesh with the Service `web`, the workloads `blue` and `green`, and the Gateway `edge`.
pub(crate) fn mesh(objects: &[&str]) -> Mesh {
    mesh_at_level(xds_api::node::LEVEL, objects)
}

pub(crate) fn mesh_at_level(level: u32, objects: &[&str]) -> Mesh {
    let mut log = TestLog::at_level(level);
    for app in ["blue", "green"] {
        let registered = Instance {
            name: Name::new("shop", app),
            labels: [("app".to_owned(), app.to_owned())].into(),
            ..instance(app, 1)
        };
        log.run(Command::Register(registered))
            .into_result()
            .unwrap();
    }
    let base = write(log.state.mesh(), &(web("blue") + &gateway(ANY)));
    write(&base, &objects.concat())
}

/// Asserts that there is one warning for each expected text.
#[track_caller]
fn check_change(before: &Mesh, after: &Mesh, expected: &[&str]) {
    let found = find(&Change::new(before, after, &[]));
    let warnings = Vec::from_iter(found.into_iter().map(|it| it.text));
    let mut pairs = warnings.iter().zip(expected);
    assert!(
        warnings.len() == expected.len() && pairs.all(|(it, text)| it.contains(text)),
        "{warnings:#?}"
    );
}

#[track_caller]
fn check(before: &Mesh, edit: &str, expected: &[&str]) {
    check_change(before, &write(before, edit), expected);
}

#[track_caller]
fn check_deletion(before: &Mesh, kind: Kind, name: &str, expected: &[&str]) {
    let (namespace, name) = name.split_once('/').unwrap_or(("shop", name));
    let deletes = vec![DeleteObject {
        key: ObjectKey::new(kind, Name::new(namespace, name)),
        expected: None,
    }];
    let puts = Vec::new();
    let after = before.with_write(&WriteObjects { puts, deletes });
    check_change(before, &after, expected);
    let unresolved = unresolved_targets(&after, |_| true);
    let count = expected
        .iter()
        .filter(|it| it.contains("its target"))
        .count();
    assert_eq!(unresolved.len(), count, "{unresolved:?}");
}

#[test]
fn a_workload_that_leaves_a_service_loses_each_kind_of_policy() {
    let authorizer = "protocol: HTTP, backendRef: {name: auth, port: 80}";
    for (kind, spec) in [
        (Kind::JwtPolicy, JWT),
        (Kind::AuthorizationPolicy, "action: Deny, rules: [{}]"),
        (Kind::ExternalAuthPolicy, authorizer),
        (Kind::RateLimitPolicy, "total: {requests: 1}"),
    ] {
        let policy = object(kind, "p", &format!("targetRef: {{name: web}}, {spec}"));
        let before = mesh(&[&policy]);
        let lost = format!("{kind} shop/p no longer protects port 8080 of workload shop/blue");
        check(&before, &(web("green") + &policy), &[&lost]);
        check(&before, &service("blue", "port: 80"), &[&lost]);
        let relabelled = object(Kind::Workload, "blue, labels: {app: old}", "");
        check(&before, &relabelled, &[&lost]);
        check(&before, &service("blue", "port: 81, targetPort: 8080"), &[]);
        check_deletion(&before, Kind::Service, "web", &["loses its target"]);
        check_deletion(&before, kind, "p", &[]);
        // A selector that selected nothing protected nothing.
        check(&mesh(&[&policy, &web("typo")]), &web("green"), &[]);
    }
}

#[test]
fn a_server_that_stays_protected_is_not_reported() {
    let allow = "targetRef: {name: web}, rules: [{from: [{namespaces: [shop]}]}]";
    let policy = object(Kind::AuthorizationPolicy, "p", allow);
    check(&mesh(&[&policy]), &web("green"), &["no longer protects"]);
    let settings = "maille-system/default";
    let closed = object(Kind::MeshSettings, settings, "defaultAuthorization: Deny");
    check(&mesh(&[&policy, &closed]), &web("green"), &[]);
    let audit = object(
        Kind::AuthorizationPolicy,
        "p",
        &format!("{allow}, audit: true"),
    );
    check(&mesh(&[&audit]), &web("green"), &[]);

    let before = mesh(&[&jwt("p", "name: web")]);
    let blue = web("blue").replace("name: web", "name: blue");
    let switch = web("green") + &blue;
    check(&before, &(switch.clone() + &jwt("copy", "name: blue")), &[]);
    check(&before, &(switch + &jwt("p", "name: blue")), &[]);
}

#[test]
fn a_stopped_host_loses_the_labels_of_its_workload() {
    let spec = "selector: {matchLabels: {tier: pay}}, action: Deny, rules: [{}]";
    let policy = object(Kind::AuthorizationPolicy, "p", spec);
    for (labels, spec, expected) in [
        ("pay", "", &["if its sidecar starts again"][..]),
        ("web", "", &[]),
        ("pay", "addresses: [192.0.2.1]", &[]),
    ] {
        let name = format!("stopped, labels: {{tier: {labels}}}");
        let before = mesh(&[&policy, &object(Kind::Workload, &name, spec)]);
        check_deletion(&before, Kind::Workload, "stopped", expected);
    }
}

#[test]
fn a_renamed_port_loses_its_policies() {
    let named = |name: &str| {
        object(
            Kind::Workload,
            "blue",
            &format!("ports: [{{name: {name}, port: 9090}}]"),
        )
    };
    let lost = &["no longer protects port 9090 of workload shop/blue"][..];
    for (spec, fallback, expected) in [
        ("ports: [admin]", "[{}]", lost),
        ("ports: [admin]", "[]", &[]),
        ("ports: [admin], action: RequireMTLS", "[{}]", lost),
        (
            "ports: [admin], rules: [{}]",
            "[{from: [{namespaces: [a]}]}]",
            &[],
        ),
        ("ports: [other]", "[{}]", &[]),
    ] {
        let fallback = format!("fallback: true, rules: {fallback}");
        let fallback = object(Kind::AuthorizationPolicy, "rest", &fallback);
        let policy = object(Kind::AuthorizationPolicy, "p", spec);
        let before = mesh(&[&policy, &fallback, &named("admin")]);
        check(&before, &named("other"), expected);
    }
}

#[test]
fn labels_and_settings_are_compared() {
    let labelled = |labels: &str, spec: &str| {
        object(Kind::Workload, &format!("blue, labels: {{{labels}}}"), spec)
    };
    let spec = "selector: {matchLabels: {tier: pay}}, action: Deny, rules: [{}]";
    let policy = object(Kind::AuthorizationPolicy, "p", spec);
    let strict = "mtls: {overrides: [{namespace: shop, matchLabels: {tier: pay}, mode: Strict}]}";
    let settings = object(Kind::MeshSettings, "maille-system/default", strict);
    let before = mesh(&[&policy, &settings, &labelled("tier: pay", "")]);
    let lost = [
        "no longer protects workload shop/blue",
        "no longer requires mTLS",
    ];
    check_deletion(&before, Kind::Workload, "blue", &lost);
    check(&before, &labelled("tier: pay, team: a", ""), &[]);
    let ended = ["is deleted, which ends strict mTLS"];
    check_deletion(&before, Kind::MeshSettings, "maille-system/default", &ended);

    let bare = object(
        Kind::Workload,
        "bare, labels: {app: blue}",
        "addresses: [10.0.0.9]",
    );
    check(
        &mesh(&[&jwt("p", "name: web")]),
        &bare,
        &["have no sidecar"],
    );
}

#[test]
fn the_rules_of_a_route_are_compared_at_servers_and_at_gateways() {
    let (admin, rest) = (rule("admin", "path: {value: /admin}"), rule("rest", ""));
    let policy = jwt("p", "kind: HTTPRoute, name: r, sectionName: admin");
    let lost = ["JWTPolicy shop/p no longer covers some"];
    for parent in [OF_WEB, AT_EDGE] {
        let before = mesh(&[&policy, &route("r", parent, &[&admin, &rest])]);
        let edit = |rules: &[&str], expected: &[&str]| {
            check(&before, &route("r", parent, rules), expected);
        };
        let renamed = rule("staff", "path: {value: /admin}");
        edit(&[&renamed, &rest], &["has no rule `admin`"]);
        for narrower in [
            "path: {value: /admin/users}",
            "path: {value: /admin}, method: POST",
            "path: {value: /admin, type: Exact}",
        ] {
            edit(&[&rule("admin", narrower), &rest], &lost);
        }
        edit(
            &[&admin, &rest, &rule("new", "path: {value: /admin/a}")],
            &lost,
        );
        edit(
            &[&rest, &admin, &rule("new", "path: {value: /administer}")],
            &[],
        );
        let by_header = "path: {value: /admin}, headers: [{name: beta, value: a}]";
        edit(&[&admin, &rest, &rule("new", by_header)], &[]);
        let regex = "path: {type: RegularExpression, value: '/img/.*'}";
        edit(&[&admin, &rest, &rule("new", regex)], &[]);
        edit(&[&admin], &[]);
        check_deletion(&before, Kind::HttpRoute, "r", &["loses its target"]);
    }
    let before = mesh(&[&policy, &route("r", OF_WEB, &[&admin])]);
    check(
        &before,
        &route("r", AT_EDGE, &[&admin]),
        &["no longer protects"],
    );
}

#[test]
fn requests_that_fall_to_another_route_are_reported() {
    let hosts = |names: &str| format!("{AT_EDGE}, hostnames: [{names}]");
    let policy = jwt("p", "kind: HTTPRoute, name: r");
    let protected = route("r", &hosts("a.test, b.test"), &[TO_WEB]);
    let (narrowed, rest) = (
        route("r", &hosts("a.test"), &[TO_WEB]),
        route("rest", &hosts("'*.test'"), &[TO_WEB]),
    );
    // Without another route, the gateway rejects the requests.
    check(&mesh(&[&policy, &protected]), &narrowed, &[]);
    let before = mesh(&[&policy, &protected, &rest]);
    let lost = ["spec.rules[0] of HTTPRoute shop/rest serves them"];
    check(&before, &narrowed, &lost);
    let specific = rule("a", "path: {value: /a}");
    check(
        &before,
        &route("rest", &hosts("a.test"), &[&specific]),
        &lost,
    );
    check(&before, &route("rest", &hosts("c.test"), &[&specific]), &[]);
    check_deletion(&before, Kind::HttpRoute, "rest", &[]);
    let detached = ["loses its target: HTTPRoute shop/r is attached to no listener"];
    check_deletion(&before, Kind::Gateway, "edge", &detached);
    let selector = "allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {a: b}}}}";
    let listener = format!("{{name: any, port: 80, protocol: HTTP, {selector}}}");
    check(&before, &gateway(&listener), &detached);
}

#[test]
fn the_listeners_of_a_gateway_are_compared() {
    let listeners = |name: &str, host: &str| {
        gateway(&format!(
            "{ANY}, {{name: {name}, port: 80, protocol: HTTP, hostname: {host}}}"
        ))
    };
    let on = |listener: &str| {
        let parents = format!("parentRefs: [{{name: edge, sectionName: {listener}}}]");
        route("r", &parents, &[TO_WEB])
    };
    let target = "targetRef: {kind: Gateway, name: edge, sectionName: admin}";
    let limit = object(
        Kind::HttpPolicy,
        "p",
        &format!("{target}, maxRequestBodyBytes: 1"),
    );
    let tuning = object(
        Kind::HttpPolicy,
        "tuning",
        &format!("{target}, requestID: true"),
    );
    let (policies, edge) = (limit + &tuning, listeners("admin", "a.test"));
    let before = mesh(&[&policies, &edge, &route("r", AT_EDGE, &[TO_WEB])]);
    check(
        &before,
        &listeners("staff", "a.test"),
        &["has no listener `admin`"],
    );
    check(
        &before,
        &listeners("admin", "b.test"),
        &["HTTPPolicy shop/p no longer"],
    );
    check(&before, &listeners("admin", "'*.test'"), &[]);
    let before = mesh(&[&policies, &edge, &on("admin")]);
    check(&before, &on("any"), &["now on a listener without it"]);
    check(&before, &listeners("admin", "b.test"), &[]);
}

#[test]
fn another_controller_and_a_rule_that_gains_a_backend_are_reported() {
    let site = route("r", AT_EDGE, &[TO_WEB]);
    let foreign = gateway(ANY).replace("gatewayClassName: maille", "gatewayClassName: other");
    let other = foreign.replace("name: edge", "name: other");
    let before = mesh(&[&jwt("p", "kind: Gateway, name: edge"), &site, &other]);
    check(&before, &foreign, &["Maille does not serve"]);
    let moved = site.replace("name: edge", "name: other");
    check(&before, &moved, &["now on a listener without it"]);

    let reports = "matches: [{path: {value: /reports}}]";
    let empty = route("new", AT_EDGE, &[reports]);
    let before = mesh(&[&jwt("p", "kind: HTTPRoute, name: r"), &site, &empty]);
    let served = route("new", AT_EDGE, &[&format!("{reports}, {TO_WEB}")]);
    check(&before, &served, &["no longer covers some"]);
}

#[test]
fn a_lost_grant_and_a_renamed_tls_port_are_reported() {
    let spec = "targetRef: {name: web}, protocol: HTTP, backendRef: {name: auth, namespace: bank, port: 80}";
    let policy = object(Kind::ExternalAuthPolicy, "p", spec);
    let spec = "from: [{group: maille.dev, kind: ExternalAuthPolicy, namespace: shop}], to: [{kind: Service}]";
    let before = mesh(&[&policy, &object(Kind::ReferenceGrant, "bank/g", spec)]);
    check_deletion(
        &before,
        Kind::ReferenceGrant,
        "bank/g",
        &["can no longer work"],
    );

    let tls = |target: &str| {
        let validation = "validation: {hostname: a.test, wellKnownCACertificates: System}";
        let spec = format!("targetRefs: [{{{target}}}], {validation}");
        object(Kind::BackendTlsPolicy, "p", &spec)
    };
    let before = mesh(&[&tls(
        "group: '', kind: Service, name: web, sectionName: http",
    )]);
    check(
        &before,
        &service("blue", "name: a, port: 80"),
        &["loses its target"],
    );
    let swapped = service("blue", "name: a, port: 80}, {name: http, port: 81");
    check(
        &before,
        &swapped,
        &["no longer encrypts the requests to port 80"],
    );
    let external = |hosts: &str| {
        let spec = format!("hosts: [{hosts}], ports: [{{port: 80, appProtocol: http}}]");
        object(Kind::ExternalService, "pay", &spec)
    };
    let policy = tls("group: maille.dev, kind: ExternalService, name: pay");
    let before = mesh(&[&policy, &external("a.test")]);
    check(
        &before,
        &external("b.test"),
        &["the requests to `a.test:80`"],
    );
    check(&before, &external("a.test, b.test"), &[]);
}

#[test]
fn a_slice_that_leads_a_gateway_to_the_pods_of_another_namespace_is_reported() {
    use controller_model::K8sSource;
    use controller_model::services::slices::SERVICE_NAME_LABEL;
    use controller_model::{Health, MeshMode, Observe};

    let endpoint = |name: Name, (key, value): (&str, &str), mode: MeshMode| Instance {
        name,
        labels: [(key.to_owned(), value.to_owned())].into(),
        mesh: mode as i32,
        other_ports: (mode == MeshMode::Native).then_some(Health::Healthy as i32),
        source: Some(K8sSource {
            uid: value.to_owned(),
            version: 1,
        }),
        ..instance("blue", 1)
    };
    let shared = "{name: any, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}";
    let foreign = "parentRefs: [{name: edge, namespace: shop}], hostnames: [desk.test]";
    let objects = [
        web("blue"),
        gateway(shared),
        route(
            "site",
            &format!("{AT_EDGE}, hostnames: [shop.test]"),
            &[TO_WEB],
        ),
        jwt("site", "kind: HTTPRoute, name: site"),
        object(
            Kind::Service,
            "desk/web",
            "ports: [{name: http, port: 80}], selector: {a: b}",
        ),
        route("desk/site", foreign, &[TO_WEB]),
    ];
    let mut log = TestLog::new();
    let mut observe = |pod: Instance| {
        let batch = Observe {
            namespaces: vec![pod.name.namespace.clone()],
            pods: vec![pod],
            ..Observe::default()
        };
        log.run(Command::Observe(batch)).into_result().unwrap();
        write(log.state.mesh(), &objects.concat())
    };
    let before = observe(endpoint(
        Name::new("shop", "blue"),
        ("app", "blue"),
        MeshMode::Native,
    ));
    let listed = (SERVICE_NAME_LABEL, "web");
    let after = observe(endpoint(
        Name::new("desk", "web-1.a"),
        listed,
        MeshMode::None,
    ));
    check_change(&before, &after, &["JWTPolicy shop/site is bypassed"]);
    assert_eq!(unresolved_targets(&after, |it| it == "shop").len(), 1);
    assert_eq!(unresolved_targets(&after, |it| it == "desk").len(), 0);
    let grant = "from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: desk}], to: [{group: '', kind: Service}]";
    let permitted = write(&after, &object(Kind::ReferenceGrant, "desk", grant));
    assert_eq!(unresolved_targets(&permitted, |_| true).len(), 0);
    check_change(&permitted, &after, &["JWTPolicy shop/site is bypassed"]);
}
