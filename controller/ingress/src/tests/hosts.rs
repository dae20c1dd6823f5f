//! Annotations that affect the other Ingresses of a host or of a Service.

use super::*;

const CLIENT_CA: (&str, &str) = ("auth-tls-secret", "ca");
const ALLOW_LIST: (&str, &str) = ("whitelist-source-range", "192.0.2.0/24");

#[test]
fn only_the_listener_that_validates_clients_reaches_the_backends_of_its_host() {
    let results = run(&[
        with_tls(ingress("a", &[], &["Prefix /a web"])),
        ingress("b", &[CLIENT_CA], &["Prefix /b web"]),
        ingress("team/c", &[], &["Prefix /c web"]),
    ]);
    let options = &of_kind(&results[0], "ListenerSet")[0]["listeners"][0]["tls"]["options"];
    assert_eq!(*options, json!({"maille.dev/client-ca-secret": "ca"}));
    for result in &results {
        let routes = of_kind(result, "HTTPRoute");
        let mut routes = routes.iter();
        let route = routes.find(|it| it["rules"][0]["backendRefs"].is_array());
        let parents = route.unwrap()["parentRefs"].as_array().unwrap();
        assert!(parents.iter().all(|it| it["kind"] == "ListenerSet"));
        let policies = of_kind(result, "HTTPPolicy");
        assert_eq!(
            policies.last().unwrap()["clientCertificateHeaders"],
            "Names"
        );
    }
}

#[test]
fn client_validation_that_cannot_apply_reaches_no_backend() {
    let site = |name, annotations: &[_]| with_tls(ingress(name, annotations, &["Prefix /a web"]));
    let other = |annotations: &[_]| ingress("b", annotations, &["Prefix /b web"]);
    let check = |ingresses: [Value; 2], expected: [bool; 2]| {
        let results = run(&ingresses);
        let is_served = |it: &Translation| table(it).iter().any(|row| row.ends_with("web"));
        assert_eq!([0, 1].map(|it| is_served(&results[it])), expected);
        let is_accepted = [0, 1].map(|it| results[it].severity() != Severity::Refusal);
        assert_eq!(is_accepted, expected);
    };
    let without_tls = ingress("a", &[], &["Prefix /a web"]);
    check([without_tls, other(&[CLIENT_CA])], [false, false]);
    check([site("bank/a", &[]), other(&[CLIENT_CA])], [true, false]);
    let foreign = ("auth-tls-secret", "bank/ca");
    check([site("a", &[]), other(&[foreign])], [false, false]);
    let name = ("auth-tls-match-cn", "CN=till");
    check([site("a", &[]), other(&[CLIENT_CA, name])], [false, false]);
    let second = ("auth-tls-secret", "second");
    check([site("a", &[CLIENT_CA]), other(&[second])], [true, false]);
    let off = ("auth-tls-verify-client", "off");
    check([site("a", &[]), other(&[foreign, off])], [true, true]);
}

#[test]
fn an_alias_does_not_publish_the_paths_of_another_namespace() {
    let results = run(&[
        ingress("bank/a", &[], &["Prefix /ledger ledger"]),
        ingress("b", &[("server-alias", "alias.test")], &["Prefix / web"]),
    ]);
    assert_eq!(table(&results[0]), ["/ledger ledger"]);
    assert_eq!(table(&results[1]), ["/ledger -", "/ web", "/ web"]);
}

#[test]
fn every_path_is_an_expression_on_a_host_with_expressions() {
    let results = run(&[
        ingress("a", &[("use-regex", "true")], &["Prefix /api web"]),
        ingress("b", &[ALLOW_LIST], &["Exact /metrics web"]),
        ingress("c", &[], &["Exact /open web"]),
    ]);
    assert_eq!(table(&results[1]), ["(?i)/metrics.* web"]);
    assert_eq!(table(&results[2]), ["(?i)/open.* web"]);
}

#[test]
fn an_allow_list_replaces_that_of_the_class_in_either_spelling() {
    let class = json!({"nginx.ingress.kubernetes.io/allowlist-source-range": "10.0.0.0/8"});
    let results = run_in_class(class, &[ingress("a", &[ALLOW_LIST], &["Prefix / web"])]);
    let sources = &of_kind(&results[0], "AuthorizationPolicy")[0]["rules"][0]["from"];
    assert_eq!(sources[0]["networks"], json!([ALLOW_LIST.1]));
}

#[test]
fn ewma_selects_the_peak_ewma_balancer() {
    let results = run(&[ingress(
        "a",
        &[("load-balance", "ewma")],
        &["Prefix /a web"],
    )]);
    let balancer = &of_kind(&results[0], "TrafficPolicy")[0]["balancer"];
    assert_eq!(balancer["type"], "peakEwma");
}

#[test]
fn settings_of_a_service_port_are_shared_and_reported() {
    let annotations = [
        ("backend-protocol", "HTTPS"),
        ("load-balance", "round_robin"),
    ];
    let results = run(&[
        ingress("a", &annotations, &["Prefix /a web"]),
        ingress("b", &[], &["Prefix /b web"]),
    ]);
    let balancer = &of_kind(&results[0], "TrafficPolicy")[0]["balancer"];
    assert_eq!(balancer["type"], "roundRobin");
    let finding = results[1].findings[0].to_string();
    assert!(
        finding.contains("TLS, which Ingress shop/a sets"),
        "{finding}"
    );
}
