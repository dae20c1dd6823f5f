//! `sessionPersistence` of routes. Requests are counted at the applications.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::mesh::{Mesh, NAMESPACE, policy, route, send_line};
use maille_tests::sidecar::{SidecarKind, SidecarSpec};
use maille_tests::{ports, wait};
use serde_json::json;

for_each_kind!(a_session_stays_on_its_endpoint);

/// The requests of one session. Round robin would send half of them to another endpoint.
const REQUESTS: u64 = 10;
const SERVERS: [&str; 2] = ["one", "two"];

/// Starts sessions until one is on `server`, and returns its token as `<header>=<value>`.
async fn start_session(listen: SocketAddr, path: &str, server: &str) -> anyhow::Result<String> {
    let limit = Duration::from_secs(20);
    wait::until(
        &format!("a session starts on {server}"),
        limit,
        async || {
            let response = send_line(listen, &format!("GET {path}")).await?;
            ensure!(response.echoed()?.field("server") == server, "{response:?}");
            let token = if path == "/header" {
                let value = response.headers.get("x-sid").context("no session header")?;
                format!("x-sid={}", value.to_str()?)
            } else {
                let value = response.headers.get("set-cookie").context("no cookie")?;
                format!(
                    "cookie={}",
                    value.to_str()?.split(';').next().unwrap_or_default()
                )
            };
            Ok::<_, anyhow::Error>(token)
        },
    )
    .await
}

async fn check(
    mesh: &Mesh,
    listen: SocketAddr,
    (path, token): (&str, &str),
    server: &str,
) -> anyhow::Result<()> {
    let before = mesh.application(server).requests();
    for _ in 0..REQUESTS {
        let response = send_line(listen, &format!("GET {path} {token}")).await?;
        ensure!(
            !response.headers.contains_key("set-cookie"),
            "{token}: {response:?}"
        );
    }
    let reached = mesh.application(server).requests() - before;
    ensure!(
        reached == REQUESTS,
        "{token}: {reached} requests reached {server}"
    );
    Ok(())
}

async fn a_session_stays_on_its_endpoint(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &[]).await?;
    let plan = |name: &str| {
        SidecarSpec::server(NAMESPACE, name, "http", ports::free()).label("app", "pool")
    };
    mesh.add_servers(SERVERS.map(plan)).await?;
    let services = [("pool", "pool"), ("empty", "none")];
    let listen = mesh.add_services("http", &services).await?[0];
    let routes = |weight: u32| {
        let backends = json!([
            {"name": "pool", "port": 80, "weight": weight},
            {"name": "empty", "port": 80, "weight": 1 - weight},
        ]);
        let rules = json!([
            {
                "matches": [{"path": {"value": "/header"}}],
                "sessionPersistence": {"type": "Header", "sessionName": "X-Sid"},
                "backendRefs": backends,
            },
            {"sessionPersistence": {}, "backendRefs": backends},
        ]);
        route("pool", &rules)
    };
    let round_robin = policy("pool", &json!({"balancer": {"type": "roundRobin"}}));
    mesh.apply(&[round_robin, routes(1)].join("\n---\n"))
        .await?;
    let mut sessions = Vec::new();
    for path in ["/header", "/cookie"] {
        for server in SERVERS {
            sessions.push((path, start_session(listen, path, server).await?, server));
        }
    }
    // Maille's sidecar also keeps the sessions of a backend whose weight drops to 0.
    if kinds[0] == SidecarKind::Native {
        mesh.apply(&routes(0)).await?;
    }
    for (path, token, server) in sessions {
        check(&mesh, listen, (path, token.as_str()), server).await?;
    }
    Ok(())
}
