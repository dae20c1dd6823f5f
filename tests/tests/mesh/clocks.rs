//! Real processes whose wall clock is stepped by an hour behave as `failure-behaviour.md` says.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::check::Checker;
use maille_tests::clock::SkewedProgram;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{Mesh, NAMESPACE, await_ok, send_line};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::simulation::unix_millis;
use maille_tests::{ports, wait};
use serde_json::{Value, json};
use xds_api::maille::v1::IssuanceLogRequest;

const HOUR: i64 = 3_600;
/// Shorter than the step, so that a wrong clock would find every certificate invalid.
const LEAF_SECONDS: i64 = 600;
const TIMEOUT: Duration = Duration::from_secs(45);
/// The controller with the wrong clock. The harness sends its requests there.
const SKEWED: usize = 0;

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_an_hour_ahead_uses_the_time_of_the_others() -> anyhow::Result<()> {
    check_controller(HOUR).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_an_hour_behind_uses_the_time_of_the_others() -> anyhow::Result<()> {
    check_controller(-HOUR).await
}

async fn check_controller(offset: i64) -> anyhow::Result<()> {
    let lifetime = |config: &mut Value| config["leafLifetime"] = json!(format!("{LEAF_SECONDS}s"));
    let mut cluster = Cluster::prepare(3, lifetime).await?;
    let Some(program) = SkewedProgram::new(&Binaries::get().controller(), cluster.path()).await?
    else {
        return Ok(());
    };
    cluster.start_binary(SKEWED, &program.path)?;
    (1..3).try_for_each(|index| cluster.start(index))?;
    cluster.ready().await?;

    program.set_offset(offset)?;
    await_log(&cluster, "uses their time", 1).await?;
    check_issuance(&cluster, "after-the-step").await?;
    Checker::for_hosts(&cluster)
        .warns("clocks", &["c1 (", "NTP"])
        .await?;

    cluster.kill(SKEWED).await?;
    cluster.start_binary(SKEWED, &program.path)?;
    await_log(&cluster, "uses their time", 2).await?;
    cluster.ready().await?;
    check_issuance(&cluster, "after-a-restart").await?;

    // Now no write commits without it.
    cluster.kill(2).await?;
    cluster.ready().await?;
    check_issuance(&cluster, "in-a-bare-quorum").await?;

    program.set_offset(0)?;
    await_log(&cluster, "clock is right again", 1).await?;
    cluster.start(2)?;
    cluster.ready().await?;
    Checker::for_hosts(&cluster)
        .run()
        .await?
        .expect("clocks", "ok", &[])?;
    check_issuance(&cluster, "after-the-correction").await
}

async fn await_log(cluster: &Cluster, text: &str, count: usize) -> anyhow::Result<()> {
    let process = cluster.controllers[SKEWED].process.as_ref().unwrap();
    wait::until(&format!("the log has `{text}`"), TIMEOUT, async || {
        wait::ensure(process.log().matches(text).count() >= count, process.tail())
    })
    .await
}

/// Joins a sidecar with a token from the skewed controller and through it alone. Checks that all
/// times in its certificate are right.
async fn check_issuance(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    let only = json!([cluster.controllers[SKEWED].address("xds")]);
    let plan = SidecarSpec::client(NAMESPACE, name);
    let mut sidecar =
        Sidecar::prepare(cluster, plan, |config| config["controllers"] = only.clone()).await?;
    sidecar.restart().await?;
    sidecar.ready().await.context(name.to_owned())?;
    let request = IssuanceLogRequest {
        spiffe_id: sidecar.identity(),
        ..Default::default()
    };
    let mut records = cluster
        .admin(SKEWED)
        .await?
        .issuance_log(request)
        .await?
        .into_inner();
    let record = records.message().await?.context("no issuance record")?;
    let now = (unix_millis() / 1_000).cast_signed();
    let is_right = (record.not_after - LEAF_SECONDS - now).abs() < 120 && record.not_before < now;
    ensure!(
        record.controller == "c1" && is_right,
        "{name}, at {now}: {record:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_with_a_wrong_clock_keeps_its_connections_and_recovers() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let mut mesh = Mesh::start_on(cluster, [SidecarKind::Native; 2], "http", &["old"]).await?;
    let Some(program) = SkewedProgram::new(&Binaries::get().proxy(), mesh.cluster.path()).await?
    else {
        return Ok(());
    };
    mesh.caller.restart_as(&program.path).await?;
    mesh.caller.ready().await?;
    let old = mesh.add_service("old", "old").await?;
    let server = |name| SidecarSpec::server(NAMESPACE, name, "http", ports::free());

    // An hour is a small part of a certificate's 24.
    program.set_offset(HOUR)?;
    mesh.add_server(server("new")).await?;
    mesh.add_service("new", "new").await?;

    program.set_offset(-HOUR)?;
    mesh.add_server(server("newer")).await?;
    let newer = mesh.add_services("http", &[("newer", "newer")]).await?[0];
    wait::until("the log names the clock", TIMEOUT, async || {
        let (response, process) = (
            send_line(newer, "GET /").await?,
            mesh.caller.process.as_ref().unwrap(),
        );
        ensure!(response.status != 200, "the certificate is not valid yet");
        ensure!(
            process.log().contains("check the clocks"),
            "{response:?} {}",
            process.tail()
        );
        Ok(())
    })
    .await?;
    ensure!(send_line(old, "GET /").await?.status == 200);

    program.set_offset(0)?;
    await_ok(newer).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_starts_ahead_recovers_without_controllers() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["web"]).await?;
    let Some(program) = SkewedProgram::new(&Binaries::get().proxy(), mesh.cluster.path()).await?
    else {
        return Ok(());
    };
    let web = mesh.add_service("web", "web").await?;
    // A graceful stop stores the configuration.
    mesh.caller.process.take().unwrap().stop(TIMEOUT).await?;
    program.set_offset(25 * HOUR)?;
    mesh.caller.restart_as(&program.path).await?;
    wait::until("the log names the clock", TIMEOUT, async || {
        let process = mesh.caller.process.as_ref().unwrap();
        wait::ensure(process.log().contains("check the clocks"), process.tail())
    })
    .await?;

    mesh.cluster.kill(0).await?;
    program.set_offset(0)?;
    mesh.caller.ready().await?;
    await_ok(web).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_controller_explains_a_cluster_time_in_the_future() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(1, |_| ()).await?;
    let Some(program) = SkewedProgram::new(&Binaries::get().controller(), cluster.path()).await?
    else {
        return Ok(());
    };
    program.set_offset(2 * HOUR)?;
    cluster.start_binary(SKEWED, &program.path)?;
    cluster.ready().await?;
    program.set_offset(0)?;
    wait::until(
        "a new token is rejected with the reason",
        TIMEOUT,
        async || {
            let result = cluster.token(NAMESPACE, "web").await;
            let text = format!("{result:?}");
            wait::ensure(text.contains("an earlier wrong clock"), text)
        },
    )
    .await
}
