//! Controllers that are down, lagging, or from different clusters.

use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::check::Checker;
use maille_tests::cluster::{self, Cluster};
use maille_tests::mesh::service;
use maille_tests::wait;
use rustix::process::{Pid, Signal, kill_process};
use xds_api::maille::v1 as api;

/// The lag, in log entries, above which `members-current` fails.
const MAX_LAG: u64 = 1_000;
/// Concurrent writers, which share a disk sync.
const WRITERS: usize = 20;

fn socket(cluster: &Cluster, index: usize) -> std::path::PathBuf {
    cluster.controllers[index].data_dir().join("admin.sock")
}

/// Appends more than `MAX_LAG` entries to the log.
async fn write_many(cluster: &Cluster, leader: usize) -> anyhow::Result<()> {
    let admin = cluster.admin(leader).await?;
    let last_log = async || {
        let health = admin.clone().health(api::HealthRequest::default()).await?;
        anyhow::Ok(health.into_inner().status.context("a status")?.last_log)
    };
    let object = service("busy", "busy", "http").to_string();
    let target = last_log().await? + MAX_LAG;
    while last_log().await? <= target {
        let write = async |_| cluster::apply(&mut admin.clone(), &object).await;
        try_join_all((0..WRITERS).map(write)).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_controllers_fail_the_right_checks_and_leave_no_false_ok() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let check = Checker::for_hosts(&cluster);
    check.passes("same-mesh").await?;
    let healthy = check.passes("one-may-fail").await?;
    ensure!(healthy.passed, "{healthy:#?}");

    let leader = cluster.ready().await?;
    let (first, second) = ((leader + 1) % 3, (leader + 2) % 3);
    // A follower cannot tell which members are reachable, and must not claim that none is.
    let by_follower = Checker::new("--socket", &socket(&cluster, first));
    let partial = by_follower.passes("one-leader").await?;
    ensure!(partial.passed, "{partial:#?}");
    partial.expect("members-reachable", "unknown", &["only the leader"])?;
    partial.expect("disk-space", "unknown", &["do not include"])?;

    let name = cluster.controllers[first].name.clone();
    let address = cluster.controllers[first].address("admin").to_string();
    cluster.kill(first).await?;
    check.fails("controllers-answer", &[&address]).await?;
    check.fails("members-reachable", &[&name]).await?;
    let degraded = check.warns("one-may-fail", &["2 of 3"]).await?;
    degraded.expect("keys-unsealed", "unknown", &[&name])?;
    write_many(&cluster, leader).await?;
    check.fails("members-current", &[&name]).await?;

    // The survivor still claims to be the leader. The very next check must not trust that.
    cluster.kill(second).await?;
    let lost = check.run().await?;
    lost.expect(
        "one-leader",
        "failed",
        &["cannot reach a leader with a quorum"],
    )?;
    lost.expect("one-may-fail", "failed", &["already lost"])?;
    ensure!(
        lost.names_with("ok") == ["administrator-valid"],
        "{lost:#?}"
    );

    // After a restart it cannot get an issuing certificate, although its key is correct.
    cluster.kill(leader).await?;
    cluster.start(leader)?;
    let restarted = check.fails("one-leader", &["quorum"]).await?;
    restarted.expect("keys-unsealed", "unknown", &["without a quorum"])?;

    cluster.kill(leader).await?;
    let none = check.with_args(&["--timeout=1"]).run().await?;
    ensure!(none.checks.len() == healthy.checks.len(), "{none:#?}");
    ensure!(
        none.names_with("ok") == ["administrator-valid"],
        "{none:#?}"
    );
    Ok(())
}

/// Freezes the leader until another leads, or for `limit`. Returns whether it was replaced.
async fn freeze_leader(cluster: &mut Cluster, limit: Duration) -> anyhow::Result<bool> {
    let leader = cluster.ready().await?;
    let name = &cluster.controllers[leader].name;
    let pid = Pid::from_raw(cluster.controllers[leader].pid()?.try_into()?).context("a PID")?;
    kill_process(pid, Signal::STOP)?;
    let replaced = wait::until("another controller leads", limit, async || {
        let status = cluster.status((leader + 1) % 3).await?;
        ensure!(!status.leader.is_empty() && status.leader != *name);
        Ok(())
    });
    let is_replaced = replaced.await.is_ok();
    kill_process(pid, Signal::CONT)?;
    Ok(is_replaced)
}

#[tokio::test(flavor = "multi_thread")]
async fn frequent_elections_are_reported_and_longer_timers_prevent_them() -> anyhow::Result<()> {
    let mut starved = Cluster::bootstrap(3).await?;
    for _ in 0..3 {
        ensure!(freeze_leader(&mut starved, Duration::from_secs(30)).await?);
    }
    let check = Checker::for_hosts(&starved);
    check.warns("leader-stable", &["raftMultiplier"]).await?;
    drop(starved);

    let mut patient = Cluster::bootstrap_with(3, |it| it["raftMultiplier"] = 10.into()).await?;
    ensure!(!freeze_leader(&mut patient, Duration::from_millis(1_500)).await?);
    Checker::for_hosts(&patient)
        .passes("leader-stable")
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn controllers_with_different_states_are_reported() -> anyhow::Result<()> {
    let (one, other) = tokio::try_join!(Cluster::bootstrap(1), Cluster::bootstrap(1))?;
    let second = socket(&other, 0).display().to_string();
    let check = Checker::new("--socket", &socket(&one, 0)).with_args(&["--socket", &second]);
    check.fails("one-cluster", &["different clusters"]).await?;

    // Write to the cluster with the lower mesh index until both indexes are equal.
    let mut indices = [0, 1];
    let mut writes = 0;
    while indices[0] != indices[1] {
        writes += 1;
        ensure!(writes < 100, "the indices never meet: {indices:?}");
        let behind = usize::from(indices[1] < indices[0]);
        let object = service(&format!("s{writes}"), "app", "http").to_string();
        indices[behind] = [&one, &other][behind].apply(&object).await?;
    }
    let index = format!("different state at mesh index {}", indices[0]);
    check.fails("same-mesh", &[&index]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_never_formed_is_reported_once_and_without_retries() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(3, |_| ()).await?;
    cluster.start(0)?;
    // A single call that is retried until this timeout would outlast the command's limit.
    let arguments = ["check", "--wait=0", "--timeout=1h"];
    let output = wait::until_slow("c1 responds", Duration::from_secs(60), async || {
        let output = cluster.cli(&arguments).await?;
        ensure!(output.stdout.contains("\none-leader "), "{output:?}");
        Ok(output)
    })
    .await?;
    let problems = output
        .stdout
        .lines()
        .skip(1)
        .filter(|line| !line.contains(" ok "));
    let names = Vec::from_iter(problems.flat_map(|line| line.split(' ').next()));
    ensure!(names == ["controllers-respond", "one-leader"], "{output:?}");
    ensure!(
        output.code == Some(1) && output.stderr.contains("--all"),
        "{output:?}"
    );
    Ok(())
}
