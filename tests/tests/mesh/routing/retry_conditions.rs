//! Retry conditions other than HTTP/1 statuses: gRPC statuses, refused streams and connect
//! failures.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::client::{self, HttpResponse};
use maille_tests::mesh::{Mesh, await_ok, object, policy, send_line};
use maille_tests::sidecar::SidecarKind;
use maille_tests::{ports, wait};
use serde_json::{Value, json};

for_each_kind!(
    a_grpc_status_is_retried_if_the_policy_lists_it,
    refused_and_reset_streams_are_distinguished,
    an_unsent_request_fails_over_under_any_policy,
);

/// Returns a policy with one retry on the condition `on`.
fn retries(on: &str) -> Value {
    json!({"retries": {"attempts": 1, "on": [on], "backoff": {"base": "1ms"}, "budget": {"percent": 100, "minConcurrency": 10}}})
}

/// Makes a gRPC call whose first attempt fails as the header `fault` specifies.
async fn call(listen: SocketAddr, key: &str, fault: (&str, u32)) -> anyhow::Result<HttpResponse> {
    let (header, value) = fault;
    let line = format!("/test.Echo/Call x-key={key} x-fail-first=1 {header}={value}");
    client::call_grpc(listen, &line).await
}

/// Waits until calls to a listener succeed.
async fn wait_until_reachable(listen: SocketAddr) -> anyhow::Result<()> {
    wait::until(
        "the service responds",
        Duration::from_secs(20),
        async || {
            let response = call(listen, "warm", ("x-reply-grpc-status", 0)).await?;
            ensure!(response.grpc_status() == "0", "{response:?}");
            Ok::<_, anyhow::Error>(())
        },
    )
    .await
}

async fn a_grpc_status_is_retried_if_the_policy_lists_it(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "grpc", &["one"]).await?;
    // Each status by its name in the policy and its code.
    let cases = [
        ("cancelled", 1),
        ("deadline-exceeded", 4),
        ("resource-exhausted", 8),
        ("internal", 13),
        ("unavailable", 14),
    ];
    let services: Vec<(&str, &str)> = cases.iter().map(|case| (case.0, "one")).collect();
    let listeners = mesh.add_services("grpc", &services).await?;
    let policies: Vec<String> = cases
        .iter()
        .map(|(name, _)| policy(name, &retries(name)))
        .collect();
    mesh.apply(&policies.join("\n---\n")).await?;
    for ((name, number), listen) in cases.iter().zip(&listeners) {
        wait_until_reachable(*listen).await?;
        let response = call(*listen, name, ("x-reply-grpc-status", *number)).await?;
        let attempts = mesh.application("one").attempts(name);
        ensure!(
            attempts == 2 && response.grpc_status() == "0",
            "{name}: {attempts} attempts, {response:?}"
        );
        let other = format!("{name}-other");
        call(*listen, &other, ("x-reply-grpc-status", 5)).await?;
        ensure!(
            mesh.application("one").attempts(&other) == 1,
            "{name}: NOT_FOUND was retried"
        );
    }
    Ok(())
}

async fn refused_and_reset_streams_are_distinguished(
    [client_kind, _]: [SidecarKind; 2],
) -> anyhow::Result<()> {
    // A server-side Envoy would hide the difference with a response of its own.
    let mut mesh =
        Mesh::start_with_kinds([client_kind, SidecarKind::Native], "grpc", &["one"]).await?;
    // The retry condition, the application's fault, and the expected attempts.
    let cases = [
        ("refused-stream", "x-reply-refuse", 2),
        ("refused-stream", "x-reply-close", 1),
        ("reset", "x-reply-close", 2),
        // Envoy treats a refused stream as a reset too.
        (
            "reset",
            "x-reply-refuse",
            if client_kind == SidecarKind::Envoy {
                2
            } else {
                1
            },
        ),
    ];
    let listeners = mesh
        .add_services("grpc", &[("refused-stream", "one"), ("reset", "one")])
        .await?;
    for listen in &listeners {
        wait_until_reachable(*listen).await?;
    }
    // A call is a POST, which a reset repeats only on request.
    let mut reset: Value = serde_json::from_str(&policy("reset", &retries("reset")))?;
    reset["metadata"]["labels"] = json!({"maille.dev/retry-methods": "all"});
    let refused = policy("refused-stream", &retries("refused-stream"));
    mesh.apply(&format!("{refused}\n---\n{reset}")).await?;
    for (condition, fault, expected) in cases {
        let listen = listeners[usize::from(condition == "reset")];
        let key = format!("{condition}-{fault}");
        let response = call(listen, &key, (fault, 1)).await?;
        let attempts = mesh.application("one").attempts(&key);
        let expected_status = if expected == 2 { "0" } else { "14" };
        ensure!(
            attempts == expected && response.grpc_status() == expected_status,
            "{key}: {attempts} attempts, {response:?}"
        );
    }
    Ok(())
}

async fn an_unsent_request_fails_over_under_any_policy(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    // A second endpoint with no listener.
    let dead = ports::free();
    let workload = object(
        "Workload",
        "nobody",
        &json!({"addresses": [dead.ip()], "ports": [{"name": "main", "port": dead.port()}]}),
    );
    let mut workload: Value = serde_json::from_str(&workload)?;
    workload["metadata"]["labels"] = json!({"app": "one"});
    let names = ["connect-failure", "reset", "none", "only-nobody"];
    let services = names.map(|name| (name, "one"));
    let listeners = mesh.add_services("http", &services).await?;
    for listen in &listeners {
        await_ok(*listen).await?;
    }
    let service_and_policy = |name: &str, app: &str, retries: Value| {
        let port = json!({"name": "main", "port": 80, "targetPort": "main", "appProtocol": "http"});
        let service = json!({"selector": {"app": app}, "ports": [port]});
        let policy = policy(
            name,
            &json!({"retries": retries["retries"], "balancer": {"type": "roundRobin"}, "ejection": {"consecutiveErrors": 0}}),
        );
        [object("Service", name, &service), policy].join("\n---\n")
    };
    workload["metadata"]["labels"]["alone"] = json!("yes");
    let documents = [
        workload.to_string(),
        service_and_policy(names[0], "one", retries("connect-failure")),
        service_and_policy(names[1], "one", retries("reset")),
        service_and_policy(names[2], "one", json!({"retries": {"attempts": 0}})),
    ];
    mesh.apply(&documents.join("\n---\n")).await?;
    for (name, listen) in names.iter().zip(&listeners).take(3) {
        for number in 0..20 {
            let response = send_line(*listen, ["GET /", "POST /"][number / 10]).await?;
            ensure!(
                response.status == 200,
                "{name}, request {number}: {} {}",
                response.status,
                response.body
            );
        }
    }
    // A Service with only the dead endpoint shows that the proxy does use it.
    let port = json!({"name": "main", "port": 80, "targetPort": "main", "appProtocol": "http"});
    let alone = json!({"selector": {"alone": "yes"}, "ports": [port]});
    mesh.apply(&object("Service", names[3], &alone)).await?;
    let response = send_line(listeners[3], "GET /").await?;
    let has_reason = match kinds[0] {
        SidecarKind::Native | SidecarKind::Grpc => response.header("maille-error") == "connect",
        SidecarKind::Envoy => response.body.contains("connection failure"),
    };
    ensure!(response.status == 503 && has_reason, "{response:?}");
    Ok(())
}
