//! Upgrades of a running mesh from the binaries of the last release, which `tests/peers/fetch
//! released` builds from the git history.

mod backups;
mod balancing;
mod check;
mod configuration;
mod finalize;
mod guard;
mod guides;
mod protocol;
mod reports;
mod rollback;
mod traffic;
mod unserved;

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, Release};
use maille_tests::cluster::Cluster;
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};
use xds_api::node::LEVEL;

/// The release that the tests upgrade from.
const RELEASE: Release = Release::LAST;
/// For every controller to apply a new level.
const RAISE_TIMEOUT: Duration = Duration::from_secs(30);
/// For a controller to find that it cannot read its log.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Starts three controllers of a release.
async fn released_cluster(release: Release) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::prepare(3, |_| ()).await?;
    for index in 0..3 {
        cluster.start_binary(index, &Binaries::released(release).controller())?;
    }
    cluster.ready().await?;
    Ok(cluster)
}

/// Starts a sidecar or a gateway from these binaries. It drains with the product's defaults.
async fn start_sidecar(
    cluster: &Cluster,
    plan: SidecarSpec,
    binaries: &Binaries,
) -> anyhow::Result<Sidecar> {
    let default_drain = |config: &mut Value| {
        if let Some(fields) = config.as_object_mut() {
            fields.retain(|name, _| !name.starts_with("drain"));
        }
    };
    let mut sidecar = Sidecar::prepare(cluster, plan, default_drain).await?;
    sidecar.restart_as(&binaries.proxy()).await?;
    sidecar.ready().await?;
    Ok(sidecar)
}

/// Restarts one controller with other binaries, and waits until it has caught up.
async fn replace(cluster: &mut Cluster, index: usize, to: &Binaries) -> anyhow::Result<()> {
    cluster.stop(index).await?;
    cluster.start_binary(index, &to.controller())?;
    cluster.ready().await.map(drop)
}

/// Restarts the controllers one by one with other binaries.
async fn replace_all(cluster: &mut Cluster, to: &Binaries) -> anyhow::Result<()> {
    for index in 0..cluster.controllers.len() {
        replace(cluster, index, to).await?;
    }
    Ok(())
}

/// Finalizes an upgrade, and waits until every controller is at the current level.
async fn finalize(cluster: &mut Cluster) -> anyhow::Result<()> {
    let output = cluster.cli(&["upgrade", "finalize"]).await?;
    ensure!(output.code == Some(0), "{output:?}");
    wait_for_level(cluster, LEVEL).await
}

async fn wait_for_level(cluster: &mut Cluster, level: u32) -> anyhow::Result<()> {
    wait::until("the feature level is reached", RAISE_TIMEOUT, async || {
        let statuses = cluster.statuses().await?;
        let levels: Vec<u32> = statuses.iter().map(|status| status.feature_level).collect();
        ensure!(levels == [level; 3], "{levels:?}");
        Ok(())
    })
    .await
}

/// Returns the reason with which a released controller exits once the upgrade is finalized.
fn unknown_level_message() -> String {
    format!("feature level {LEVEL} is unknown to this version")
}

/// Checks that a released controller exits with the reason, and then restores the current one.
async fn check_rollback_is_refused(cluster: &mut Cluster) -> anyhow::Result<()> {
    cluster.stop(1).await?;
    cluster.start_binary(1, &Binaries::released(RELEASE).controller())?;
    let process = cluster.controllers[1].process.as_mut().context("started")?;
    let status = process.wait_exit(EXIT_TIMEOUT).await?;
    let log = process.log();
    ensure!(
        !status.success() && log.contains(&unknown_level_message()),
        "{status}: {log}"
    );
    cluster.start(1)?;
    cluster.ready().await.map(drop)
}

/// Returns the stored part of each object in the output of `maille get -o json`.
fn stored_objects(output: &str) -> anyhow::Result<Vec<Value>> {
    let list: Value = serde_json::from_str(output)?;
    let items = list["items"].as_array().context("a list has items")?;
    let stored = |item: &Value| json!([item["kind"], item["metadata"], item["spec"]]);
    Ok(items.iter().map(stored).collect())
}
