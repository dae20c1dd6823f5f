//! `AuthorizationPolicy` on a server-speaks-first protocol: a denied client must not receive a
//! byte, with either kind of sidecar.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::mesh::{Mesh, NAMESPACE, object};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{opaque, ports, wait};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

for_each_kind!(a_denied_client_receives_no_byte);

const GREETING: &[u8] = b"220 hello\r\n";
/// A health check and two pushes lie between registration and the first connection.
const REACHABLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Envoy admits an allowed connection within a millisecond.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts a server that sends a greeting and then echoes.
async fn greeter() -> anyhow::Result<SocketAddr> {
    let listening = opaque::serve(|mut stream| async move {
        stream.write_all(GREETING).await?;
        let (mut reader, mut writer) = stream.split();
        tokio::io::copy(&mut reader, &mut writer).await
    });
    Ok(listening.await?)
}

/// Connects without sending, and reads until the greeting's length or the end of the connection.
async fn read_greeting(listen: SocketAddr) -> anyhow::Result<Vec<u8>> {
    let mut received = Vec::new();
    let mut stream = match TcpStream::connect(listen).await {
        // The reset may arrive before `connect` returns.
        Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(received),
        other => other?,
    };
    let read = timeout(READ_TIMEOUT, async {
        while received.len() < GREETING.len() {
            // A reset counts as a close.
            match stream.read_buf(&mut received).await {
                Ok(0) | Err(_) => break,
                Ok(_) => {}
            }
        }
    });
    read.await
        .context("the connection was neither served nor closed")?;
    Ok(received)
}

async fn wait_for_greeting(listen: SocketAddr) -> anyhow::Result<()> {
    wait::until(
        &format!("{listen} sends the greeting"),
        REACHABLE_TIMEOUT,
        async || {
            let received = read_greeting(listen).await?;
            ensure!(received == GREETING, "{}", received.escape_ascii());
            Ok(())
        },
    )
    .await
}

/// Returns a Workload with a listener at `listen` for the Service `mail`.
fn client_workload(name: &str, listen: SocketAddr) -> String {
    let upstream = json!({"listen": listen, "service": {"name": "mail", "port": 80}});
    object("Workload", name, &json!({"upstreams": [upstream]}))
}

fn spiffe_id(name: &str) -> String {
    format!("spiffe://mesh.test/ns/{NAMESPACE}/sa/{name}")
}

/// Returns sets of policies that allow `caller` and deny `guest`.
fn rules() -> Vec<(&'static str, Vec<Value>)> {
    let deny = |source: Value| json!({"action": "Deny", "rules": [{"from": [source]}]});
    let allow = |source: Value| json!({"action": "Allow", "rules": [{"from": [source]}]});
    let many = (0..30).map(|index| spiffe_id(&format!("nobody-{index}")));
    let long = format!("{}.{}", "long".repeat(15), "name".repeat(15));
    let many: Vec<_> = many.chain([spiffe_id(&long), spiffe_id("guest")]).collect();
    vec![
        (
            "deny",
            vec![deny(json!({"identities": [spiffe_id("guest")]}))],
        ),
        (
            "allow",
            vec![allow(json!({"identities": [spiffe_id("caller")]}))],
        ),
        (
            "deny some of those allowed",
            vec![
                allow(json!({"namespaces": [NAMESPACE]})),
                deny(json!({"identities": [spiffe_id("gu*")]})),
            ],
        ),
        ("deny many", vec![deny(json!({"identities": many}))]),
    ]
}

async fn a_denied_client_receives_no_byte(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "tcp", &[]).await?;
    let server =
        SidecarSpec::server(NAMESPACE, "mail", "tcp", greeter().await?).with_kind(kinds[1]);
    let server = Sidecar::start(&mesh.cluster, server).await?;
    let guest = SidecarSpec::client(NAMESPACE, "guest").with_kind(kinds[0]);
    let guest = Sidecar::start(&mesh.cluster, guest).await?;
    let (allowed, denied) = (
        mesh.add_services("tcp", &[("mail", "mail")]).await?[0],
        ports::free(),
    );
    let wait_for_acks = async |index| -> anyhow::Result<()> {
        mesh.await_acked(index).await?;
        guest.wait_for_ack(&mesh.cluster, index).await?;
        server.wait_for_ack(&mesh.cluster, index).await
    };
    wait_for_acks(
        mesh.cluster
            .apply(&client_workload("guest", denied))
            .await?,
    )
    .await?;
    wait_for_greeting(allowed).await?;
    wait_for_greeting(denied).await?;
    let mut live = TcpStream::connect(allowed).await?;
    let mut greeting = [0; GREETING.len()];
    live.read_exact(&mut greeting).await?;

    for (name, policies) in rules() {
        let documents: Vec<_> = policies
            .iter()
            .enumerate()
            .map(|(index, spec)| object("AuthorizationPolicy", &format!("rule-{index}"), spec))
            .collect();
        wait_for_acks(mesh.cluster.apply(&documents.join("\n---\n")).await?).await?;
        let found = read_greeting(denied).await.context(name)?;
        ensure!(found.is_empty(), "{name}: {}", found.escape_ascii());
        wait_for_greeting(allowed).await.context(name)?;
        live.write_all(name.as_bytes()).await?;
        let mut echo = vec![0; name.len()];
        let read = timeout(READ_TIMEOUT, live.read_exact(&mut echo));
        read.await.context(name)?.context(name)?;
        for index in 0..policies.len() {
            mesh.delete("AuthorizationPolicy", &format!("rule-{index}"))
                .await?;
        }
        wait_for_greeting(denied).await.context(name)?;
    }
    check_listeners_updated_in_place(&server).await
}

/// Checks that policy changes at most update the filter chain for plaintext clients, which have no
/// identity, in place. All other connections stay open.
async fn check_listeners_updated_in_place(server: &Sidecar) -> anyhow::Result<()> {
    if server.plan.kind != SidecarKind::Envoy {
        return Ok(());
    }
    let stats = server.stats().await?;
    let count = |name: &str| {
        let mut lines = stats.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.unwrap_or("0").parse::<u64>()
    };
    let modified = count("listener_manager.listener_modified")?;
    let in_place = count("listener_manager.listener_in_place_updated")?;
    ensure!(
        modified == in_place,
        "{modified} changes, {in_place} in place"
    );
    let removed = count("listener_manager.listener_removed")?;
    ensure!(removed == 0, "{removed} removed");
    Ok(())
}
