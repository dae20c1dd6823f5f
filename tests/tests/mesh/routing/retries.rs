//! Retries of `TrafficPolicy` and `HTTPRoute`: conditions, attempts, retry budget and backoff.
//! Attempts are counted at the application.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use maille_tests::mesh::{Mesh, await_ok, policy, route, send_line};
use maille_tests::sidecar::SidecarKind;
use serde_json::{Value, json};

for_each_kind!(
    a_failure_is_retried_if_the_policy_lists_it,
    a_budget_bounds_retries_under_total_failure,
    retries_follow_the_backoff,
);

/// A retry policy, the fault of the first attempts, and the expected attempts and final status.
struct Case {
    name: &'static str,
    retries: Value,
    fault: &'static str,
    attempts: u64,
    status: u16,
}

fn cases() -> Vec<Case> {
    let on = |on: Value| json!({"attempts": 2, "on": on, "backoff": {"base": "1ms"}, "budget": {"percent": 100, "minConcurrency": 10}});
    let case = |name, retries, fault, attempts, status| Case {
        name,
        retries,
        fault,
        attempts,
        status,
    };
    vec![
        case(
            "five-xx",
            on(json!(["5xx"])),
            "x-reply-status=500 x-fail-first=1",
            2,
            200,
        ),
        case(
            "five-xx-twice",
            on(json!(["5xx"])),
            "x-reply-status=500 x-fail-first=2",
            3,
            200,
        ),
        case(
            "five-xx-too-often",
            on(json!(["5xx"])),
            "x-reply-status=500 x-fail-first=3",
            3,
            500,
        ),
        case(
            "five-xx-not-4xx",
            on(json!(["5xx"])),
            "x-reply-status=429 x-fail-first=1",
            1,
            429,
        ),
        case(
            "gateway-error",
            on(json!(["gateway-error"])),
            "x-reply-status=503 x-fail-first=1",
            2,
            200,
        ),
        case(
            "gateway-error-not-500",
            on(json!(["gateway-error"])),
            "x-reply-status=500 x-fail-first=1",
            1,
            500,
        ),
        case(
            "reset",
            on(json!(["reset"])),
            "x-reply-close=1 x-fail-first=1",
            2,
            200,
        ),
        case(
            "reset-too-often",
            on(json!(["reset"])),
            "x-reply-close=1",
            3,
            503,
        ),
        case(
            "reset-not-503",
            on(json!(["reset"])),
            "x-reply-status=503 x-fail-first=1",
            1,
            503,
        ),
        case(
            "gateway-error-of-a-reset",
            on(json!(["gateway-error"])),
            "x-reply-close=1 x-fail-first=1",
            2,
            200,
        ),
        case(
            "reset-not-retried",
            json!({"attempts": 0}),
            "x-reply-close=1 x-fail-first=1",
            1,
            503,
        ),
        case(
            "status",
            on(json!([429])),
            "x-reply-status=429 x-fail-first=1",
            2,
            200,
        ),
        case(
            "status-not-others",
            on(json!([429])),
            "x-reply-status=503 x-fail-first=1",
            1,
            503,
        ),
        case(
            "default-503",
            json!({"attempts": 2, "backoff": {"base": "1ms"}}),
            "x-reply-status=503 x-fail-first=1",
            2,
            200,
        ),
        case(
            "default-not-500",
            json!({"attempts": 2, "backoff": {"base": "1ms"}}),
            "x-reply-status=500 x-fail-first=1",
            1,
            500,
        ),
        case(
            "no-attempts",
            json!({"attempts": 0, "on": ["5xx"]}),
            "x-reply-status=500 x-fail-first=1",
            1,
            500,
        ),
        case(
            "per-try-timeout",
            json!({"attempts": 1, "on": ["reset", "gateway-error"], "perTryTimeout": "300ms", "backoff": {"base": "1ms"}}),
            "x-reply-delay=5000 x-fail-first=1",
            2,
            200,
        ),
    ]
}

async fn a_failure_is_retried_if_the_policy_lists_it(
    [client_kind, _]: [SidecarKind; 2],
) -> anyhow::Result<()> {
    // A server-side Envoy would turn a reset into a 503, which hides the difference.
    let mut mesh =
        Mesh::start_with_kinds([client_kind, SidecarKind::Native], "http", &["one"]).await?;
    let cases = cases();
    let services: Vec<(&str, &str)> = cases.iter().map(|case| (case.name, "one")).collect();
    let listeners = mesh.add_services("http", &services).await?;
    for listen in &listeners {
        await_ok(*listen).await?;
    }
    let policies: Vec<String> = cases
        .iter()
        .map(|case| policy(case.name, &json!({"retries": case.retries})))
        .collect();
    mesh.apply(&policies.join("\n---\n")).await?;
    let mut failures = Vec::new();
    for (case, listen) in cases.iter().zip(&listeners) {
        let response = send_line(
            *listen,
            &format!("GET / x-key={} {}", case.name, case.fault),
        )
        .await?;
        let attempts = mesh.application("one").attempts(case.name);
        if (attempts, response.status) != (case.attempts, case.status) {
            failures.push(format!(
                "{}: {attempts} attempts, status {}; expected {} and {}",
                case.name, response.status, case.attempts, case.status
            ));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    check_methods(&mesh, cases[0].name, listeners[0]).await?;
    check_route_retry(&mesh, cases[0].name, listeners[0], client_kind).await
}

/// Checks which methods are repeated after a response and after a reset.
async fn check_methods(mesh: &Mesh, service: &str, listen: SocketAddr) -> anyhow::Result<()> {
    let check = async |step: &str, expected: [u64; 3]| {
        for (method, expected) in ["PUT", "POST", "PATCH"].into_iter().zip(expected) {
            for fault in ["x-reply-status=504", "x-reply-close=1"] {
                let key = format!("{step}-{method}-{}", fault.replace('=', "-"));
                let line = format!("{method} / x-key={key} x-fail-first=1 {fault}");
                send_line(listen, &line).await?;
                let attempts = mesh.application("one").attempts(&key);
                ensure!(attempts == expected, "{key}: {attempts} attempts");
            }
        }
        Ok(())
    };
    check("default", [2, 1, 1]).await?;

    let retries = json!({"retries": {"attempts": 2, "on": ["5xx"], "backoff": {"base": "1ms"}}});
    let mut labelled: Value = serde_json::from_str(&policy(service, &retries))?;
    labelled["metadata"]["labels"] = json!({"maille.dev/retry-methods": "all"});
    mesh.apply(&labelled.to_string()).await?;
    check("label", [2, 2, 2]).await?;

    let rules = json!([{
        "matches": [{}, {"method": "POST"}],
        "retry": {"codes": [504]},
        "backendRefs": [{"name": service, "port": 80}],
    }]);
    mesh.apply(&route(service, &rules)).await?;
    check("rule", [2, 2, 1]).await
}

/// Checks that a rule's `retry` replaces the policy of `service`, which retries every 5xx twice.
async fn check_route_retry(
    mesh: &Mesh,
    service: &str,
    listen: SocketAddr,
    client_kind: SidecarKind,
) -> anyhow::Result<()> {
    let rules = json!([{
        "retry": {"codes": [500], "attempts": 3, "backoff": "30ms"},
        "timeouts": {"backendRequest": "500ms"},
        "backendRefs": [{"name": service, "port": 80}],
    }]);
    mesh.apply(&route(service, &rules)).await?;
    let cases: [(&str, &str, u64, u16); 5] = [
        ("rule-listed", "x-reply-status=500 x-fail-first=3", 4, 200),
        ("rule-too-often", "x-reply-status=500", 4, 500),
        ("rule-unlisted", "x-reply-status=503", 1, 503),
        ("rule-reset", "x-reply-close=1 x-fail-first=1", 2, 200),
        ("rule-timeout", "x-reply-delay=5000 x-fail-first=1", 2, 200),
    ];
    for (key, fault, attempts, status) in cases {
        let start = Instant::now();
        let response = send_line(listen, &format!("GET / x-key={key} {fault}")).await?;
        let (elapsed, counted) = (start.elapsed(), mesh.application("one").attempts(key));
        ensure!(
            counted == attempts && response.status == status,
            "{key}: {counted} attempts, status {}",
            response.status
        );
        // Envoy's backoff has no minimum.
        let minimum = Duration::from_millis(30 * (attempts - 1));
        ensure!(
            client_kind == SidecarKind::Envoy || elapsed >= minimum,
            "{key}: {attempts} attempts took only {elapsed:?}"
        );
    }
    Ok(())
}

async fn a_budget_bounds_retries_under_total_failure(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    let listen = mesh.add_service("budget", "one").await?;
    let retries = json!({"attempts": 5, "on": ["5xx"], "backoff": {"base": "1ms"}, "budget": {"percent": 20, "minConcurrency": 1}});
    mesh.apply(&policy("budget", &json!({"retries": retries})))
        .await?;
    let requests = 400u64;
    let mut workers = tokio::task::JoinSet::new();
    // The workers end together. One that is left alone would get every retry, by `minConcurrency`.
    let started = Arc::new(AtomicU64::new(0));
    for _ in 0..20 {
        let started = Arc::clone(&started);
        workers.spawn(async move {
            while started.fetch_add(1, Ordering::Relaxed) < requests {
                let response = send_line(
                    listen,
                    "GET / x-key=budget x-reply-status=500 x-reply-delay=20",
                )
                .await?;
                ensure!(
                    response.status == 500,
                    "{} {}",
                    response.status,
                    response.body
                );
            }
            Ok(())
        });
    }
    while let Some(worker) = workers.join_next().await {
        worker??;
    }
    let attempts = mesh.application("one").attempts("budget");
    // Without a budget there would be six attempts for each request. The budget is a share of the
    // requests in flight, and retries take as long as first attempts.
    let bound = requests + requests * 30 / 100;
    ensure!(
        attempts <= bound,
        "{attempts} attempts for {requests} requests, at most {bound} expected"
    );
    ensure!(attempts > requests, "no request was retried");
    Ok(())
}

async fn retries_follow_the_backoff(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    let listeners = mesh
        .add_services("http", &[("short", "one"), ("long", "one")])
        .await?;
    for listen in &listeners {
        await_ok(*listen).await?;
    }
    let retries = |base: &str| json!({"retries": {"attempts": 3, "on": ["5xx"], "backoff": {"base": base, "max": base}, "budget": {"percent": 100, "minConcurrency": 10}}});
    mesh.apply(
        &[
            policy("short", &retries("1ms")),
            policy("long", &retries("400ms")),
        ]
        .join("\n---\n"),
    )
    .await?;
    let mut elapsed = [Duration::ZERO; 2];
    // With full jitter a single backoff may be short, but the mean of 12 is not.
    for round in 0..4 {
        for (index, listen) in listeners.iter().enumerate() {
            let start = Instant::now();
            let response = send_line(
                *listen,
                &format!("GET / x-key={index}-{round} x-reply-status=500 x-fail-first=3"),
            )
            .await?;
            elapsed[index] += start.elapsed();
            ensure!(
                response.status == 200,
                "{} {}",
                response.status,
                response.body
            );
        }
    }
    // 12 backoffs with a mean of 200 ms. The standard deviation of their sum is 0.4 s.
    ensure!(
        elapsed[1] > Duration::from_millis(800) && elapsed[1] < Duration::from_secs(6),
        "12 backoffs took {elapsed:?}"
    );
    ensure!(elapsed[0] * 2 < elapsed[1], "{elapsed:?}");
    Ok(())
}
