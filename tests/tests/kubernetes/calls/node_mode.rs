//! The node mode: running pods join and leave the mesh, and the daemon is upgraded and killed,
//! under strict mTLS and without a failed request.

mod full_tier;
mod long_connections;
mod missing_rules;
mod recording;
mod shop;

use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use maille_tests::kubernetes::{Kubernetes, caller, find_by_arguments, find_proxy};
use maille_tests::wait;
use rustix::process::{Signal, kill_process};

use super::getting_started::{NO_IDENTITY, identity, wait_for_responses};
use long_connections::LongConnections;
use missing_rules::Relay;
use shop::{SHOP, Shop, TIMEOUT};

const DAEMON: &str = "maille-proxy node daemon";

#[test]
fn running_pods_join_and_leave_and_outlive_their_daemon() -> anyhow::Result<()> {
    Kubernetes::exclusive(async |cluster| join_and_leave(cluster).await)
}

async fn join_and_leave(cluster: &Kubernetes) -> anyhow::Result<()> {
    let shop = Shop::deploy(cluster).await?;
    let server = long_connections::serve(&shop).await?;
    let mut early = LongConnections::open(&shop, server).await?;
    let relay = Relay::deploy(&shop).await?;
    enrol(&shop).await?;
    early.exchange().await?;
    let check = shop.checker();
    let report = check.passes("pods-enrolled").await?;
    report.expect("node-daemons-ready", "ok", &[])?;
    check
        .warns(
            "enrolment-complete",
            &["shop/db (plaintext connections: 2)"],
        )
        .await?;
    recording::record_if_requested(cluster).await?;
    check_isolation(cluster).await?;

    // A new pod, whose client keeps its connection.
    cluster
        .apply_in(SHOP, caller("steady", "api.shop:80", 20.0, false))
        .await?;
    wait_for_responses(cluster, [SHOP, "steady"], &identity(SHOP, "steady"), 0).await?;
    let mut meshed = LongConnections::open(&shop, server).await?;
    kill_daemon(cluster).await?;
    kill_proxy(&shop).await?;
    relay.check_missing_rules().await?;
    upgrade(&shop, &mut meshed).await?;
    let tally = shop.check_no_failures("steady").await?;
    ensure!(tally["identities"][NO_IDENTITY].is_null(), "{tally}");

    leave(&shop, LongConnections::open(&shop, server).await?).await?;
    early.exchange().await?;
    shop.check_no_failures("steady").await?;
    shop.check_no_failures("web").await?;
    shop.check_undisturbed().await
}

async fn enrol(shop: &Shop<'_>) -> anyhow::Result<()> {
    let start = Instant::now();
    shop.kubectl("label namespace shop maille.dev/sidecar=node")
        .await?;
    wait_for_responses(shop.cluster, [SHOP, "web"], &identity(SHOP, "web"), 0).await?;
    eprintln!(
        "from the label to the first mTLS request: {:.1?}",
        start.elapsed()
    );
    shop.wait_for_steps(&["enrolled"]).await?;
    eprintln!("until all pods were enrolled: {:.1?}", start.elapsed());
    let listed = shop
        .cluster
        .maille(&["proxies", "-n", SHOP, "-o", "wide"])
        .await?;
    ensure!(listed.contains("node daemon"), "{listed}");
    let log = shop
        .cluster
        .maille(&["proxy", "logs", "-n", SHOP, "--pod=db"])
        .await?;
    ensure!(
        log.contains("shop/db") && !log.contains("shop/idle"),
        "{log}"
    );
    let before = shop.check_no_failures("web").await?;
    let after = shop.check_no_failures("web").await?;
    let plaintext = [&before, &after].map(|it| &it["identities"][NO_IDENTITY]);
    ensure!(plaintext[0] == plaintext[1], "{before} {after}");
    Ok(())
}

/// Checks that a proxy has no privilege, and sees no other proxy's files or processes.
async fn check_isolation(cluster: &Kubernetes) -> anyhow::Result<()> {
    let process = format!("/proc/{}", find_proxy(cluster, SHOP, "db")?.as_raw_pid());
    let status = fs::read_to_string(format!("{process}/status"))?;
    for line in [
        "Uid:\t2740\t2740",
        "CapPrm:\t0000000000000000",
        "NoNewPrivs:\t1",
        "Seccomp:\t2",
    ] {
        ensure!(status.contains(line), "{line} is not in {status}");
    }
    let root = format!("{process}/root/");
    let keys = [
        &root,
        "-path",
        &format!("{root}proc"),
        "-prune",
        "-o",
        "-name",
        "token",
        "-print",
    ];
    let visible = cluster.on_node(Path::new("find"), &keys).await?;
    ensure!(visible.stdout.lines().count() == 1, "{visible:?}");
    let is_process = |it: &fs::DirEntry| it.file_name().to_string_lossy().parse::<u32>().is_ok();
    ensure!(
        fs::read_dir(format!("{root}proc"))?
            .flatten()
            .filter(is_process)
            .count()
            == 1
    );
    let list = [
        "--reuid=2740",
        "--regid=2740",
        "--clear-groups",
        "ls",
        "/run/maille-node/pods",
    ];
    let listed = cluster.on_node(Path::new("setpriv"), &list).await?;
    ensure!(listed.stderr.contains("Permission denied"), "{listed:?}");
    Ok(())
}

async fn kill_daemon(cluster: &Kubernetes) -> anyhow::Result<()> {
    let proxy = find_proxy(cluster, SHOP, "web")?;
    let old = find_by_arguments(cluster, DAEMON)
        .pop()
        .context("no daemon runs")?;
    kill_process(old, Signal::KILL)?;
    wait::until("the daemon restarts", TIMEOUT, async || {
        wait::ensure(
            find_by_arguments(cluster, DAEMON)
                .iter()
                .any(|it| *it != old),
            "none runs",
        )
    })
    .await?;
    ensure!(find_proxy(cluster, SHOP, "web")? == proxy);
    Ok(())
}

async fn kill_proxy(shop: &Shop<'_>) -> anyhow::Result<()> {
    let (old, address) = (
        find_proxy(shop.cluster, SHOP, "idle")?,
        shop.address("idle", 8080).await?,
    );
    kill_process(old, Signal::KILL)?;
    let start = Instant::now();
    wait::until("a new proxy serves", TIMEOUT, async || {
        ensure!(find_proxy(shop.cluster, SHOP, "idle")? != old);
        let response = shop.get_from("db", address).await?;
        ensure!(response.contains(&identity(SHOP, "default")), "{response}");
        Ok(())
    })
    .await?;
    eprintln!("a killed proxy served again after {:.2?}", start.elapsed());
    Ok(())
}

/// The old proxies keep their connections until the drain ends, and then their pod exits.
async fn upgrade(shop: &Shop<'_>, connections: &mut LongConnections) -> anyhow::Result<()> {
    let cluster = shop.cluster;
    let old = find_by_arguments(cluster, DAEMON);
    cluster
        .apply(&cluster.node_daemon_manifests("drainSeconds=600").await?)
        .await?;
    wait::until_slow("the old pod is terminating", TIMEOUT, async || {
        let pods = shop.kubectl("get pods -n maille-node").await?;
        ensure!(pods.contains("Terminating"), "{pods}");
        Ok(())
    })
    .await?;
    shop.check_no_failures("web").await?;
    connections.exchange().await?;
    wait::until("the old daemon exits", TIMEOUT, async || {
        let running = find_by_arguments(cluster, DAEMON);
        wait::ensure(running.len() == 1 && running != old, format!("{running:?}"))
    })
    .await?;
    ensure!(
        connections.exchange().await.is_err(),
        "the connections did not use the old proxies"
    );
    Ok(())
}

async fn leave(shop: &Shop<'_>, mut connections: LongConnections) -> anyhow::Result<()> {
    let start = Instant::now();
    shop.kubectl("label namespace shop maille.dev/sidecar-")
        .await?;
    shop.wait_for_steps(&["leaving", ""]).await?;
    eprintln!("until all pods were leaving: {:.1?}", start.elapsed());
    shop.check_no_failures("web").await?;
    connections.exchange().await?;
    drop(connections);
    shop.wait_for_steps(&[""]).await?;
    shop.check_nothing_is_left().await
}
