//! Controllers that must refuse to start, with an actionable error: on another cluster's disk, a
//! port in use, a duplicate name or a corrupt log.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::mesh::service;
use maille_tests::{process, wait};
use serde_json::json;

/// A process that refuses to start exits quickly.
const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
/// A log segment's records start after a header page.
const SEGMENT_HEADER: usize = 4096;

/// Starts a controller and expects it to exit with `expected` in its log.
async fn expect_exit(cluster: &mut Cluster, index: usize, expected: &[&str]) -> anyhow::Result<()> {
    // Skip the log of earlier runs with the same name.
    let earlier = cluster
        .path()
        .join(format!("{}.log", cluster.controllers[index].name));
    let earlier = std::fs::read_to_string(earlier).map_or(0, |log| log.len());
    cluster.start(index)?;
    let mut process = cluster.controllers[index]
        .process
        .take()
        .context("the controller did not start")?;
    let status = process.wait_exit(EXIT_TIMEOUT).await?;
    let log = process.log().split_off(earlier);
    ensure!(
        !status.success(),
        "the process exited successfully\n{}",
        process.tail()
    );
    for expected in expected {
        ensure!(
            log.contains(expected),
            "`{expected}` is not in\n{}",
            process.tail()
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_data_directory_and_a_busy_port_are_rejected() -> anyhow::Result<()> {
    // Another cluster's data directory.
    let mut first = Cluster::bootstrap(1).await?;
    first
        .apply(&service("kept", "a", "http").to_string())
        .await?;
    first.stop(0).await?;
    let mut second = Cluster::prepare(1, |_| ()).await?;
    copy(
        &first.controllers[0].data_dir(),
        &second.controllers[0].data_dir(),
    )?;
    expect_exit(&mut second, 0, &["belongs to cluster", "set dataDir to"]).await?;
    // The first cluster is unaffected.
    first.start(0)?;
    first.ready().await?;
    ensure!(first.status(0).await?.objects.values().sum::<u64>() > 0);

    // A port in use.
    let mut third = Cluster::prepare(1, |_| ()).await?;
    let port = third.controllers[0].address("xds");
    let _taken = std::net::TcpListener::bind(port)?;
    expect_exit(&mut third, 0, &[&port.to_string(), "in use", "listen.xds"]).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_controllers_with_one_name_are_rejected() -> anyhow::Result<()> {
    let mut cluster = Cluster::prepare(3, |_| ()).await?;
    for index in [0, 1] {
        cluster.start(index)?;
    }
    wait::until("the first two see each other", EXIT_TIMEOUT, async || {
        let logs = cluster
            .controllers
            .iter()
            .filter_map(|controller| controller.process.as_ref());
        let logs: Vec<String> = logs.map(process::Process::log).collect();
        let is_waiting = logs
            .iter()
            .any(|log| log.contains("waiting for 1 more of the expected controllers"));
        ensure!(is_waiting, "{}", logs.join("\n---\n"));
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    // The third claims the first's name.
    let original = cluster.controllers[2].config.clone();
    let mut config = original.clone();
    config["name"] = json!("c1");
    std::fs::write(cluster.config_file("c3"), format!("{config:#}"))?;
    let first = cluster.controllers[0].address("peers").to_string();
    expect_exit(
        &mut cluster,
        2,
        &["`c1`", &first, "give each its own `name`"],
    )
    .await?;
    // The other two are unaffected, and bootstrap the cluster with it once it has its own name.
    std::fs::write(cluster.config_file("c3"), format!("{original:#}"))?;
    cluster.start(2)?;
    cluster.ready().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_corrupt_log_stops_only_its_own_controller() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let leader = cluster.ready().await?;
    for number in 0..20 {
        cluster
            .apply(&service(&format!("s-{number}"), "a", "http").to_string())
            .await?;
    }
    cluster.converged().await?;
    let victim = (leader + 1) % 3;
    cluster.stop(victim).await?;
    let segment = segment(&cluster.controllers[victim].data_dir())?;
    let name = segment
        .file_name()
        .context("a name")?
        .to_string_lossy()
        .into_owned();
    let intact = std::fs::read(&segment)?;
    let last = intact
        .iter()
        .rposition(|byte| *byte != 0)
        .context("an empty segment")?;
    let flip_byte = |offset: usize| {
        let mut bytes = intact.clone();
        bytes[offset] ^= 0x40;
        std::fs::write(&segment, bytes)
    };
    // Corrupt a middle record and the last one. After a clean shutdown, the high-water mark covers
    // both.
    for offset in [SEGMENT_HEADER + (last - SEGMENT_HEADER) / 2, last] {
        flip_byte(offset)?;
        expect_exit(
            &mut cluster,
            victim,
            &["corrupt", &name, "controller token"],
        )
        .await
        .with_context(|| format!("byte {offset} of {last}"))?;
    }
    cluster
        .apply(&service("after", "a", "http").to_string())
        .await?;
    // A byte after the records looks like a torn write. It was never acknowledged, so the
    // controller starts.
    flip_byte(last + 100)?;
    cluster.start(victim)?;
    cluster.ready().await?;
    cluster.converged().await?;
    let log = cluster.controllers[victim]
        .process
        .as_ref()
        .context("the controller is not running")?
        .log();
    ensure!(log.contains("removed a torn write"), "{log}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_of_a_disk_is_rejected() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let victim = (cluster.ready().await? + 1) % 3;
    let data = cluster.controllers[victim].data_dir();
    let older = cluster.path().join("older");
    cluster.stop(victim).await?;
    copy(&data, &older)?;
    cluster.start(victim)?;
    cluster.ready().await?;
    for name in ["first", "second"] {
        let text = service(name, "a", "http").to_string();
        cluster.apply(&text).await?;
        cluster.converged().await?;
    }
    cluster.stop(victim).await?;
    std::fs::remove_dir_all(&data)?;
    std::fs::rename(&older, &data)?;
    expect_exit(&mut cluster, victim, &["an older copy", "members remove"]).await?;
    // Restart every member that saw the victim, to check that its match index is passed on to the
    // next leader.
    let leader = cluster.ready().await?;
    let mut others = cluster.running();
    others.sort_by_key(|other| *other == leader);
    for other in others {
        cluster.stop(other).await?;
        cluster.start(other)?;
        cluster.ready().await?;
    }
    expect_exit(&mut cluster, victim, &["an older copy", "members remove"]).await
}

/// Returns the log's first segment, which holds everything that a short test writes.
fn segment(data: &Path) -> anyhow::Result<PathBuf> {
    let mut found: Vec<PathBuf> = Vec::new();
    let mut directories = vec![data.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                directories.push(entry.path());
            } else if entry
                .path()
                .extension()
                .is_some_and(|extension| extension == "log")
            {
                found.push(entry.path());
            }
        }
    }
    found.sort();
    found
        .into_iter()
        .next()
        .with_context(|| format!("no segment below {}", data.display()))
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        let kind = entry.file_type()?;
        if kind.is_dir() {
            copy(&entry.path(), &target)?;
        } else if kind.is_file() {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}
