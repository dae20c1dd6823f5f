use super::*;
use crate::output::object_name;

const SHOP_DENIES: &str = "egress: {mode: Allow, overrides: [{namespace: shop, mode: Deny}]}";
const GLOBAL: &str = "all, namespace: linkerd-egress";

fn network(name: &str, policy: &str) -> String {
    object("EgressNetwork", name, &format!("trafficPolicy: {policy}"))
}

fn route(kind: &str, name: &str, fields: &str) -> String {
    object(
        kind,
        name,
        &format!(
            "parentRefs: [{}], {fields}",
            reference("EgressNetwork", "all, port: 80")
        ),
    )
}

#[test]
fn own_networks_replace_the_global_ones() {
    run(&[network(GLOBAL, "Allow")]).has_objects(0);
    run(&[network(GLOBAL, "Allow"), network("all", "Deny")]).has("default", SHOP_DENIES);
    run(&[network(GLOBAL, "Deny"), network("all", "Allow")]).has(
        "default",
        "egress: {mode: Deny, overrides: [{namespace: shop, mode: Allow}]}",
    );
    run_in_mode(&[network(GLOBAL, "Deny")], true)
        .has("default", "egress: {mode: Audit, overrides: []}");
    let shared = route("TLSRoute", GLOBAL, "hostnames: [a.test], rules: [{}]");
    let result = run(&[
        network(GLOBAL, "Deny"),
        shared,
        network("all", "Deny"),
        object("Namespace", "bank", ""),
    ]);
    let namespaces = Vec::from_iter(result.0.objects.keys().map(|it| it.0.as_str()));
    assert_eq!(namespaces, ["", "bank", "linkerd-egress"]);
}

#[test]
fn inexpressible_networks_deny_all_egress() {
    for policy in [
        "Deny, networks: [{cidr: 192.0.2.0/24}]",
        "Allow, extra: 1",
        "allow",
    ] {
        run(&[network("all", policy)])
            .has("default", SHOP_DENIES)
            .refuses("all", "denied");
    }
    let diverted = route(
        "HTTPRoute",
        "r",
        "rules: [{backendRefs: [{name: filter, port: 80}]}]",
    );
    run(&[network("all", "Allow"), diverted])
        .has("default", SHOP_DENIES)
        .refuses("r", "backends");
}

#[test]
fn routes_allow_only_their_hosts_and_requests() {
    let matches = "matches: [{path: {value: /a}}]";
    let http = route(
        "HTTPRoute",
        "r",
        &format!("hostnames: [a.test], rules: [{{{matches}}}]"),
    );
    let with = |other: String| run(&[network("all", "Deny"), http.clone(), other]);
    let name = object_name("linkerd-a.test-80");
    let target = format!("[{{group: maille.dev, kind: ExternalService, name: {name}, port: 80}}]");
    with(String::new())
        .has(
            &name,
            "hosts: [a.test], ports: [{port: 80, appProtocol: http}]",
        )
        .has(
            "linkerd-r-",
            &format!("parentRefs: {target}, rules: [{{{matches}, backendRefs: {target}}}]"),
        );
    with(route("HTTPRoute", "any", ""))
        .has_objects(3)
        .refuses("any", "add `hostnames`");
    with(route("TCPRoute", "tcp", "rules: [{}]"))
        .has_objects(3)
        .differs("tcp", "precedence");
    with(network("bad", "Deny, networks: [{cidr: 192.0.2.0/24}]"))
        .has_objects(1)
        .refuses("r", "another network");
    let diverted = "hostnames: [a.test], rules: [{matches: [{path: {value: /a/b}}], \
        backendRefs: [{name: filter}]}]";
    with(route("HTTPRoute", "b", diverted))
        .has_objects(1)
        .refuses("r", "precedence");
}

#[test]
fn tcp_route_allows_the_addresses_that_its_network_wins() {
    run(&[
        network(
            "all",
            "Deny, networks: [{cidr: 192.0.2.0/24, except: [192.0.2.0/26]}]",
        ),
        network("narrow", "Deny, networks: [{cidr: 192.0.2.192/26}]"),
        network("rest", "Deny"),
        route("TCPRoute", "r", "rules: [{}]"),
    ])
    .has(
        "linkerd-all-80",
        "networks: [192.0.2.64/26, 192.0.2.128/26], ports: [{port: 80, appProtocol: tcp}]",
    );
}

#[test]
fn route_kinds_conflict_across_namespaces() {
    let with_port = |port: u16| {
        let spec = |port| {
            let parent = reference("EgressNetwork", &format!("{GLOBAL}, port: {port}"));
            format!("parentRefs: [{parent}], rules: [{{}}]")
        };
        let tls = format!("{}, hostnames: [a.test]", spec(port));
        run(&[
            network(GLOBAL, "Deny, networks: [{cidr: 0.0.0.0/0}]"),
            object("TCPRoute", "r", &spec(443)),
            object("TLSRoute", "s, namespace: bank", &tls),
        ])
    };
    with_port(443).has_objects(2).differs("r", "precedence");
    with_port(8443).has_objects(3);
}

#[test]
fn backend_needs_the_group_of_linkerd() {
    let with = |backend: &str| {
        let fields = format!("hostnames: [a.test], rules: [{{backendRefs: [{backend}]}}]");
        run(&[network("all", "Deny"), route("TLSRoute", "r", &fields)])
    };
    with(&reference("EgressNetwork", "all")).has_objects(2);
    with("{kind: EgressNetwork, name: all}")
        .has_objects(1)
        .refuses("r", "give its backend");
}

#[test]
fn route_that_linkerd_rejected_allows_nothing() {
    let with = |controller: &str, parent: &str, accepted: &str| {
        let status = format!(
            "status: {{parents: [{{controllerName: {controller}/policy-controller, \
             parentRef: {}, conditions: [{{type: Accepted, status: '{accepted}'}}]}}]}}\n",
            reference("EgressNetwork", parent)
        );
        let tls = route("TLSRoute", "r", "hostnames: [a.test], rules: [{}]");
        run(&[network("all", "Deny"), tls + &status])
    };
    with("linkerd.io", "all, port: 80", "False")
        .has_objects(1)
        .differs("r", "Accepted");
    with("linkerd.io", "all, port: 80", "True").has_objects(2);
    with("linkerd.io", "all, port: 81", "False").has_objects(2);
    with("linkerd.io", "other", "False").has_objects(2);
    with("other.test", "all", "False").has_objects(2);
}

#[test]
fn tcp_and_tls_routes_need_exactly_one_rule() {
    for (kind, fields) in [
        ("TCPRoute", "rules: []"),
        ("TCPRoute", "rules: [{}, {}]"),
        ("TLSRoute", "hostnames: [a.test], rules: [{}, {}]"),
    ] {
        run(&[network("all", "Deny"), route(kind, "r", fields)])
            .has_objects(1)
            .differs("r", "exactly one rule");
    }
}
