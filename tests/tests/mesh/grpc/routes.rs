//! Routes and policies in proxyless gRPC apps: one case for each row of the table in
//! `docs/reference/client-support.md`.

use std::time::Duration;

use maille_tests::binaries::GrpcLibrary;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{NAMESPACE, policy, route};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use serde_json::{Value, json};

use maille_tests::grpc_apps::{self, GrpcCall, GrpcServer, Tally, call_until, target};

super::for_each_library!(routes_and_policies_take_effect);

/// Five standard deviations: at a share of 10%, that of 2,000 samples is 0.7 percentage points.
const TOLERANCE: f64 = 0.034;

/// A Service with its route rules or policy, the call's arguments, and a check of the result.
struct Case {
    name: &'static str,
    rules: Option<Value>,
    policy: Option<Value>,
    call: &'static str,
    check: fn(&Tally) -> bool,
}

fn route_case(
    name: &'static str,
    rules: Value,
    call: &'static str,
    check: fn(&Tally) -> bool,
) -> Case {
    Case {
        name,
        rules: Some(rules),
        policy: None,
        call,
        check,
    }
}

fn policy_case(
    name: &'static str,
    policy: Value,
    call: &'static str,
    check: fn(&Tally) -> bool,
) -> Case {
    Case {
        name,
        rules: None,
        policy: Some(policy),
        call,
        check,
    }
}

fn backend_refs(name: &str) -> Value {
    json!([{"name": name, "port": 80}])
}

/// Returns rules that send matching calls to `two` and all others to `one`.
fn matching(condition: &Value) -> Value {
    json!([
        {"matches": [condition], "backendRefs": backend_refs("two")},
        {"backendRefs": backend_refs("one")},
    ])
}

fn only_two(counts: &Tally) -> bool {
    counts.failed == 0 && counts.ok > 0 && counts.share("two") == 1.0
}

fn only_one(counts: &Tally) -> bool {
    counts.failed == 0 && counts.ok > 0 && counts.share("one") == 1.0
}

fn routes() -> Vec<Case> {
    let weighted = json!([{"backendRefs": [
        {"name": "one", "port": 80, "weight": 90},
        {"name": "two", "port": 80, "weight": 10},
    ]}]);
    let method = json!({"path": {"type": "Exact", "value": "/demo.Greeter/Other"}});
    let prefix = json!({"path": {"type": "PathPrefix", "value": "/demo.Greeter"}});
    let regex = json!({"path": {"type": "RegularExpression", "value": "/demo[.]Greeter/O.*"}});
    let header = json!({"headers": [{"name": "x-who", "value": "me"}]});
    let redirect = json!([{"filters": [{"type": "RequestRedirect", "requestRedirect": {"statusCode": 302, "hostname": "elsewhere"}}]}]);
    let limited = json!([{"backendRefs": backend_refs("one"), "timeouts": {"request": "300ms"}}]);
    vec![
        route_case(
            "weights",
            weighted,
            "--count 2000 --connections 4",
            |counts| counts.failed == 0 && (counts.share("two") - 0.1).abs() <= TOLERANCE,
        ),
        route_case(
            "exact",
            matching(&method),
            "--method /demo.Greeter/Other",
            only_two,
        ),
        route_case("exact-not", matching(&method), "", only_one),
        route_case("prefix", matching(&prefix), "", only_two),
        route_case(
            "prefix-not",
            matching(&prefix),
            "--method /demo.Greeters/Hello",
            only_one,
        ),
        route_case(
            "regular",
            matching(&regex),
            "--method /demo.Greeter/Other",
            only_two,
        ),
        route_case("header", matching(&header), "--header x-who:me", only_two),
        route_case(
            "header-not",
            matching(&header),
            "--header x-who:you",
            only_one,
        ),
        route_case("method", matching(&json!({"method": "GET"})), "", only_one),
        route_case("post", matching(&json!({"method": "POST"})), "", only_two),
        route_case("redirect", redirect, "", |counts| {
            counts.failed_with("UNAVAILABLE")
        }),
        route_case("timeout", limited, "--header x-delay:5000", |counts| {
            counts.failed_with("DEADLINE_EXCEEDED")
                && counts.first_error_after() < Some(Duration::from_millis(3000))
        }),
    ]
}

fn policies() -> Vec<Case> {
    let retries =
        |on: &str| json!({"retries": {"attempts": 2, "on": [on], "backoff": {"base": "1ms"}}});
    let ejecting = json!({
        "balancer": {"type": "roundRobin"},
        "ejection": {"consecutiveErrors": 3, "interval": "200ms", "baseTime": "60s"},
    });
    vec![
        policy_case(
            "retried",
            retries("unavailable"),
            "--header x-code:UNAVAILABLE --header x-fail-first:2",
            |counts| counts.ok == 1,
        ),
        policy_case(
            "retried-too-often",
            retries("unavailable"),
            "--header x-code:UNAVAILABLE",
            |counts| counts.failed_with("attempt 3"),
        ),
        policy_case(
            "not-retried",
            retries("internal"),
            "--header x-code:UNAVAILABLE",
            |counts| counts.failed_with("attempt 1"),
        ),
        policy_case(
            "policy-timeout",
            json!({"timeout": "300ms"}),
            "--header x-delay:5000",
            |counts| counts.failed_with("DEADLINE_EXCEEDED"),
        ),
        policy_case(
            "bounded",
            json!({"limits": {"maxRequests": 2}}),
            "--count 40 --connections 8 --header x-delay:100",
            |counts| counts.ok > 0 && counts.failed > 0 && counts.refused == 0,
        ),
        // Without ejection, a third of the calls would fail.
        policy_case(
            "ejecting",
            ejecting,
            "--count 400 --header x-delay:5 --header x-code:UNAVAILABLE --header x-fail-at:one",
            |counts| (1..80).contains(&counts.failed),
        ),
        policy_case(
            "never-ejecting",
            json!({"ejection": {"consecutiveErrors": 0}}),
            "--count 90 --header x-code:UNAVAILABLE --header x-fail-at:one",
            |counts| counts.failed >= 25,
        ),
    ]
}

async fn routes_and_policies_take_effect(library: GrpcLibrary) -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let plan = SidecarSpec::client(NAMESPACE, "caller").with_kind(SidecarKind::Grpc);
    let client = Sidecar::start(&cluster, plan).await?;
    let mut servers = Vec::new();
    // Use sidecars: an xDS server of grpcio 1.85.1 aborts if a call fails before it has sent
    // anything.
    for name in ["one", "two", "three"] {
        let plan = grpc_apps::plan(name, SidecarKind::Native).label("app", "pool");
        servers.push(GrpcServer::start(&cluster, plan.label("own", name), library).await?);
    }
    let cases: Vec<Case> = routes().into_iter().chain(policies()).collect();
    let mut documents: Vec<String> = ["one", "two"]
        .map(|name| grpc_apps::service(name, ("own", name)))
        .into();
    for case in &cases {
        documents.push(grpc_apps::service(case.name, ("app", "pool")));
        documents.extend(case.rules.as_ref().map(|rules| route(case.name, rules)));
        documents.extend(case.policy.as_ref().map(|spec| policy(case.name, spec)));
    }
    cluster.apply(&documents.join("\n---\n")).await?;
    for case in &cases {
        let call = GrpcCall::xds(library, &client, &target(case.name)).with_args(case.call);
        call_until(&call, "is as it is written", case.check).await?;
    }
    Ok(())
}
