//! A mesh and a sidecar of the release before the oldest that this version serves.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, Release};
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{self, Mesh, object_in, route, service};
use maille_tests::process::ProcessOutput;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{client, wait};
use serde_json::{Value, json};
use xds_api::node::{HOLD_LABEL, OLDEST_SERVED_LEVEL, oldest_served_release};

use crate::{RELEASE, released_cluster, replace_all, stored_objects, wait_for_level};

const OUTDATED: Release = Release::BEFORE_LAST;
/// For an election, or for a proxy to try every controller.
const TIMEOUT: Duration = Duration::from_secs(60);
const FINALIZE: &[&str] = &["upgrade", "finalize"];

/// Starts a caller and the server `app`, with sidecars of one release. Returns the caller's
/// listener.
async fn start_mesh(cluster: Cluster, sidecars: Release) -> anyhow::Result<(Mesh, SocketAddr)> {
    let mut mesh = Mesh::start_on(cluster, [SidecarKind::Native; 2], "http", &["app"]).await?;
    let server = mesh.servers.get_mut("app").context("the server")?;
    for sidecar in [&mut mesh.caller, &mut server.sidecar] {
        sidecar
            .restart_as(&Binaries::released(sidecars).proxy())
            .await?;
        sidecar.ready().await?;
    }
    let listener = mesh.add_service("app", "app").await?;
    Ok((mesh, listener))
}

/// Restarts a controller with this version, and waits until it is unready with this remedy.
async fn upgrade_unready(cluster: &mut Cluster, index: usize, remedy: &str) -> anyhow::Result<()> {
    cluster.stop(index).await?;
    cluster.start(index)?;
    let health = cluster.controllers[index].address("health");
    let level = format!("the mesh is at feature level {}", OUTDATED.level);
    wait::until("the controller refuses the mesh", TIMEOUT, async || {
        let response = client::get(health, "/ready").await?;
        let is_refusal = response.body.contains(&level) && response.body.contains(remedy);
        ensure!(response.status == 503 && is_refusal, "{response:?}");
        // Only then do the others know its version.
        let members = cli_at(cluster, index, &["members", "-ojson"]).await?;
        let members: Vec<Value> = serde_json::from_str(&members.stdout)?;
        let name = &cluster.controllers[index].name;
        let own = members.iter().find(|member| member["name"] == *name);
        ensure!(
            own.is_some_and(|own| own["minLevel"] == OLDEST_SERVED_LEVEL),
            "{members:?}"
        );
        Ok(())
    })
    .await
}

async fn cli_at(
    cluster: &Cluster,
    index: usize,
    arguments: &[&str],
) -> anyhow::Result<ProcessOutput> {
    let endpoint = format!("--endpoint={}", cluster.controllers[index].address("admin"));
    cluster
        .cli(&[arguments, &[&endpoint, "--timeout=5s"]].concat())
        .await
}

async fn wait_for_log(sidecar: &Sidecar, text: &str) -> anyhow::Result<()> {
    let process = sidecar.process.as_ref().context("the sidecar runs")?;
    wait::until("the sidecar logs the refusal", TIMEOUT, async || {
        wait::ensure(process.log().contains(text), process.tail())
    })
    .await
}

async fn ensure_serves(listener: SocketAddr) -> anyhow::Result<()> {
    let response = mesh::send_line(listener, "GET /").await?;
    ensure!(response.status == 200, "{response:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mixed_cluster_is_led_by_an_older_controller_and_rises_after_the_last()
-> anyhow::Result<()> {
    let (mut mesh, listener) = start_mesh(released_cluster(OUTDATED).await?, RELEASE).await?;
    let cluster = &mut mesh.cluster;
    let older = cluster.controllers[2].name.clone();
    let remedy = format!("Upgrade {older} to {} first", oldest_served_release());
    upgrade_unready(cluster, 0, "first").await?;
    upgrade_unready(cluster, 1, &remedy).await?;
    let output = cli_at(cluster, 0, FINALIZE).await?;
    ensure!(
        output.code != Some(0) && output.stderr.contains(&remedy),
        "{output:?}"
    );

    // The new controllers elect one of their own while the older one is down.
    cluster.kill(2).await?;
    wait::until_slow("a new controller leads", TIMEOUT, async || {
        let leader = cluster.status(0).await?.leader;
        ensure!(!leader.is_empty() && leader != older, "{leader}");
        Ok(())
    })
    .await?;
    cluster.start_binary(2, &Binaries::released(OUTDATED).controller())?;
    wait::until_slow("the older controller leads", TIMEOUT, async || {
        let leader = cluster.status(0).await?.leader;
        ensure!(leader == older, "{leader}");
        Ok(())
    })
    .await?;
    // It commits with their votes.
    cluster
        .apply_at(2, &service("late", "app", "http").to_string())
        .await?;
    wait_for_level(cluster, OUTDATED.level).await?;
    ensure_serves(listener).await?;

    cluster.stop(2).await?;
    cluster.start(2)?;
    cluster.ready().await?;
    wait_for_level(cluster, OLDEST_SERVED_LEVEL).await?;
    let mut processes = cluster
        .controllers
        .iter()
        .filter_map(|one| one.process.as_ref());
    ensure!(processes.any(|process| process.log().contains("may change their meaning")));
    cluster.converged().await?;
    mesh::await_ok(mesh.add_service("later", "app").await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_mesh_answers_reads_and_backups_until_it_is_finalized() -> anyhow::Result<()> {
    let (mut mesh, listener) = start_mesh(released_cluster(OUTDATED).await?, RELEASE).await?;
    let mut hold: Value = serde_json::from_str(&object_in(
        "maille-system",
        "MeshSettings",
        "default",
        &json!({}),
    ))?;
    hold["metadata"]["labels"] = json!({HOLD_LABEL: "true"});
    mesh.apply(&hold.to_string()).await?;
    let get = ["get", "all", "-A", "-ojson"];
    let objects = stored_objects(&mesh.cluster.cli(&get).await?.stdout)?;
    for index in 0..3 {
        upgrade_unready(&mut mesh.cluster, index, "finalize").await?;
    }

    let cluster = &mesh.cluster;
    ensure!(stored_objects(&cluster.cli(&get).await?.stdout)? == objects);
    let backup = cluster.path().join("held.snapshot");
    let output = cluster
        .cli(&["snapshot", "save", &backup.to_string_lossy()])
        .await?;
    ensure!(output.code == Some(0) && backup.exists(), "{output:?}");
    let write = service("late", "app", "http").to_string();
    let output = cluster
        .cli_with_file(&["apply", "--timeout=2s"], &write)
        .await?;
    ensure!(
        output
            .stderr
            .contains("The data is intact. Run `maille upgrade finalize`"),
        "{output:?}"
    );
    Checker::for_hosts(cluster)
        .fails("upgrade-finalized", &["maille upgrade finalize"])
        .await?;
    wait_for_log(&mesh.caller, "the mesh is at feature level").await?;
    ensure_serves(listener).await?;
    wait_for_level(&mut mesh.cluster, OUTDATED.level).await?;

    let output = mesh.cluster.cli(&["version"]).await?;
    ensure!(output.stderr.contains("do not serve"), "{output:?}");

    let output = mesh.cluster.cli(FINALIZE).await?;
    let warns = output.stderr.contains("change their meaning");
    ensure!(output.code == Some(0) && warns, "{output:?}");
    mesh.cluster.ready().await?;
    wait_for_level(&mut mesh.cluster, OLDEST_SERVED_LEVEL).await?;
    ensure_serves(listener).await?;
    Checker::for_hosts(&mesh.cluster)
        .passes("upgrade-finalized")
        .await?;
    mesh::await_ok(mesh.add_service("later", "app").await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outdated_sidecar_is_refused_and_named_until_it_is_upgraded() -> anyhow::Result<()> {
    let (mut mesh, listener) = start_mesh(released_cluster(RELEASE).await?, OUTDATED).await?;
    replace_all(&mut mesh.cluster, Binaries::get()).await?;
    let refusal = format!("this proxy has feature level {}", OUTDATED.level);
    wait_for_log(&mesh.caller, &refusal).await?;
    let check = Checker::for_hosts(&mesh.cluster);
    check
        .fails(
            "proxies-admitted",
            &["shop/caller", "shop/app", "restart its pod"],
        )
        .await?;

    // It keeps its configuration, and gets no changes.
    let redirect =
        json!({"type": "RequestRedirect", "requestRedirect": {"hostname": "moved.test"}});
    mesh.cluster
        .apply(&route("app", &json!([{"filters": [redirect]}])))
        .await?;
    mesh.cluster.converged().await?;
    ensure_serves(listener).await?;

    // It gets no certificate either, and leaves its token unused.
    let plan = SidecarSpec::client(mesh::NAMESPACE, "late");
    let mut late = Sidecar::prepare(&mesh.cluster, plan, |_| ()).await?;
    late.restart_as(&Binaries::released(OUTDATED).proxy())
        .await?;
    wait_for_log(&late, &refusal).await?;

    let server = mesh.servers.get_mut("app").context("the server")?;
    for sidecar in [&mut mesh.caller, &mut server.sidecar, &mut late] {
        sidecar.restart_as(&Binaries::get().proxy()).await?;
        sidecar.ready().await?;
    }
    check.passes("proxies-admitted").await?;
    let response = mesh::send_line(listener, "GET /").await?;
    ensure!(response.status == 302, "{response:?}");
    Ok(())
}
