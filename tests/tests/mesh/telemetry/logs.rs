//! The logs of controllers and sidecars: quiet while all is well, and never turned off by mistake.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::application::Application;
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{self, NAMESPACE, object, service};
use maille_tests::process::{self, Process};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{client, ports, wait};
use serde_json::json;
use xds_api::generated::maille::v1 as api;

/// Starting a process takes under a second on an idle machine.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Rounds of writes and traffic.
const ROUNDS: usize = 20;
/// Consistent reads for each controller and round. The leader cancels its request to the slower
/// follower in each of them, and only few cancellations arrive at a critical moment.
const READS: usize = 30;

fn warnings(process: &Process) -> Vec<String> {
    let log = process.log();
    let lines = log.lines();
    let lines = lines.filter(|line| line.contains(" WARN ") || line.contains(" ERROR "));
    let named = lines.map(|line| format!("{}: {line}", process.name()));
    named.collect()
}

async fn read_consistently(cluster: &Cluster, index: usize) -> anyhow::Result<()> {
    let mut admin = cluster.admin(index).await?;
    for _ in 0..READS {
        let request = api::GetRequest {
            kind: "Workload".into(),
            namespace: NAMESPACE.into(),
            consistency: api::Consistency::Consistent.into(),
            ..Default::default()
        };
        admin.get(request).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_healthy_mesh_logs_no_warning_and_no_error() -> anyhow::Result<()> {
    // Low enough that the run includes snapshots and log compaction.
    let mut cluster =
        Cluster::bootstrap_with(3, |config| config["snapshotEvery"] = json!(20)).await?;
    let (address, listen) = (ports::free(), ports::free());
    let _application = Application::start_at("web", address).await?;
    let (client_proxy, server) = tokio::try_join!(
        Sidecar::start(&cluster, SidecarSpec::client(NAMESPACE, "caller")),
        Sidecar::start(
            &cluster,
            SidecarSpec::server(NAMESPACE, "web", "http", address)
        ),
    )?;
    let upstreams = json!([{"listen": listen, "service": {"name": "web", "port": 80}}]);
    let spec = json!({"serviceAccount": "caller", "upstreams": upstreams});
    let web = service("web", "web", "http");
    let yaml = format!("{web}\n---\n{}", object("Workload", "caller", &spec));
    cluster.apply(&yaml).await?;
    mesh::await_ok(listen).await?;

    for round in 0..ROUNDS {
        let policy = json!({"timeout": format!("{}s", 30 + round)});
        let policy = mesh::policy("web", &policy);
        let index = cluster.apply_at(round % 3, &policy).await?;
        client_proxy.wait_for_ack(&cluster, index).await?;
        try_join_all((0..3).map(|index| read_consistently(&cluster, index))).await?;
        assert_eq!(mesh::send_line(listen, "GET /").await?.status, 200);
    }
    cluster.converged().await?;

    let controllers = cluster
        .controllers
        .iter()
        .map(|controller| &controller.process);
    let mut found = Vec::new();
    for process in controllers.chain([&client_proxy.process, &server.process]) {
        let process = process.as_ref().context("the process is running")?;
        ensure!(process.log().contains(" INFO "), "{}", process.tail());
        found.extend(warnings(process));
    }
    ensure!(found.is_empty(), "{}", found.join("\n"));
    Ok(())
}

/// Waits for a warning with this text, and checks that nothing was logged at a lower level.
async fn check_logs_only_warnings(process: Option<&Process>, text: &str) -> anyhow::Result<()> {
    let process = process.context("the process is running")?;
    wait::until("a warning is logged", TIMEOUT, async || {
        let is_logged = warnings(process).iter().any(|line| line.contains(text));
        wait::ensure(is_logged, process.tail())
    })
    .await?;
    ensure!(!process.log().contains(" INFO "), "{}", process.tail());
    Ok(())
}

async fn check_rejects_typo(program: &Path, file: &Path) -> anyhow::Result<()> {
    let config = std::fs::read_to_string(file)?.replace("\"warning\"", "\"wraning\"");
    let file = file.with_extension("typo");
    std::fs::write(&file, config)?;
    for command in ["check-config", "run"] {
        let arguments = [Path::new(command), Path::new("--config"), &file];
        let output = process::run(program, &arguments, TIMEOUT).await?;
        let is_explained = output
            .stderr
            .contains("`wraning` is not a log level; use `off`");
        ensure!(output.code == Some(2) && is_explained, "{output:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn warning_is_a_log_level_and_a_typo_is_rejected() -> anyhow::Result<()> {
    let cluster =
        Cluster::bootstrap_with(1, |config| config["log"]["level"] = json!("warning")).await?;
    let plan = SidecarSpec::client(NAMESPACE, "caller");
    let mut sidecar = Sidecar::prepare(&cluster, plan, |config| {
        config["log"] = json!("warning");
    })
    .await?;
    sidecar.restart().await?;
    sidecar.ready().await?;
    assert_eq!(
        client::get(sidecar.admin, "/log-level").await?.body.trim(),
        "warn"
    );

    // The outbound listener warns about a connection that was not redirected to it. It resets
    // the connection, possibly before `connect` returns.
    let _direct = tokio::net::TcpStream::connect(sidecar.outbound).await;
    check_logs_only_warnings(sidecar.process.as_ref(), "direct connection").await?;

    // The controller warns about a join token that is used a second time.
    let data = sidecar.config_path().with_file_name("data");
    sidecar
        .process
        .take()
        .context("the sidecar is not running")?
        .kill()
        .await?;
    std::fs::remove_dir_all(data)?;
    sidecar.restart().await?;
    check_logs_only_warnings(cluster.controllers[0].process.as_ref(), "already used").await?;

    let binaries = Binaries::get();
    check_rejects_typo(&binaries.controller(), &cluster.config_file("c1")).await?;
    check_rejects_typo(&binaries.proxy(), &sidecar.config_path()).await
}
