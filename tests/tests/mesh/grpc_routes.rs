//! `GRPCRoute`: which calls a rule takes, by which precedence, and how a call ends that none takes. Real gRPC programs are in `grpc/calls`.

use std::net::SocketAddr;

use anyhow::ensure;
use maille_tests::client::call;
use maille_tests::mesh::{Mesh, object};
use maille_tests::sidecar::Kind;
use maille_tests::wait;
use serde_json::{Value, json};
use std::time::Duration;

for_each_kind!(
    a_rule_takes_the_calls_that_its_matches_say,
    precedence_is_by_service_then_method_then_headers,
    mirrors_get_copies_of_calls,
);

/// Registration, a health check and two pushes.
const REACHABLE_LIMIT: Duration = Duration::from_secs(20);

async fn answers(listen: SocketAddr) -> anyhow::Result<()> {
    wait::until(&format!("{listen} answers"), REACHABLE_LIMIT, async || {
        let answer = call(listen, "/any.Service/Method").await?;
        ensure!(answer.grpc_status() == "0", "{answer:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}

fn rule(mark: &str, matches: &Value) -> Value {
    let set = json!([{"name": "x-rule", "value": mark}]);
    let filters =
        json!([{"type": "ResponseHeaderModifier", "responseHeaderModifier": {"set": set}}]);
    json!({"matches": matches, "filters": filters, "backendRefs": [{"name": "backend", "port": 80}]})
}

fn grpc_route(service: &str, rules: &Value) -> String {
    let spec = json!({"parentRefs": [{"kind": "Service", "name": service}], "rules": rules});
    object("GRPCRoute", service, &spec)
}

/// What the rule says, the calls that it takes, and those that nothing takes.
struct Case {
    name: &'static str,
    matches: Value,
    taken: &'static [&'static str],
    left: &'static [&'static str],
}

fn cases() -> Vec<Case> {
    let method = |method: Value| json!([{"method": method}]);
    vec![
        Case {
            name: "both",
            matches: method(json!({"service": "shop.Cart", "method": "Add"})),
            taken: &["/shop.Cart/Add"],
            left: &[
                "/shop.Cart/AddAll",
                "/shop.Cart/add",
                "/shop.Carts/Add",
                "/Cart/Add",
            ],
        },
        Case {
            name: "service",
            matches: method(json!({"service": "shop.Cart"})),
            taken: &["/shop.Cart/Add", "/shop.Cart/Remove"],
            left: &["/shop.Carts/Add", "/shop/Cart"],
        },
        Case {
            name: "method",
            matches: method(json!({"method": "Add"})),
            taken: &["/shop.Cart/Add", "/x/Add"],
            left: &["/shop.Cart/AddAll", "/shop.Cart/xAdd", "/Add/x"],
        },
        Case {
            name: "expression",
            matches: method(
                json!({"type": "RegularExpression", "service": "shop[.].*|desk", "method": "Add|Remove"}),
            ),
            taken: &["/shop.Cart/Add", "/desk/Remove", "/shop.X/Add"],
            left: &["/shop.Cart/AddAll", "/desks/Add", "/x.shop.Cart/Add"],
        },
        Case {
            name: "service-expression",
            matches: method(json!({"type": "RegularExpression", "service": "shop[.].+"})),
            taken: &["/shop.Cart/Any"],
            left: &["/shop/Any", "/a.shop.Cart/Any"],
        },
        Case {
            name: "headers",
            matches: json!([{
                "method": {"service": "shop.Cart"},
                "headers": [{"name": "x-one", "value": "1"}, {"name": "x-two", "type": "RegularExpression", "value": "2+"}],
            }]),
            taken: &["/shop.Cart/Add x-one=1 x-two=22"],
            left: &[
                "/shop.Cart/Add x-one=1",
                "/shop.Cart/Add x-one=1 x-two=23",
                "/x/Add x-one=1 x-two=2",
            ],
        },
        Case {
            name: "any-of-several",
            matches: json!([{"method": {"method": "Add"}}, {"headers": [{"name": "x-one", "value": "1"}]}]),
            taken: &["/a/Add", "/a/Remove x-one=1"],
            left: &["/a/Remove"],
        },
        Case {
            name: "everything",
            matches: json!([]),
            taken: &["/a/B"],
            left: &[],
        },
    ]
}

async fn a_rule_takes_the_calls_that_its_matches_say(kinds: [Kind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::of(kinds, "grpc", &["one"]).await?;
    let cases = cases();
    let named = cases.iter().map(|case| (case.name, "one"));
    let services: Vec<(&str, &str)> = named.chain([("backend", "one")]).collect();
    let listeners = mesh.services("grpc", &services).await?;
    for listen in &listeners {
        answers(*listen).await?;
    }
    let routes = cases
        .iter()
        .map(|case| grpc_route(case.name, &json!([rule("taken", &case.matches)])));
    mesh.apply(&routes.collect::<Vec<_>>().join("\n---\n"))
        .await?;
    let mut wrong = Vec::new();
    for (case, listen) in cases.iter().zip(&listeners) {
        let taken = case.taken.iter().map(|line| (line, "0", "taken"));
        // UNIMPLEMENTED, and no server has seen it.
        let left = case.left.iter().map(|line| (line, "12", ""));
        for (line, code, mark) in taken.chain(left) {
            let answer = call(*listen, line).await?;
            let seen = (answer.grpc_status(), answer.header("x-rule"));
            if seen != (code.to_owned(), mark.to_owned()) {
                wrong.push(format!("{}: `{line}` ended with {seen:?}", case.name));
            }
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    Ok(())
}

async fn precedence_is_by_service_then_method_then_headers(kinds: [Kind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::of(kinds, "grpc", &["one"]).await?;
    let listeners = mesh
        .services(
            "grpc",
            &[("ordered", "one"), ("empty", "one"), ("backend", "one")],
        )
        .await?;
    answers(listeners[0]).await?;
    let one = json!({"name": "x-one", "value": "1"});
    let two = json!({"name": "x-two", "value": "2"});
    let rules = json!([
        rule("all", &json!([])),
        rule("header", &json!([{"headers": [one]}])),
        rule("method", &json!([{"method": {"method": "Add"}}])),
        rule(
            "expression",
            &json!([{"method": {"type": "RegularExpression", "service": "shop[.]C.*|a.very.long.one"}}])
        ),
        rule("service", &json!([{"method": {"service": "shop.Cart"}}])),
        rule(
            "service-headers",
            &json!([{"method": {"service": "shop.Cart"}, "headers": [one, two]}])
        ),
        rule(
            "service-header",
            &json!([{"method": {"service": "shop.Cart"}, "headers": [one]}])
        ),
        rule(
            "both",
            &json!([{"method": {"service": "shop.Cart", "method": "Add"}}])
        ),
    ]);
    mesh.apply(&grpc_route("ordered", &rules)).await?;
    mesh.apply(&grpc_route("empty", &json!([{}]))).await?;
    for (line, expected) in [
        ("/shop.Cart/Add x-one=1 x-two=2", "both"),
        ("/shop.Cart/Get x-one=1 x-two=2", "service-headers"),
        ("/shop.Cart/Get x-one=1", "service-header"),
        ("/shop.Cart/Get", "service"),
        ("/shop.Cart2/Add x-one=1", "expression"),
        ("/desk/Add x-one=1", "method"),
        ("/desk/Get x-one=1", "header"),
        ("/desk/Get", "all"),
    ] {
        let seen = call(listeners[0], line).await?.header("x-rule");
        ensure!(seen == expected, "`{line}` met `{seen}`, not `{expected}`");
    }
    // UNAVAILABLE by 503, as gRPC reads it where no status of its own is said.
    let nowhere = call(listeners[1], "/a/B").await?;
    let unavailable = nowhere.status == 503 || nowhere.grpc_status() == "14";
    ensure!(unavailable, "{nowhere:?}");
    Ok(())
}

async fn mirrors_get_copies_of_calls(kinds: [Kind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::of(kinds, "grpc", &["one", "copy"]).await?;
    let services = [("one", "one"), ("copy", "copy")];
    let listeners = mesh.services("grpc", &services).await?;
    for listen in &listeners {
        answers(*listen).await?;
    }
    let to = |name: &str| json!({"name": name, "port": 80});
    let mirror = json!({"type": "RequestMirror", "requestMirror": {"backendRef": to("copy")}});
    let rules = json!([{"filters": [mirror], "backendRefs": [to("one")]}]);
    mesh.apply(&grpc_route("one", &rules)).await?;
    let answer = call(listeners[0], "/shop.Cart/Add x-key=copied").await?;
    ensure!(answer.grpc_status() == "0", "{answer:?}");
    wait::until("the copy", REACHABLE_LIMIT, async || {
        let copies = mesh.application("copy").attempts("copied");
        ensure!(copies == 1, "{copies} copies");
        Ok::<_, anyhow::Error>(())
    })
    .await
}
