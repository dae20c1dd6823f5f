use super::*;

fn route(kind: &str, name: &str, rule: &str) -> String {
    object(
        kind,
        name,
        &format!(
            "parentRefs: [{}], rules: [{{{rule}}}]",
            reference("Server", "web")
        ),
    )
}

fn matching(name: &str, fields: &str) -> String {
    route("HTTPRoute", name, &format!("matches: [{{{fields}}}]"))
}

/// Translates a route that is open to anyone, and a newer one without authorizations.
fn beside(open: &str, closed: &str) -> Translated {
    run(&[
        server(""),
        matching("open, creationTimestamp: '2024-01-01T00:00:00Z'", open),
        matching("closed, creationTimestamp: '2025-01-01T00:00:00Z'", closed),
        policy("HTTPRoute", "open", &[]),
    ])
}

#[test]
fn unmatched_requests_are_denied_even_to_the_servers_clients() {
    run(&[
        server("accessPolicy: all-unauthenticated"),
        matching("api", "path: {value: /api/}"),
    ])
    .admits("{to: [{paths: [/api, /api/*]}]}")
    .differs("web", "403 instead of 404");
}

#[test]
fn most_specific_match_takes_the_request() {
    beside("", "path: {value: /a}").admits("{to: [{paths: [/*], notPaths: [/a, /a/*]}]}");
    beside("path: {value: /a}", "method: GET").admits("{to: [{paths: [/a, /a/*]}]}");
    beside("", "path: {type: Exact, value: /a}, method: PUT")
        .admits("{to: [{paths: [/*], notMethods: [PUT]}, {paths: [/*], notPaths: [/a]}]}");
    beside("", "headers: [{name: X-A, value: b}]")
        .admits("{to: [{paths: [/*], headers: [{name: x-a, notValues: [b]}]}]}");
    beside("", "").admits("{to: [{paths: [/*]}]}");
    let for_host = matching("closed", "").replace("rules:", "hostnames: [a.test], rules:");
    run(&[
        server(""),
        matching("open", "method: GET"),
        for_host,
        policy("HTTPRoute", "open", &[]),
    ])
    .admits("{to: [{paths: [/*], methods: [GET], notHosts: [a.test]}]}")
    .differs("closed", "another letter case");
}

#[test]
fn undetermined_precedence_needs_both_authorizations() {
    run(&[
        server(""),
        matching("a", ""),
        matching("b", ""),
        policy("HTTPRoute", "a", &[]),
        grant("HTTPRoute", "b", "b"),
    ])
    .admits("{from: [{identities: [@b]}], to: [{paths: [/*]}]}")
    .differs("a", "both");
    beside("method: GET", "headers: [{name: a, value: b}]").differs("open", "both");
}

#[test]
fn older_prefix_keeps_its_own_path_from_an_expression() {
    let expression = "path: {type: RegularExpression, value: '/a.*'}";
    beside("path: {value: /api}", expression).admits("{to: [{paths: [/api]}]}");
}

#[test]
fn inexpressible_match_admits_nothing_and_still_takes_its_requests() {
    let regex = |text: &str| format!("path: {{type: RegularExpression, value: '{text}'}}");
    for (fields, taken) in [
        (regex("/a/[0-9]+"), "/a/*"),
        (regex("/ab?"), "/a*"),
        ("path: {value: /a/*}".to_owned(), "/a/*"),
        (
            "path: {value: /a}, queryParams: [{name: a, value: b}]".to_owned(),
            "/a, /a/*",
        ),
        (
            "path: {value: /a}, headers: [{name: cookie, value: b}]".to_owned(),
            "/a, /a/*",
        ),
        (
            "path: {value: /a}, headers: [{name: a, value: '*'}]".to_owned(),
            "/a, /a/*",
        ),
    ] {
        beside("", &fields).admits(&format!("{{to: [{{paths: [/*], notPaths: [{taken}]}}]}}"));
        beside(&fields, "")
            .admits("")
            .refuses("open", "cannot match");
    }
    beside("", &regex("/a|/b")).admits("");
    beside(&regex(r"^/a\.b/.*$"), "path: {value: /a.b/c}").admits("{to: [{paths: [/a.b/*]}]}");
}

#[test]
fn filters_and_invalid_routes_deny() {
    let with = |text: String| {
        run(&[
            server("accessPolicy: all-unauthenticated"),
            matching("all", ""),
            text,
        ])
    };
    with(route(
        "HTTPRoute",
        "r",
        "matches: [{method: PUT}], filters: [{type: RequestRedirect}]",
    ))
    .admits("{to: [{paths: [/*], notMethods: [PUT]}]}")
    .refuses("r", "filters");
    for text in [
        matching("r", "paths: /a"),
        route("HTTPRoute", "r", "match: []"),
        matching("r", "").replace("parentRefs", "parentRef"),
        matching("r", "").replace("name: web", "name: web, port: 80"),
    ] {
        with(text).denies_port().refuses("r", "denied");
    }
}

#[test]
fn proxy_protocol_selects_the_kind_of_route() {
    let grpc = route("GRPCRoute", "g", "matches: [{method: {service: a.B}}]")
        + &policy("GRPCRoute", "g", &[]);
    let http = matching("h", "") + &policy("HTTPRoute", "h", &[]);
    let with = |protocol: &str, routes: &str| {
        run(&[
            server(&format!("proxyProtocol: {protocol}")),
            routes.to_owned(),
        ])
    };
    with("gRPC", &grpc).admits("{to: [{methods: [POST], paths: [/a.B/*]}]}");
    with("gRPC", &policy("Server", "web", &[])).admits("{to: [{methods: [POST]}]}");
    with("gRPC", &http).admits("").differs("h", "no effect");
    with("opaque", &http).admits("");
    with("HTTP/2", &grpc).admits("");
    with("HTTP/2", &(grpc + &http)).denies_port();
}

#[test]
fn probes_open_no_path() {
    let containers = "containers: [{name: a, ports: [{name: http, containerPort: 80}], \
        livenessProbe: {httpGet: {port: 80, path: '/live?full'}}}]";
    run(&[
        server(""),
        object("Pod", "p, labels: {app: web}", containers),
    ])
    .admits("")
    .differs("web", "probes work");
}

#[test]
fn name_breaks_a_tie_before_the_api_group() {
    let [a, b] = ["a", "b"].map(|it| {
        matching(
            &format!("{it}, creationTimestamp: '2024-01-01T00:00:00Z'"),
            "",
        )
    });
    let b = b.replace("policy.linkerd.io/v1beta3", "gateway.networking.k8s.io/v1");
    run(&[server(""), a, b, policy("HTTPRoute", "a", &[])]).admits("{to: [{paths: [/*]}]}");
}
