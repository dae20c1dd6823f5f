//! `maille maintenance`, and the deletion of silent hosts.

use anyhow::ensure;
use maille_tests::check::Checker;
use maille_tests::mesh::{Mesh, NAMESPACE, await_ok, send_line};
use maille_tests::wait;

use super::{TIMEOUT, apply_and_wait, await_endpoints, labelled, run, status};

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_waits_for_requests_survives_restarts_and_is_shown() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["api"]).await?;
    let listen = mesh.add_service("api", "api").await?;
    let application = mesh.application("api");
    let served = application.requests();
    application.hold(true);
    let held = tokio::spawn(send_line(listen, "GET /"));
    wait::until("the request arrives", TIMEOUT, async || {
        wait::ensure(application.requests() > served, "it has not")
    })
    .await?;

    let start = [
        "maintenance",
        "start",
        "api",
        "-n",
        NAMESPACE,
        "--reason",
        "new kernel",
    ];
    let output = mesh
        .cluster
        .cli(&[&start[..], &["--wait", "1s"]].concat())
        .await?;
    ensure!(output.code == Some(1), "{output:?}");
    for text in [
        "last healthy endpoint of Service shop/api",
        "with 1 request",
    ] {
        ensure!(output.stderr.contains(text), "{output:?}");
    }
    application.hold(false);
    ensure!(held.await??.status == 200);
    let output = mesh.cluster.cli(&start).await?;
    ensure!(output.code == Some(0), "{output:?}");

    mesh.cluster.kill(0).await?;
    mesh.cluster.start(0)?;
    mesh.cluster.ready().await?;
    let sidecar = &mut mesh.servers.get_mut("api").unwrap().sidecar;
    sidecar.process.take().unwrap().stop(TIMEOUT).await?;
    let stopped = status(&mesh.cluster, "workload", "api").await?;
    ensure!(
        stopped["maintenance"]["reason"] == "new kernel",
        "{stopped}"
    );
    sidecar.restart().await?;
    sidecar.ready().await?;
    ensure!(send_line(listen, "GET /").await?.status == 503);
    for line in [
        "get workloads -o wide",
        "describe service api",
        "why --from caller http://api.shop/",
    ] {
        let arguments = Vec::from_iter(line.split(' ').chain(["-n", NAMESPACE]));
        let output = mesh.cluster.cli(&arguments).await?;
        ensure!(output.stdout.contains("new kernel"), "{line}: {output:?}");
    }

    run(
        &mesh.cluster,
        &format!("maintenance end api -n {NAMESPACE}"),
    )
    .await?;
    await_ok(listen).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_silent_last_resort_blocks_no_wait_and_can_be_deleted() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["api"]).await?;
    mesh.add_service("api", "api").await?;
    let mut server = mesh.servers.remove("api").unwrap();
    server.sidecar.process.take().unwrap().kill().await?;
    let cluster = &mesh.cluster;
    await_endpoints(cluster, "api", &["silent"]).await?;
    apply_and_wait(cluster, &labelled("other", &serde_json::json!({}))).await?;
    let checker = Checker::for_hosts(cluster);
    checker
        .fails("proxies-connected", &["shop/api (silent"])
        .await?;

    run(cluster, &format!("delete workload api -n {NAMESPACE}")).await?;
    await_endpoints(cluster, "api", &[]).await?;
    checker.passes("proxies-connected").await.map(drop)
}
