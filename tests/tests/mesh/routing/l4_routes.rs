//! `TCPRoute` and `TLSRoute`: which connections they match, and that open connections survive a
//! change.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use maille_tests::mesh::{Mesh, NAMESPACE, await_ok, object, object_in, request, send_line};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::tls::{client_hello, exchange};
use maille_tests::{ports, tls, wait};
use serde_json::{Value, json};
use tokio::net::TcpStream;

for_each_kind!(
    a_route_change_keeps_open_connections,
    a_consumer_tcp_route_applies_only_to_its_namespace,
    tls_is_routed_by_sni,
);

/// A health check and two pushes lie between registration and the first connection.
const REACHABLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a `TCPRoute` that sends all connections for `db:80` to one Service.
fn tcp_route_to(namespace: &str, backend: &str) -> String {
    let parent = json!({"kind": "Service", "name": "db", "namespace": NAMESPACE, "port": 80});
    let backend = json!({"name": backend, "namespace": NAMESPACE, "port": 80});
    let spec = json!({"parentRefs": [parent], "rules": [{"backendRefs": [backend]}]});
    object_in(namespace, "TCPRoute", "db", &spec)
}

/// Returns the name of the server that a new connection reaches.
async fn responding_server(listen: SocketAddr) -> anyhow::Result<String> {
    Ok(send_line(listen, "GET /").await?.echoed()?.field("server"))
}

async fn expect(listen: SocketAddr, expected: &str) -> anyhow::Result<()> {
    for _ in 0..10 {
        let actual = responding_server(listen).await?;
        ensure!(actual == expected, "reached {actual}, expected {expected}");
    }
    Ok(())
}

/// Opens a persistent connection, which the sidecars treat as opaque.
async fn open(listen: SocketAddr) -> anyhow::Result<SendRequest<Full<Bytes>>> {
    let (sender, connection) = handshake(TokioIo::new(TcpStream::connect(listen).await?)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

/// Returns the name of the server at the other end of `connection`.
async fn server_behind(connection: &mut SendRequest<Full<Bytes>>) -> anyhow::Result<String> {
    connection.ready().await?;
    let response = connection.send_request(request("GET /")?).await?;
    let echo: Value = serde_json::from_slice(&response.into_body().collect().await?.to_bytes())?;
    Ok(echo["server"].as_str().unwrap_or_default().to_owned())
}

/// Returns Envoy's count of replaced listeners. A replacement closes the listener's connections.
async fn listener_modifications(sidecar: &Sidecar) -> anyhow::Result<String> {
    if sidecar.plan.kind != SidecarKind::Envoy {
        return Ok(String::new());
    }
    let stats = sidecar.stats().await?;
    let mut lines = stats.lines();
    let line = lines.find(|line| line.starts_with("listener_manager.listener_modified"));
    Ok(line.unwrap_or_default().to_owned())
}

async fn a_route_change_keeps_open_connections(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "tcp", &["one", "two"]).await?;
    let services = [("db", "one"), ("one", "one"), ("two", "two")];
    let listeners = mesh.add_services("tcp", &services).await?;
    for listen in &listeners {
        await_ok(*listen).await?;
    }
    let listen = listeners[0];
    mesh.apply(&tcp_route_to(NAMESPACE, "one")).await?;
    expect(listen, "one").await?;
    let mut connection = open(listen).await?;
    ensure!(server_behind(&mut connection).await? == "one");
    let before = listener_modifications(&mesh.caller).await?;
    mesh.apply(&tcp_route_to(NAMESPACE, "two")).await?;
    expect(listen, "two").await?;
    ensure!(server_behind(&mut connection).await? == "one");
    let after = listener_modifications(&mesh.caller).await?;
    ensure!(before == after, "{before}, then {after}");
    // Without the route, connections go to the parent Service again.
    mesh.delete("TCPRoute", "db").await?;
    expect(listen, "one").await
}

async fn a_consumer_tcp_route_applies_only_to_its_namespace(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "detect", &["one", "two"]).await?;
    let listeners = mesh
        .add_services("tcp", &[("two", "two"), ("db", "one")])
        .await?;
    // With no declared protocol, a `TCPRoute` applies to all connections.
    let undeclared = json!({"selector": {"app": "one"}, "ports": [{"port": 80}]});
    mesh.apply(&object("Service", "db", &undeclared)).await?;
    let (shop, desk) = (listeners[1], ports::free());
    let plan = SidecarSpec::client("desk", "desk").with_kind(kinds[0]);
    let client = Sidecar::start(&mesh.cluster, plan).await?;
    let db = json!({"name": "db", "namespace": NAMESPACE, "port": 80});
    let spec = json!({"serviceAccount": "desk", "upstreams": [{"listen": desk, "service": db}]});
    let apply_and_wait = async |text: &str| -> anyhow::Result<()> {
        let index = mesh.cluster.apply(text).await?;
        client.wait_for_ack(&mesh.cluster, index).await?;
        mesh.await_acked(index).await
    };
    apply_and_wait(&object_in("desk", "Workload", "desk", &spec)).await?;
    for listen in [listeners[0], shop, desk] {
        await_ok(listen).await?;
    }
    apply_and_wait(&tcp_route_to("desk", "two")).await?;
    expect(desk, "two").await?;
    expect(shop, "one").await?;
    // The producer route is not merged with the consumer route.
    apply_and_wait(&tcp_route_to(NAMESPACE, "db")).await?;
    expect(desk, "two").await?;
    expect(shop, "one").await
}

async fn tls_is_routed_by_sni(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "tls", &[]).await?;
    let mut servers = Vec::new();
    for name in ["one", "two"] {
        let plan = SidecarSpec::server(NAMESPACE, name, "tls", tls::server(name).await?);
        servers.push(Sidecar::start(&mesh.cluster, plan.with_kind(kinds[1])).await?);
    }
    let services = [("db", "one"), ("one", "one"), ("two", "two")];
    let listeners = mesh.add_services("tls", &services).await?;
    for (listen, (_, server)) in listeners.iter().zip(services) {
        wait::until(server, REACHABLE_TIMEOUT, async || {
            let actual = exchange(*listen, &client_hello("any.test")?).await?;
            ensure!(actual == server, "`{actual}`");
            Ok::<_, anyhow::Error>(())
        })
        .await?;
    }
    let route = |name: &str, hostnames: Value, backend: &str| {
        let parent = json!({"kind": "Service", "name": "db"});
        let rules = json!([{"backendRefs": [{"name": backend, "port": 80}]}]);
        let spec = json!({"parentRefs": [parent], "hostnames": hostnames, "rules": rules});
        object("TLSRoute", name, &spec)
    };
    let routes = [
        route("all", json!(["*.test"]), "two"),
        route("some", json!(["a.test", "*.b.test"]), "one"),
    ];
    mesh.apply(&routes.join("\n---\n")).await?;
    for (name, expected) in [
        ("a.test", "one"),
        ("A.test", "one"),
        ("c.test", "two"),
        ("x.a.test", "two"),
        ("x.y.b.test", "one"),
        ("b.test", "two"),
        ("a.example", ""),
        ("192.0.2.1", ""),
    ] {
        let actual = exchange(listeners[0], &client_hello(name)?).await?;
        ensure!(
            actual == expected,
            "{name}: reached `{actual}`, expected `{expected}`"
        );
    }
    let actual = exchange(listeners[0], b"GET / HTTP/1.1\r\n\r\n").await?;
    ensure!(actual.is_empty(), "`{actual}`");
    Ok(())
}
