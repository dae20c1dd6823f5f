//! Tests of `ports`, label expressions, fallbacks, `RequireMTLS` and optional tokens.

use controller_capabilities::BypassFinder;
use controller_model::InstancePort;
use controller_model::policies::handover::{HandoverPlan, Stage};

use super::*;

const AUTHZ: Kind = Kind::AuthorizationPolicy;

fn register(log: &mut TestLog, name: &str, ports: &[(&str, u32)]) {
    let mut host = instance(name, 2);
    let ports = ports.iter().map(|(name, port)| InstancePort {
        name: (*name).to_owned(),
        port: *port,
        ..host.ports[0].clone()
    });
    host.ports = ports.collect();
    log.run(Command::Register(host)).into_result().unwrap();
}

/// Applies the Allow policies `a`, `b` and so on. Checks those of port 8080, of 9090 and of others.
#[track_caller]
fn check_allowed(specs: &[&str], expected: [&str; 3]) {
    let mut log = web_mesh();
    register(&mut log, "web-1", &[("http", 8080), ("admin", 9090)]);
    for (name, spec) in ["a", "b", "c"].into_iter().zip(specs) {
        apply(&mut log, AUTHZ, name, &format!("{spec}, rules: [{{}}]"));
    }
    let config = inbound(log.state.mesh(), "default");
    let rules = [
        &config.ports[0].rules,
        &config.ports[1].rules,
        &config.default_rules,
    ];
    let names =
        rules.map(|it| String::from_iter(it.iter().map(|it| it.policy.replace("default/", ""))));
    assert_eq!(names, expected, "{specs:?}");
}

#[test]
fn a_policy_covers_only_its_ports_of_the_matching_workloads() {
    check_allowed(&["ports: [8080]", "ports: [admin, none]"], ["a", "b", ""]);
    for (expression, expected) in [
        ("key: app, operator: In, values: [db, web]", "a"),
        ("key: app, operator: NotIn, values: [web]", ""),
        ("key: tier, operator: NotIn, values: [web]", "a"),
        ("key: tier, operator: Exists", ""),
        ("key: tier, operator: DoesNotExist", "a"),
    ] {
        let spec = format!("selector: {{matchExpressions: [{{{expression}}}]}}, ports: [http]");
        check_allowed(&[&spec], [expected, "", ""]);
    }
}

#[test]
fn a_fallback_covers_the_ports_without_another_allow_policy() {
    let (fallback, audited) = ("fallback: true", "ports: [admin], audit: true");
    let own = format!("{SELECTOR}, {fallback}");
    check_allowed(&[fallback, "ports: [admin]"], ["a", "b", "a"]);
    check_allowed(&[fallback, &own, SERVICE], ["c", "b", "b"]);
    check_allowed(&[fallback, fallback], ["ab"; 3]);
    check_allowed(&[fallback, "action: Deny"], ["ba"; 3]);
    check_allowed(&[fallback, audited], ["a", "ab", "a"]);
    check_allowed(&["fallback: true, audit: true", audited], ["a", "b", "a"]);
}

#[test]
fn a_name_is_resolved_in_each_workload_or_reported() {
    let mut log = web_mesh();
    register(
        &mut log,
        "web-2",
        &[("http", 8081), ("admin", 9090), ("old", 8080)],
    );
    let warnings = |log: &TestLog| {
        let (mesh, key) = (
            log.state.mesh(),
            ObjectKey::new(AUTHZ, Name::new("default", "p")),
        );
        let found = controller_capabilities::warnings(mesh, &mesh.parsed(&key).unwrap());
        controller_capabilities::join_messages(&found)
    };
    let selecting = |port: &str| format!("{SELECTOR}, ports: [{port}]");
    for (spec, expected) in [
        (
            selecting("admin"),
            "such as default/web-1, have no port named",
        ),
        (selecting("80"), "use 8080"),
        ("ports: [none]".to_owned(), "none of its workloads has"),
        ("ports: [old]".to_owned(), "such as default/web-1"),
        ("ports: [admin]".to_owned(), ""),
        (selecting("http"), ""),
    ] {
        apply(&mut log, AUTHZ, "p", &spec);
        let text = warnings(&log);
        assert!(
            text.contains(expected) && text.is_empty() == expected.is_empty(),
            "{spec}: {text}"
        );
    }
    let closed = |log: &TestLog, name: &str| {
        let (mesh, name) = (log.state.mesh(), Name::new("default", name));
        [8080, 8081].map(|port| !allow_policies(mesh, &name, Some(port)).is_empty())
    };
    assert_eq!(closed(&log, "web-1"), [true, false]);
    assert_eq!(closed(&log, "web-2"), [false, true]);
    apply(
        &mut log,
        Kind::Workload,
        "web-1",
        "ports: [{name: http, port: 8081}]",
    );
    assert_eq!(closed(&log, "web-1"), [true, true]);

    apply(&mut log, AUTHZ, "p", &selecting("admin"));
    apply(&mut log, AUTHZ, "closed", "fallback: true");
    assert_eq!(warnings(&log), "");
}

#[test]
fn each_port_has_its_own_tokens_checks_and_limits() {
    let mut log = web_mesh();
    assert_eq!(apply_jwt(&mut log, "a", "ports: [http]", "a"), "");
    assert_eq!(apply_jwt(&mut log, "b", "ports: [9090]", "b"), "");
    let auth = "ports: [9090], backendRef: {name: auth, port: 80}";
    apply(&mut log, Kind::ExternalAuthPolicy, "p", auth);
    let limit = "ports: [8080], scope: Mesh, total: {requests: 1}";
    apply(&mut log, Kind::RateLimitPolicy, "p", limit);
    let mut bystander = instance("db", 1);
    bystander.labels.clear();
    bystander.ports[0].port = 5432;
    log.run(Command::Register(bystander)).into_result().unwrap();
    check(log.state.mesh(), "default", "a", &["a"]);
    let config = inbound(log.state.mesh(), "default");
    assert!(config.default_rules.is_empty() && config.default_auth_checks.is_empty());
    assert_eq!(
        [0, 1].map(|it: usize| config.ports[it].auth_checks.len()),
        [0, 1]
    );
    let limit = &config.rate_limits[0];
    assert!(limit.ports == [8080] && !limit.all_ports);
    assert_eq!(limit.replicas.unwrap().native, 1);
    let warning = apply_jwt(&mut log, "c", "ports: [8080]", "c");
    assert!(warning.contains("default/a displaces JWTPolicy default/c"));
}

#[test]
fn a_route_to_an_uncovered_port_is_reported_or_extends_the_policy() {
    let mut log = web_mesh();
    register(&mut log, "web-1", &[("http", 8080), ("next", 9090)]);
    let next = "selector: {app: web}, ports: [{port: 80, targetPort: 9090}]";
    apply(&mut log, Kind::Service, "next", next);
    let route = "parentRefs: [{kind: Service, name: web}], rules: [{backendRefs: [{name: next, port: 80}]}]";
    apply(&mut log, Kind::HttpRoute, "web", route);
    let count = |log: &TestLog| BypassFinder::new(log.state.mesh()).touching(|_| true).len();
    for (spec, bypasses) in [
        ("ports: [http]", 1),
        ("ports: [http, next]", 0),
        ("ports: [8080], routedBackends: Enforce", 0),
        ("ports: [http], routedBackends: Enforce", 1),
        ("ports: [http], action: RequireMTLS", 0),
        ("fallback: true", 0),
    ] {
        apply(&mut log, AUTHZ, "p", spec);
        assert_eq!(count(&log), bypasses, "{spec}");
    }
    apply(&mut log, AUTHZ, "own", "ports: [next], rules: [{}]");
    assert_eq!(count(&log), 1);
    log.delete(AUTHZ, "default", "own");
    apply_jwt(&mut log, "required", "ports: [http]", "a");
    for (target, bypasses) in [("ports: [next]", 0), ("ports: [next], optional: true", 1)] {
        apply_jwt(&mut log, "copy", target, "a");
        assert_eq!(count(&log), bypasses, "{target}");
    }
}

#[test]
fn a_handover_retains_a_policy_where_the_fallback_may_admit_more() {
    for (rules, expected) in [("[{}]", "default/own"), ("[]", "default/rest")] {
        let mut log = web_mesh();
        apply(&mut log, AUTHZ, "own", SERVICE);
        apply(
            &mut log,
            AUTHZ,
            "rest",
            &format!("fallback: true, rules: {rules}"),
        );
        let moved = "selector: {app: green}, ports: [{port: 80, targetPort: 8080}]";
        let change = puts(&manifest(Kind::Service, "web", moved));
        for mut handover in HandoverPlan::new(&log.state, change.clone()).handovers {
            handover.set_stage(Stage::Restricting);
            log.run(Command::UpdateHandover(handover));
        }
        log.run(change).into_result().unwrap();
        let workload = Name::new("default", "web-1");
        assert_eq!(
            allow_policies(log.state.mesh(), &workload, Some(8080)),
            [expected]
        );
    }
}

#[test]
fn required_mtls_equals_the_central_mode_and_beats_its_exceptions() {
    for scope in ["", ", ports: [9090]", ", ports: [8080]"] {
        let [central, mut owned] = ["Strict", "Permissive"].map(|mode| {
            let mut log = web_mesh();
            let spec =
                format!("mtls: {{overrides: [{{namespace: default, mode: {mode}{scope}}}]}}");
            apply(&mut log, Kind::MeshSettings, "default", &spec);
            log
        });
        apply(
            &mut owned,
            AUTHZ,
            "p",
            &format!("action: RequireMTLS{scope}"),
        );
        let config = |log: &TestLog| inbound(log.state.mesh(), "default");
        assert_eq!(config(&central), config(&owned), "{scope}");
        assert_eq!(
            owned
                .state
                .mesh()
                .mtls_policy(&Name::new("shop", "web-1"), Some(8080)),
            None
        );
    }
}

#[test]
fn an_optional_token_has_a_rule_for_each_source() {
    let mut log = web_mesh();
    let spec =
        format!("{SERVICE}, optional: true, tokenSources: [{{header: x-id}}, {{cookie: id}}]");
    apply_jwt(&mut log, "p", &spec, "a");
    let config = inbound(log.state.mesh(), "default");
    let conditions = |index: usize| config.ports[0].rules[index].conditions.clone().unwrap();
    assert_eq!(conditions(0).headers[0].name, "x-id");
    assert_eq!(conditions(1).missing_token.unwrap().cookie, "id");
}

#[test]
fn the_fields_are_validated() {
    let read = |kind: Kind, spec: &str| {
        controller_model::manifest::read([("test.yaml", manifest(kind, "p", spec).as_str())])
    };
    let expression = |rest: &str| format!("selector: {{matchExpressions: [{{key: a, {rest}}}]}}");
    for spec in [
        "ports: []",
        "ports: [0]",
        "ports: ['']",
        "ports: [a, a]",
        "ports: [80], targetRef: {name: web}",
        "selector: {}",
        "fallback: true, action: Deny, rules: [{}]",
        "fallback: true, targetRef: {name: web}",
        "action: RequireMTLS, audit: true",
        "action: RequireMTLS, rules: [{}]",
        "action: RequireMTLS, targetRef: {name: web}",
        expression("operator: In").as_str(),
        expression("operator: in, values: [b]").as_str(),
        expression("operator: Exists, values: [b]").as_str(),
    ] {
        assert!(!read(AUTHZ, spec).problems.is_empty(), "{spec}");
    }
}
