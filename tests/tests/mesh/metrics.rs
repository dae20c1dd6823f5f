//! `/metrics` says the same of traffic, under the same names, whatever kind of sidecar has counted it: what the application itself has seen.

use std::time::Duration;

use anyhow::ensure;
use maille_tests::mesh::{Mesh, ask, object, policy};
use maille_tests::sidecar::Kind;
use maille_tests::wait;
use serde_json::json;

for_each_kind!(what_was_counted_is_what_the_application_saw);

/// An Envoy adds its latencies up every five seconds.
const COUNTED: Duration = Duration::from_secs(15);

/// Requests to the caller's listener.
const ASKED: [&str; 7] = [
    "GET /",
    "GET /",
    "GET / x-reply-status=404",
    "GET / x-reply-status=500",
    "GET / x-reply-status=503 x-fail-first=1 x-key=again",
    "GET /secret",
    "GET /later",
];

/// The sum of all series of a family that have these labels.
fn sum(metrics: &str, family: &str, labels: &[&str]) -> u64 {
    let series = metrics.lines().filter_map(|line| {
        let (name, value) = line.rsplit_once(' ')?;
        let found = name.strip_prefix(family)?.strip_prefix('{')?;
        let fits = labels.iter().all(|label| found.contains(label));
        fits.then(|| value.parse::<u64>().ok())?
    });
    series.sum()
}

async fn what_was_counted_is_what_the_application_saw(kinds: [Kind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::of(kinds, "http", &["one"]).await?;
    let listen = mesh.service("web", "one").await?;
    let retries = json!({"attempts": 2, "on": ["gateway-error"], "backoff": {"base": "1ms"}});
    let refusal = json!({
        "selector": {"matchLabels": {"app": "one"}}, "action": "Deny",
        "rules": [{"to": [{"paths": ["/secret"]}]}],
    });
    let rehearsal = json!({
        "selector": {"matchLabels": {"app": "one"}}, "action": "Deny", "audit": true,
        "rules": [{"to": [{"paths": ["/later"]}]}],
    });
    let documents = [
        policy("web", &json!({"retries": retries})),
        object("AuthorizationPolicy", "secret", &refusal),
        object("AuthorizationPolicy", "later", &rehearsal),
    ];
    mesh.apply(&documents.join("\n---\n")).await?;
    let out = [r#"direction="outbound""#, r#"service="shop/web:80""#];
    let requests = |text: &str, [way, service]: [&str; 2], status: &str| {
        let status = format!("status=\"{status}");
        sum(text, "maille_requests_total", &[way, service, &status])
    };
    // What was asked before the caller's sidecar knew of the server has failed, too.
    let early = requests(&mesh.caller.metrics().await?, out, "5xx");
    for line in ASKED {
        ask(listen, line).await?;
    }
    let seen = mesh.application("one").requests();
    wait::until("all is counted", COUNTED, async || {
        let caller = mesh.caller.metrics().await?;
        let server = mesh.servers["one"].sidecar.metrics().await?;
        let into = [r#"direction="inbound""#, r#"service="shop/one:80""#];
        let took = |text: &str, labels: [&str; 2]| {
            sum(text, "maille_request_duration_seconds_count", &labels)
        };
        let judged = |decision: &str| {
            let labels = [&format!("decision=\"{decision}\""), r#"port="80""#];
            sum(&server, "maille_authorizations_total", &labels)
        };
        let retried = |outcome: &str| {
            let labels = [&format!("outcome=\"{outcome}\""), out[1]];
            sum(&caller, "maille_retries_total", &labels)
        };
        let handshakes = |text: &str, role: &str| {
            let role = format!("role=\"{role}\"");
            sum(text, "maille_tls_handshakes_total", &[&role])
        };
        let table = [
            ("requests let in", judged("allow"), seen),
            ("requests refused", judged("deny"), 1),
            ("requests that a rehearsal would refuse", judged("audit"), 1),
            ("requests that came", requests(&server, into, ""), seen + 1),
            ("the time they took", took(&server, into), seen + 1),
            (
                "failures that a retry hid",
                requests(&server, into, "5xx"),
                2,
            ),
            ("failures", requests(&caller, out, "5xx"), early + 1),
            ("refused or not found", requests(&caller, out, "4xx"), 2),
            (
                "the time that requests took",
                took(&caller, out),
                requests(&caller, out, ""),
            ),
            ("retries", retried("sent"), 1),
            ("retries that helped", retried("succeeded"), 1),
            (
                "handshakes",
                handshakes(&caller, "client"),
                handshakes(&server, "server"),
            ),
        ];
        for (what, counted, expected) in table {
            ensure!(
                counted == expected,
                "{what}: {counted}, not {expected}\n{caller}\n{server}"
            );
        }
        Ok::<_, anyhow::Error>(())
    })
    .await
}
