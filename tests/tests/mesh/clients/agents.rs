//! Envoy and its agent, when one of them exits or fails to start, and what local users can do
//! with them.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{Mesh, NAMESPACE, await_ok, route, send_line};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{ports, wait};
use serde_json::json;

/// Time for an agent to deregister its workload and exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for a controller to notice a closed stream. A lease would take twice as long to expire.
const DEREGISTER_TIMEOUT: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread")]
async fn envoy_keeps_serving_while_its_agent_restarts() -> anyhow::Result<()> {
    let mut mesh =
        Mesh::start_with_kinds([SidecarKind::Envoy, SidecarKind::Native], "http", &["one"]).await?;
    let listen = mesh.add_service("one", "one").await?;
    let check_serving = async |when: &str| {
        for _ in 0..10 {
            let response = send_line(listen, "GET /").await?;
            ensure!(response.status == 200, "{when}: {}", response.status);
        }
        Ok(())
    };
    let agent = mesh
        .caller
        .process
        .take()
        .context("the agent is not running")?;
    agent.stop(EXIT_TIMEOUT).await?;
    check_serving("without its agent").await?;
    mesh.caller.restart().await?;
    mesh.caller.ready().await?;
    // Envoy receives updates again, and no listener was removed in between.
    mesh.add_service("two", "one").await?;
    let stats = mesh.caller.stats().await?;
    let removed = "listener_manager.listener_removed";
    ensure!(!stats.contains(removed), "{stats}");
    check_serving("with its new agent").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_user_cannot_stop_envoy() -> anyhow::Result<()> {
    let mut mesh =
        Mesh::start_with_kinds([SidecarKind::Envoy, SidecarKind::Native], "http", &["one"]).await?;
    let listen = mesh.add_service("one", "one").await?;
    for (line, expected) in [
        ("POST /quitquitquit", 403),
        ("POST /drain_listeners", 403),
        ("POST /stats/../quitquitquit", 403),
        ("POST /runtime_modify?a=b", 403),
        ("POST /logging?http=debug", 403),
        ("GET /ready", 200),
        ("GET /stats/prometheus", 200),
    ] {
        let response = send_line(mesh.caller.envoy_admin, line).await?;
        ensure!(response.status == expected, "{line}: {response:?}");
    }
    await_ok(listen).await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_config_dump_shows_the_value_of_a_header() -> anyhow::Result<()> {
    for kind in [SidecarKind::Native, SidecarKind::Envoy] {
        let mut mesh =
            Mesh::start_with_kinds([kind, SidecarKind::Native], "http", &["one"]).await?;
        await_ok(mesh.add_service("one", "one").await?).await?;
        let set = json!({"set": [{"name": "x-api-key", "value": "swordfish"}]});
        let filter = json!({"type": "RequestHeaderModifier", "requestHeaderModifier": set});
        let rule = json!({"filters": [filter], "backendRefs": [{"name": "one", "port": 80}]});
        mesh.apply(&route("one", &json!([rule]))).await?;
        let response = match kind {
            SidecarKind::Envoy => send_line(mesh.caller.envoy_admin, "GET /config_dump").await?,
            _ => send_line(mesh.caller.admin, "GET /config").await?,
        };
        let dump = response.body;
        ensure!(dump.contains("x-api-key"), "{dump}");
        ensure!(!dump.contains("swordfish"), "{dump}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_workload_is_deregistered_if_its_envoy_cannot_start() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let plan =
        SidecarSpec::server(NAMESPACE, "late", "http", ports::free()).with_kind(SidecarKind::Envoy);
    let sidecar = Sidecar::prepare(&cluster, plan, |_| ()).await?;
    let config = sidecar.config_path().display().to_string();
    let admin = sidecar.envoy_admin.port().to_string();
    let mut run = vec!["envoy", "run", "--config", &config, "--admin-port", &admin];
    run.extend(["--envoy", "/no/envoy"]);
    let output = cluster.cli(&run).await?;
    let is_reported = output.code == Some(3) && output.stderr.contains("/no/envoy");
    ensure!(is_reported, "{output:?}");
    // The command lists every proxy that is registered or has a stream.
    wait::until_slow(
        "the workload is deregistered",
        DEREGISTER_TIMEOUT,
        async || {
            let listed = cluster.cli(&["proxies", "--output", "json"]).await?;
            let is_gone = listed.code == Some(0) && !listed.stdout.contains(&sidecar.node());
            ensure!(is_gone, "{listed:?}");
            Ok::<_, anyhow::Error>(())
        },
    )
    .await
}
