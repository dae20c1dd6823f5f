//! What a new endpoint receives: slow start and session affinity.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::gateway::{EdgeClient, GATEWAY, gateway_spec, http_route, listener, prefix_rule};
use maille_tests::mesh::{Mesh, NAMESPACE, object, policy, service};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{ports, wait};
use serde_json::json;

use super::outlier_ejection::{count_by_server, start_pool, wait_for_all_servers};

const TIMEOUT: Duration = Duration::from_secs(60);

async fn add_slow_service(mesh: &mut Mesh, window: &str) -> anyhow::Result<SocketAddr> {
    let listen = mesh.add_service("slow", "pool").await?;
    let spec = json!({"balancer": {"type": "roundRobin", "slowStart": window}});
    mesh.apply(&policy("slow", &spec)).await?;
    wait_for_all_servers(listen).await?;
    Ok(listen)
}

/// Adds a fourth server, and waits until it gets between 1 and `limit` of 100 requests.
async fn scale_up(mesh: &mut Mesh, listen: SocketAddr, limit: u32) -> anyhow::Result<()> {
    let plan = SidecarSpec::server(NAMESPACE, "four", "http", ports::free());
    mesh.add_server(plan.label("app", "pool")).await?;
    await_requests(listen, 1).await?;
    let counts = count_by_server(listen, "GET /", 100).await?;
    ensure!(counts.get("four") <= Some(&limit), "{counts:?}");
    Ok(())
}

async fn await_requests(listen: SocketAddr, min: u32) -> anyhow::Result<()> {
    wait::until("the new server gets requests", TIMEOUT, async || {
        let counts = count_by_server(listen, "GET /", 100).await?;
        ensure!(counts.get("four") >= Some(&min), "{counts:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_endpoint_starts_slowly_and_takes_over_no_session() -> anyhow::Result<()> {
    let mut mesh = start_pool([SidecarKind::Native; 2]).await?;
    let slow = add_slow_service(&mut mesh, "1h").await?;
    let mut sticky = service("sticky", "pool", "http");
    sticky["spec"]["sessionAffinity"] = "ClientIP".into();
    // A sidecar has one client, but a gateway tells the addresses of the loopback network apart.
    let edge = ports::free();
    let spec = gateway_spec(&[listener("http", "HTTP", edge.port())]);
    let objects = [
        format!("{sticky:#}"),
        object("Gateway", GATEWAY, &spec),
        http_route("sticky", &[prefix_rule("/", "sticky")]),
    ];
    mesh.apply(&objects.join("\n---\n")).await?;
    let _gateway = Sidecar::start(&mesh.cluster, SidecarSpec::gateway(NAMESPACE, GATEWAY)).await?;
    let before = servers_of(0, edge).await?;
    ensure!(before.iter().any(|it| *it != before[0]), "{before:?}");

    scale_up(&mut mesh, slow, 14).await?;
    let mut network = 0;
    wait::until("a new client gets the new server", TIMEOUT, async || {
        network += 1;
        let servers = servers_of(network, edge).await?;
        ensure!(servers.iter().any(|it| it == "four"), "{servers:?}");
        Ok(())
    })
    .await?;
    let after = servers_of(0, edge).await?;
    ensure!(after == before, "{before:?} became {after:?}");
    Ok(())
}

/// Returns the servers that respond to forty clients in `127.0.<network>.0/24`.
async fn servers_of(network: u8, edge: SocketAddr) -> anyhow::Result<Vec<String>> {
    let (mut client, mut servers) = (EdgeClient::http(edge), Vec::new());
    for host in 1..=40 {
        client.source = Some([127, 0, network, host].into());
        servers.push(client.send_line("GET /").await?.echoed()?.field("server"));
    }
    Ok(servers)
}

/// `balancing::each_algorithm_distributes_as_specified` shows that Envoy accepts the setting.
mod full_tier {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn envoy_raises_the_share_of_a_new_endpoint() -> anyhow::Result<()> {
        let mut mesh = start_pool([SidecarKind::Envoy, SidecarKind::Native]).await?;
        let slow = add_slow_service(&mut mesh, "30s").await?;
        // Envoy warms up the first endpoints too, and does not show when that ends.
        tokio::time::sleep(Duration::from_secs(30)).await;
        scale_up(&mut mesh, slow, 14).await?;
        await_requests(slow, 23).await
    }
}
