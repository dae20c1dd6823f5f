//! An autoscaling group from one image and one token, under a steady load.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::ensure;
use futures_util::future::try_join_all;
use maille_tests::application::Application;
use maille_tests::binaries::Binaries;
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::hosts::run_in_netns;
use maille_tests::mesh::{Mesh, NAMESPACE, policy, send_line};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{process, wait};
use serde_json::json;

use super::{GroupToken, TIMEOUT, apply_and_wait, await_endpoints, run};

const REQUEST_INTERVAL: Duration = Duration::from_millis(50);
/// A lease, and the time until the leader's decision has reached the client.
const FAILURE_WINDOW: Duration = Duration::from_secs(20);
const WAIT_RECOVERY: Duration = Duration::from_secs(90);
const CHECK_RECOVERY: Duration = Duration::from_secs(300);

struct Machine {
    application: Application,
    sidecar: Sidecar,
}

/// When a failed request was sent, and its error.
type Failures = Arc<Mutex<Vec<(Instant, String)>>>;

/// Starts machines whose config has no name and no labels, each under its own host name.
async fn boot(
    cluster: &Cluster,
    token: &GroupToken,
    numbers: impl Iterator<Item = u32>,
) -> anyhow::Result<Vec<Machine>> {
    let boot_one = async |number| {
        let name = format!("vm-{number}");
        let application = Application::start(&name).await?;
        let spec = SidecarSpec::server(NAMESPACE, &name, "http", application.address());
        let prepared = token.prepare(cluster, spec, |config| {
            config["workload"].as_object_mut().unwrap().remove("name");
            Sidecar::use_default_health_interval(config);
        });
        let mut sidecar = prepared.await?;
        let launcher = cluster.path().join(format!("boot-{name}"));
        let proxy = Binaries::get().proxy();
        let script = format!(
            "#!/bin/sh\nexec unshare --uts sh -c 'hostname {name}.example.com && exec \"$0\" \"$@\"' {} \"$@\"\n",
            proxy.display()
        );
        std::fs::write(&launcher, script)?;
        std::fs::set_permissions(&launcher, PermissionsExt::from_mode(0o755))?;
        sidecar.restart_as(&launcher).await?;
        sidecar.ready().await?;
        anyhow::Ok(Machine {
            application,
            sidecar,
        })
    };
    try_join_all(numbers.map(boot_one)).await
}

async fn shell(script: &str) -> anyhow::Result<()> {
    let output = process::run(Path::new("sh"), &["-ec", script], TIMEOUT).await?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(())
}

/// Returns the script that drops (`-A`) or restores (`-D`) all packets of a port.
fn blackhole(action: &str, port: u16) -> String {
    let rule = |side| format!("iptables {action} INPUT -p tcp {side} {port} -j DROP\n");
    rule("--dport") + &rule("--sport")
}

async fn send_for_ever(listen: std::net::SocketAddr, failures: Failures) {
    let mut ticker = tokio::time::interval(REQUEST_INTERVAL);
    loop {
        ticker.tick().await;
        let failures = failures.clone();
        tokio::spawn(async move {
            let sent_at = Instant::now();
            let response = send_line(listen, "GET /").await;
            if !response.as_ref().is_ok_and(|it| it.status == 200) {
                failures
                    .lock()
                    .unwrap()
                    .push((sent_at, format!("{response:?}")));
            }
        });
    }
}

async fn await_traffic(machines: &[Machine]) -> anyhow::Result<()> {
    let count = |machine: &Machine| machine.application.requests();
    let before = Vec::from_iter(machines.iter().map(count));
    wait::until("each machine serves requests", TIMEOUT, async || {
        let now = Vec::from_iter(machines.iter().map(count));
        let has_served = now.iter().zip(&before).all(|(now, before)| now > before);
        wait::ensure(has_served, format!("{now:?} after {before:?}"))
    })
    .await
}

#[test]
fn a_group_grows_loses_most_hosts_is_replaced_and_is_partitioned() {
    run_in_netns(async {
        let mut mesh = Mesh::start("http", &[]).await?;
        let token = GroupToken::create(&mesh.cluster, "").await?;
        let mut machines = boot(&mesh.cluster, &token, 0..2).await?;
        let listen = mesh.add_service("api", "api").await?;
        let cluster = &mesh.cluster;
        let failures = Failures::default();
        tokio::spawn(send_for_ever(listen, failures.clone()));

        machines.extend(boot(cluster, &token, 2..20).await?);
        await_endpoints(cluster, "api", &["healthy"; 20]).await?;
        await_traffic(&machines).await?;

        let lost_at = Instant::now();
        lose(machines.split_off(3)).await?;
        let change = policy("api", &json!({"timeout": "30s"}));
        let limit = WAIT_RECOVERY.saturating_sub(lost_at.elapsed());
        wait::until_slow("--wait succeeds", limit, async || {
            apply_and_wait(cluster, &change).await
        })
        .await?;
        await_endpoints(cluster, "api", &["healthy"; 3]).await?;

        let successors = boot(cluster, &token, 20..23).await?;
        await_traffic(&successors).await?;
        try_join_all(machines.into_iter().map(|machine| retire(cluster, machine))).await?;
        await_endpoints(cluster, "api", &["healthy"; 3]).await?;
        let limit = CHECK_RECOVERY.saturating_sub(lost_at.elapsed());
        wait::until_slow("check is clean", limit, async || {
            let report = Checker::for_hosts(cluster).run().await?;
            let warnings = report.names_with("warning");
            // This mesh has one controller.
            ensure!(report.passed && warnings == ["one-may-fail"], "{report:?}");
            Ok(())
        })
        .await?;

        let xds = cluster.controllers[0].address("xds").port();
        shell(&blackhole("-A", xds)).await?;
        await_endpoints(cluster, "api", &["silent"; 3]).await?;
        await_traffic(&successors).await?;
        shell(&blackhole("-D", xds)).await?;
        await_endpoints(cluster, "api", &["healthy"; 3]).await?;
        await_traffic(&successors).await?;

        // A request may have been in flight when the hosts were lost.
        let window = lost_at - Duration::from_secs(1)..lost_at + FAILURE_WINDOW;
        let mut failures = failures.lock().unwrap();
        println!("{} requests failed", failures.len());
        failures.retain(|(sent_at, _)| !window.contains(sent_at));
        ensure!(
            failures.is_empty(),
            "the loss was at {lost_at:?}: {failures:?}"
        );
        Ok(())
    });
}

/// Makes machines vanish, so that no client gets a reset.
async fn lose(machines: Vec<Machine>) -> anyhow::Result<()> {
    let ports = machines.iter().map(|machine| machine.sidecar.mesh.port());
    shell(&String::from_iter(ports.map(|port| blackhole("-A", port)))).await?;
    for mut machine in machines {
        machine.sidecar.process.take().unwrap().kill().await?;
    }
    Ok(())
}

async fn retire(cluster: &Cluster, mut machine: Machine) -> anyhow::Result<()> {
    let name = &machine.sidecar.plan.name;
    run(
        cluster,
        &format!("maintenance start {name} -n {NAMESPACE} --reason replaced"),
    )
    .await?;
    // Any further request would fail.
    machine.application.fail(true);
    machine
        .sidecar
        .process
        .take()
        .unwrap()
        .stop(TIMEOUT)
        .await?;
    Ok(())
}
