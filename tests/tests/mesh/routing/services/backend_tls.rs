//! A sidecar applies a Service's `BackendTLSPolicy` to its requests for unmeshed endpoints.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::application::Application;
use maille_tests::gateway::unmeshed_service;
use maille_tests::mesh::{Mesh, await_ok, object, send_line};
use maille_tests::sidecar::SidecarKind;
use maille_tests::{ports, tls, wait};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(20);

for_each_kind!(only_unmeshed_endpoints_get_the_tls_of_the_policy);

/// Builds a policy for all three Services.
fn policy(hostname: &str, options: &Value) -> String {
    let target = |name| json!({"group": "", "kind": "Service", "name": name});
    let spec = json!({
        "targetRefs": (["secure", "plain", "meshed"].map(target)),
        "validation": {"hostname": hostname, "wellKnownCACertificates": "System"},
        "options": options,
    });
    object("BackendTLSPolicy", "backends", &spec)
}

async fn await_status(listen: SocketAddr, expected: u16) -> anyhow::Result<()> {
    wait::until(&format!("status {expected}"), TIMEOUT, async || {
        let response = send_line(listen, "GET /").await?;
        ensure!(response.status == expected, "{response:?}");
        anyhow::Ok(())
    })
    .await
}

async fn only_unmeshed_endpoints_get_the_tls_of_the_policy(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    let application = Application::start("legacy").await?;
    let address = ports::free();
    let root = tls::terminate([address, application.address()], "DNS:legacy.test", None).await?;
    let services = [("secure", "secure"), ("plain", "plain"), ("meshed", "one")];
    let listeners = mesh.add_services("http", &services).await?;
    let [secure, plain, meshed] = listeners[..] else {
        unreachable!("there is one listener for each Service");
    };
    let objects = [
        unmeshed_service("secure", "https", address),
        unmeshed_service("plain", "http", application.address()),
    ];
    mesh.apply(&objects.join("\n---\n")).await?;
    await_ok(plain).await?;

    let pinned = json!({"maille.dev/ca-certificates": root});
    mesh.apply(&policy("legacy.test", &pinned)).await?;
    await_ok(secure).await?;
    await_ok(meshed).await?;
    await_status(plain, 503).await?;
    send_line(plain, "GET / x-key=secret").await?;
    ensure!(
        application.attempts("secret") == 0,
        "it was sent in plaintext"
    );

    mesh.apply(&policy("other.test", &pinned)).await?;
    await_status(secure, 503).await?;
    let unverified = json!({"maille.dev/insecure-skip-verify": "true"});
    mesh.apply(&policy("other.test", &unverified)).await?;
    await_ok(secure).await
}
