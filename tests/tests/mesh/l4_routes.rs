//! `TCPRoute` and `TLSRoute`: which connections they are about, and that those that are open stay where they are.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use maille_tests::mesh::{Mesh, NAMESPACE, answers, ask, object, object_in, request};
use maille_tests::sidecar::{Kind, Plan, Sidecar};
use maille_tests::tls::{answer, hello};
use maille_tests::{ports, tls, wait};
use serde_json::{Value, json};
use tokio::net::TcpStream;

for_each_kind!(
    an_open_connection_stays_when_others_go_elsewhere,
    a_tcp_route_of_the_clients_namespace_holds_for_its_clients_alone,
    tls_goes_by_the_name_that_it_asks_for,
);

/// From registration to the first connection lie a health check and two pushes.
const REACHABLE: Duration = Duration::from_secs(20);

/// A `TCPRoute` to port 80 of `db` that sends everything to one service.
fn all_to(namespace: &str, backend: &str) -> String {
    let parent = json!({"kind": "Service", "name": "db", "namespace": NAMESPACE, "port": 80});
    let backend = json!({"name": backend, "namespace": NAMESPACE, "port": 80});
    let spec = json!({"parentRefs": [parent], "rules": [{"backendRefs": [backend]}]});
    object_in(namespace, "TCPRoute", "db", &spec)
}

/// Who answers on a new connection.
async fn server(listen: SocketAddr) -> anyhow::Result<String> {
    Ok(ask(listen, "GET /").await?.seen()?.field("server"))
}

async fn expect(listen: SocketAddr, wanted: &str) -> anyhow::Result<()> {
    for _ in 0..10 {
        let found = server(listen).await?;
        ensure!(found == wanted, "{found} instead of {wanted}");
    }
    Ok(())
}

/// A connection that stays open; it is opaque to the sidecars.
async fn open(listen: SocketAddr) -> anyhow::Result<SendRequest<Full<Bytes>>> {
    let (sender, connection) = handshake(TokioIo::new(TcpStream::connect(listen).await?)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

/// Who answers on that one.
async fn behind(connection: &mut SendRequest<Full<Bytes>>) -> anyhow::Result<String> {
    connection.ready().await?;
    let answer = connection.send_request(request("GET /")?).await?;
    let seen: Value = serde_json::from_slice(&answer.into_body().collect().await?.to_bytes())?;
    Ok(seen["server"].as_str().unwrap_or_default().to_owned())
}

/// How often an Envoy has replaced a listener, whose connections it then ends.
async fn replaced(sidecar: &Sidecar) -> anyhow::Result<String> {
    if sidecar.plan.kind != Kind::Envoy {
        return Ok(String::new());
    }
    let statistics = sidecar.statistics().await?;
    let mut lines = statistics.lines();
    let line = lines.find(|line| line.starts_with("listener_manager.listener_modified"));
    Ok(line.unwrap_or_default().to_owned())
}

async fn an_open_connection_stays_when_others_go_elsewhere(kinds: [Kind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::of(kinds, "tcp", &["one", "two"]).await?;
    let services = [("db", "one"), ("one", "one"), ("two", "two")];
    let listeners = mesh.services("tcp", &services).await?;
    for listen in &listeners {
        answers(*listen).await?;
    }
    let listen = listeners[0];
    mesh.apply(&all_to(NAMESPACE, "one")).await?;
    expect(listen, "one").await?;
    let mut connection = open(listen).await?;
    ensure!(behind(&mut connection).await? == "one");
    let before = replaced(&mesh.caller).await?;
    mesh.apply(&all_to(NAMESPACE, "two")).await?;
    expect(listen, "two").await?;
    ensure!(behind(&mut connection).await? == "one");
    let after = replaced(&mesh.caller).await?;
    ensure!(before == after, "{before}, then {after}");
    // Without the route the service itself is meant again.
    mesh.delete("TCPRoute", "db").await?;
    expect(listen, "one").await
}

async fn a_tcp_route_of_the_clients_namespace_holds_for_its_clients_alone(
    kinds: [Kind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::of(kinds, "detect", &["one", "two"]).await?;
    let listeners = mesh
        .services("tcp", &[("two", "two"), ("db", "one")])
        .await?;
    // Nobody says what it speaks: a route about connections is about all of them.
    let undeclared = json!({"selector": {"app": "one"}, "ports": [{"port": 80}]});
    mesh.apply(&object("Service", "db", &undeclared)).await?;
    let (shop, desk) = (listeners[1], ports::free());
    let plan = Plan::caller("desk", "desk").of(kinds[0]);
    let caller = Sidecar::start(&mesh.cluster, plan).await?;
    let db = json!({"name": "db", "namespace": NAMESPACE, "port": 80});
    let spec = json!({"serviceAccount": "desk", "upstreams": [{"listen": desk, "service": db}]});
    let settled = async |text: &str| -> anyhow::Result<()> {
        let index = mesh.cluster.apply(text).await?;
        caller.clean(&mesh.cluster, index).await?;
        mesh.settled(index).await
    };
    settled(&object_in("desk", "Workload", "desk", &spec)).await?;
    for listen in [listeners[0], shop, desk] {
        answers(listen).await?;
    }
    settled(&all_to("desk", "two")).await?;
    expect(desk, "two").await?;
    expect(shop, "one").await?;
    // What the producer writes is not merged in.
    settled(&all_to(NAMESPACE, "db")).await?;
    expect(desk, "two").await?;
    expect(shop, "one").await
}

async fn tls_goes_by_the_name_that_it_asks_for(kinds: [Kind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::of(kinds, "tls", &[]).await?;
    let mut servers = Vec::new();
    for name in ["one", "two"] {
        let plan = Plan::server(NAMESPACE, name, "tls", tls::server(name).await?);
        servers.push(Sidecar::start(&mesh.cluster, plan.of(kinds[1])).await?);
    }
    let services = [("db", "one"), ("one", "one"), ("two", "two")];
    let listeners = mesh.services("tls", &services).await?;
    for (listen, (_, server)) in listeners.iter().zip(services) {
        wait::until(server, REACHABLE, async || {
            let found = answer(*listen, &hello("any.test")?).await?;
            ensure!(found == server, "`{found}`");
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
        let found = answer(listeners[0], &hello(name)?).await?;
        ensure!(
            found == expected,
            "{name}: `{found}` instead of `{expected}`"
        );
    }
    let found = answer(listeners[0], b"GET / HTTP/1.1\r\n\r\n").await?;
    ensure!(found.is_empty(), "`{found}`");
    Ok(())
}
