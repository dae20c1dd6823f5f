//! Upgrades of a running mesh from the binaries of the last release, which `tests/peers/fetch
//! released` builds from the git history.

mod check;
mod configuration;
mod new_kinds;
mod protocol;
mod traffic;

use std::time::Duration;

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::wait;

/// The feature level of the last release.
const RELEASED_LEVEL: u32 = 1;
/// All members must support a level for a minute before it rises.
const RAISE_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts three controllers of the last release.
async fn released_cluster() -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::prepare(3, |_| ()).await?;
    for index in 0..3 {
        cluster.start_binary(index, &Binaries::released().controller())?;
    }
    cluster.ready().await?;
    Ok(cluster)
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

async fn wait_for_level(cluster: &mut Cluster, level: u32) -> anyhow::Result<()> {
    wait::until("the feature level is reached", RAISE_TIMEOUT, async || {
        let statuses = cluster.statuses().await?;
        let levels: Vec<u32> = statuses.iter().map(|status| status.feature_level).collect();
        ensure!(levels == [level; 3], "{levels:?}");
        Ok(())
    })
    .await
}
