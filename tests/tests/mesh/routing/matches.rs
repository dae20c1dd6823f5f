//! `HTTPRoute` matching and precedence, as observed at the applications.

use anyhow::ensure;
use maille_tests::mesh::{Mesh, await_ok, route, send_line};
use maille_tests::sidecar::SidecarKind;
use serde_json::{Value, json};

for_each_kind!(
    a_rule_applies_to_the_requests_that_match,
    the_most_specific_match_takes_precedence,
);

/// A rule's matches, with requests that match and requests that fall through to the next rule.
struct Case {
    name: &'static str,
    matches: Value,
    matching: &'static [&'static str],
    unmatched: &'static [&'static str],
}

fn cases() -> Vec<Case> {
    let path = |kind: &str, value: &str| json!([{"path": {"type": kind, "value": value}}]);
    vec![
        Case {
            name: "path-exact",
            matches: path("Exact", "/a"),
            matching: &["GET /a", "POST /a?x=1"],
            unmatched: &["GET /a/", "GET /a/b", "GET /A", "GET /ab", "GET /"],
        },
        Case {
            name: "path-prefix",
            matches: path("PathPrefix", "/a"),
            matching: &["GET /a", "GET /a/", "GET /a/b?x=1", "GET /a?x"],
            unmatched: &["GET /ab", "GET /b/a", "GET /A", "GET /"],
        },
        Case {
            name: "path-prefix-slash",
            matches: path("PathPrefix", "/a/"),
            matching: &["GET /a", "GET /a/", "GET /a/b"],
            unmatched: &["GET /ab"],
        },
        Case {
            name: "path-prefix-default",
            matches: json!([{"path": {"value": "/a"}}]),
            matching: &["GET /a/b"],
            unmatched: &["GET /ab"],
        },
        Case {
            name: "path-regex",
            matches: path("RegularExpression", "/[0-9]+/x"),
            matching: &["GET /12/x", "GET /1/x?y=z"],
            unmatched: &["GET /12/xy", "GET /z/12/x", "GET //x"],
        },
        Case {
            name: "path-re2",
            matches: path("RegularExpression", r"/{id}/[\w-.]+/\w+/\d{16}\b\Q+\E"),
            matching: &["GET /{id}/a-b.c/d_1/0123456789012345+"],
            unmatched: &["GET /{id}/a/d-1/0123456789012345+", "GET /{id}/a/d/012+"],
        },
        Case {
            name: "path-asterisk",
            matches: path("PathPrefix", "/a/*"),
            matching: &["GET /a/*", "GET /a/*/b"],
            unmatched: &["GET /a/b"],
        },
        Case {
            name: "method",
            matches: json!([{"method": "PUT"}]),
            matching: &["PUT /", "PUT /any/where"],
            unmatched: &["GET /", "POST /"],
        },
        Case {
            name: "header-exact",
            matches: json!([{"headers": [{"name": "X-Color", "value": "Red"}]}]),
            matching: &["GET / x-color=Red", "GET / X-COLOR=Red"],
            unmatched: &[
                "GET / x-color=red",
                "GET / x-color=Redder",
                "GET /",
                "GET / x-colour=Red",
            ],
        },
        Case {
            name: "header-regex",
            matches: json!([{"headers": [{"type": "RegularExpression", "name": "x-color", "value": "r.d"}]}]),
            matching: &["GET / x-color=red", "GET / x-color=rod"],
            unmatched: &["GET / x-color=redder", "GET / x-color=bred", "GET /"],
        },
        Case {
            name: "query-exact",
            matches: json!([{"queryParams": [{"name": "q", "value": "1"}]}]),
            matching: &["GET /?q=1", "GET /path?a=b&q=1", "GET /?q=1&q=2"],
            unmatched: &["GET /?Q=1", "GET /?q=11", "GET /?aq=1", "GET /", "GET /q=1"],
        },
        Case {
            name: "query-regex",
            matches: json!([{"queryParams": [{"type": "RegularExpression", "name": "q", "value": "[0-9]+"}]}]),
            matching: &["GET /?q=17"],
            unmatched: &["GET /?q=17a", "GET /?q=", "GET /?q"],
        },
        Case {
            name: "all-of-one",
            matches: json!([{
                "path": {"value": "/a"}, "method": "GET",
                "headers": [{"name": "x-one", "value": "1"}, {"name": "x-two", "value": "2"}],
                "queryParams": [{"name": "q", "value": "1"}],
            }]),
            matching: &["GET /a?q=1 x-one=1 x-two=2"],
            unmatched: &[
                "GET /b?q=1 x-one=1 x-two=2",
                "PUT /a?q=1 x-one=1 x-two=2",
                "GET /a?q=1 x-one=1",
                "GET /a?q=1 x-one=1 x-two=1",
                "GET /a x-one=1 x-two=2",
            ],
        },
        Case {
            name: "any-of-several",
            matches: json!([{"path": {"value": "/a"}}, {"method": "PUT"}, {"headers": [{"name": "x-one", "value": "1"}]}]),
            matching: &["GET /a", "PUT /b", "GET /b x-one=1"],
            unmatched: &["GET /b", "GET /b x-one=2"],
        },
        Case {
            name: "everything",
            matches: json!([]),
            matching: &["GET /", "DELETE /x?y"],
            unmatched: &[],
        },
    ]
}

async fn a_rule_applies_to_the_requests_that_match(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["yes", "no"]).await?;
    let cases = cases();
    let services: Vec<(&str, &str)> = cases
        .iter()
        .map(|case| (case.name, "no"))
        .chain([("yes", "yes"), ("no", "no")])
        .collect();
    let listeners = mesh.add_services("http", &services).await?;
    for listen in &listeners {
        await_ok(*listen).await?;
    }
    let routes: Vec<String> = cases
        .iter()
        .map(|case| {
            let matching = json!({"matches": case.matches, "backendRefs": [{"name": "yes", "port": 80}]});
            route(case.name, &json!([matching, {"matches": [{"path": {"value": "/"}}], "backendRefs": [{"name": "no", "port": 80}]}]))
        })
        .collect();
    mesh.apply(&routes.join("\n---\n")).await?;
    let mut failures = Vec::new();
    for (case, listen) in cases.iter().zip(&listeners) {
        let expected = case
            .matching
            .iter()
            .map(|line| (line, "yes"))
            .chain(case.unmatched.iter().map(|line| (line, "no")));
        for (line, server) in expected {
            let actual = send_line(*listen, line).await?.echoed()?.field("server");
            if actual != server {
                failures.push(format!("{}: `{line}` went to `{actual}`", case.name));
            }
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Rules follow Gateway API precedence regardless of their order. Each sets a header with its name.
async fn the_most_specific_match_takes_precedence(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    let listen = mesh.add_service("precedence", "one").await?;
    let only = mesh.add_service("only", "one").await?;
    let rule = |name: &str, matches: Value| {
        let set = json!([{"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [{"name": "x-rule", "value": name}]}}]);
        json!({"matches": [matches], "filters": set, "backendRefs": [{"name": "precedence", "port": 80}]})
    };
    let rules = json!([
        rule(
            "query",
            json!({"path": {"value": "/a"}, "queryParams": [{"name": "q", "value": "1"}]})
        ),
        rule("prefix", json!({"path": {"value": "/a"}})),
        rule(
            "two-headers",
            json!({"path": {"value": "/a"}, "headers": [{"name": "x-one", "value": "1"}, {"name": "x-two", "value": "2"}]})
        ),
        rule(
            "header",
            json!({"path": {"value": "/a"}, "headers": [{"name": "x-one", "value": "1"}]})
        ),
        rule("method", json!({"path": {"value": "/a"}, "method": "PUT"})),
        rule("long-prefix", json!({"path": {"value": "/a/b"}})),
        rule("exact", json!({"path": {"type": "Exact", "value": "/a/b"}})),
        rule("first-of-equals", json!({"path": {"value": "/z"}})),
        rule("second-of-equals", json!({"path": {"value": "/z"}})),
    ]);
    mesh.apply(&route("precedence", &rules)).await?;
    mesh.apply(&route(
        "only",
        &json!([rule("a", json!({"path": {"value": "/a"}}))]),
    ))
    .await?;
    for (line, expected) in [
        ("PUT /a/b x-one=1", "exact"),
        ("PUT /a/b/c x-one=1", "long-prefix"),
        ("PUT /a/c x-one=1 x-two=2", "method"),
        ("GET /a/c?q=1 x-one=1 x-two=2", "two-headers"),
        ("GET /a/c?q=1 x-one=1", "header"),
        ("GET /a/c?q=1", "query"),
        ("GET /a", "prefix"),
        ("GET /z", "first-of-equals"),
    ] {
        let actual = send_line(listen, line).await?.echoed()?.header("x-rule");
        ensure!(
            actual == expected,
            "`{line}` matched `{actual}`, expected `{expected}`"
        );
    }
    // A request that matches no rule gets 404 and reaches no application.
    let before = mesh.application("one").requests();
    for (listen, line) in [(listen, "GET /nowhere"), (only, "GET /b")] {
        let response = send_line(listen, line).await?;
        ensure!(
            response.status == 404,
            "`{line}` got {} {}",
            response.status,
            response.body
        );
    }
    ensure!(mesh.application("one").requests() == before);
    Ok(())
}
