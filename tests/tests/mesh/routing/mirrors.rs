//! Request mirroring of `HTTPRoute`: which backends get copies, and that no request waits for one.

use std::time::Duration;

use anyhow::ensure;
use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use maille_tests::client;
use maille_tests::mesh::{Mesh, await_ok, route, send_line};
use maille_tests::sidecar::SidecarKind;
use maille_tests::wait;
use serde_json::{Value, json};

for_each_kind!(a_mirror_gets_copies_without_delaying_the_request);

const TIMEOUT: Duration = Duration::from_secs(10);

async fn a_mirror_gets_copies_without_delaying_the_request(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one", "copy", "other"]).await?;
    let services = [
        ("all", "one"),
        ("slow", "one"),
        ("none", "one"),
        ("lost", "one"),
        ("one", "one"),
        ("copy", "copy"),
        ("other", "other"),
    ];
    let listeners = mesh.add_services("http", &services).await?;
    for listen in &listeners {
        await_ok(*listen).await?;
    }
    mesh.add_services("http", &[("empty", "nobody")]).await?;
    let mirror = |backend: &str, percent: u32| json!({"type": "RequestMirror", "requestMirror": {"backendRef": {"name": backend, "port": 80}, "percent": percent}});
    let route_with = |name: &str, filters: Value| {
        let backends = json!([{"name": "one", "port": 80}]);
        route(
            name,
            &json!([{"filters": filters, "backendRefs": backends}]),
        )
    };
    let routes = [
        route_with("all", json!([mirror("copy", 100), mirror("other", 100)])),
        route_with("slow", json!([mirror("copy", 100)])),
        route_with("none", json!([mirror("copy", 0)])),
        route_with("lost", json!([mirror("empty", 100)])),
    ];
    mesh.apply(&routes.join("\n---\n")).await?;

    let response = send_line(listeners[0], "GET /a x-key=all").await?;
    ensure!(
        response.echoed()?.field("server") == "one",
        "{}",
        response.body
    );
    for name in ["copy", "other"] {
        wait_for_copy(&mesh, name, "all").await?;
    }
    // Prime the key at the primary backend, so that only the copy is delayed.
    let response = send_line(listeners[2], "GET / x-key=known").await?;
    ensure!(response.status == 200, "{}", response.status);
    // A request that waited for its copy would time out.
    for listen in [listeners[1], listeners[3]] {
        let response = send_line(
            listen,
            "GET / x-key=known x-fail-first=1 x-reply-delay=600000",
        )
        .await?;
        ensure!(response.status == 200, "{}", response.status);
    }
    wait_for_copy(&mesh, "copy", "known").await?;
    // The application counts only requests that arrive complete.
    let request = Request::post("/")
        .header("host", "service.test")
        .header("x-key", "body")
        .body(Full::new(Bytes::from(vec![b'x'; 60_000])))?;
    let response = client::send(listeners[0], request).await?;
    ensure!(response.status == 200, "{}", response.status);
    wait_for_copy(&mesh, "copy", "body").await
}

/// Waits until an application has received exactly one copy of the request with `key`.
async fn wait_for_copy(mesh: &Mesh, name: &str, key: &str) -> anyhow::Result<()> {
    wait::until(&format!("a copy at {name}"), TIMEOUT, async || {
        let copies = mesh.application(name).attempts(key);
        ensure!(copies == 1, "{copies} copies of {key}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}
