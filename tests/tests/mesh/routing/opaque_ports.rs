//! `appProtocol: tcp` on a Service makes both sidecars pass bytes untouched.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::mesh::{Mesh, NAMESPACE, object};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{opaque, wait};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

for_each_kind!(a_service_declares_the_servers_port_opaque);

/// Covers a health check and two pushes.
const REACHABLE_TIMEOUT: Duration = Duration::from_secs(20);
/// One exchange over loopback, on a busy machine.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Messages that protocol detection would change, reject or hold back.
const MESSAGES: [&str; 4] = [
    "GET / HTTP/1.1\r\nHost:a\r\nSOAPAction: x\r\nx-forwarded-client-cert: y\r\n\r\n",
    "GET /?a=\"1\" HTTP/1.1\r\nHost: a\r\n\r\n",
    "CONNECT /_goRPC_ HTTP/1.0\n\n",
    "JDWP-Handshake",
];

/// Sends a message, and returns up to as many bytes of the response.
async fn exchange(listen: SocketAddr, message: &str) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect(listen).await?;
    stream.write_all(message.as_bytes()).await?;
    let mut response = String::new();
    let mut limited = stream.take(message.len() as u64);
    timeout(EXCHANGE_TIMEOUT, limited.read_to_string(&mut response)).await??;
    Ok(response)
}

async fn a_service_declares_the_servers_port_opaque(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let echo = opaque::serve(|mut stream| async move {
        let (mut reader, mut writer) = stream.split();
        tokio::io::copy(&mut reader, &mut writer).await
    });
    let mut mesh = Mesh::start_with_kinds(kinds, "detect", &[]).await?;
    let server = SidecarSpec::server(NAMESPACE, "echo", "detect", echo.await?).with_kind(kinds[1]);
    let server = Sidecar::start(&mesh.cluster, server).await?;
    let listen = mesh.add_services("tcp", &[("echo", "echo")]).await?[0];
    for message in MESSAGES {
        wait::until(
            &format!("{message:?} is echoed"),
            REACHABLE_TIMEOUT,
            async || {
                let response = exchange(listen, message).await?;
                ensure!(response == message, "{response:?}");
                Ok(())
            },
        )
        .await?;
    }

    // The declaration does not let a request past a rule for its path.
    let deny = json!({"action": "Deny", "rules": [{"to": [{"paths": ["/admin"]}]}]});
    let index = mesh
        .cluster
        .apply(&object("AuthorizationPolicy", "admin", &deny))
        .await?;
    server
        .wait_for_ack(&mesh.cluster, index)
        .await
        .context("the server has the rule")?;
    let request = "GET /admin HTTP/1.1\r\nHost: a\r\n\r\n";
    let response = exchange(listen, request).await.unwrap_or_default();
    match kinds[1] {
        SidecarKind::Native => ensure!(response.starts_with("HTTP/1.1 403"), "{response:?}"),
        _ => ensure!(response.is_empty(), "{response:?}"),
    }
    Ok(())
}
