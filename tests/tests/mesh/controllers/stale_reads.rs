//! Without a quorum, a controller returns the data that it had, or says that it has none.

use std::time::Duration;

use anyhow::ensure;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{NAMESPACE, service};
use maille_tests::process::ProcessOutput;
use maille_tests::wait;
use tonic::{Code, Status};
use xds_api::generated::maille::v1 as api;

/// A controller starts within a second on an idle machine.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the names of the services at the first controller, by a stale read.
async fn stale_read(cluster: &Cluster) -> anyhow::Result<Result<Vec<String>, Status>> {
    let request = api::GetRequest {
        kind: "Service".into(),
        namespace: NAMESPACE.into(),
        consistency: api::Consistency::Stale.into(),
        ..Default::default()
    };
    let response = cluster.admin(0).await?.get(request).await;
    let objects = response.map(|response| response.into_inner().objects);
    Ok(objects.map(|objects| objects.into_iter().map(|object| object.name).collect()))
}

async fn save_snapshot(cluster: &Cluster, name: &str) -> anyhow::Result<ProcessOutput> {
    let file = cluster.path().join(name);
    let file = file.to_string_lossy();
    cluster.cli(&["snapshot", "save", &file]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_young_cluster_keeps_its_data_through_kill_9() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let saved = save_snapshot(&cluster, "current").await?;
    ensure!(
        saved.code == Some(0) && saved.stderr.is_empty(),
        "{saved:?}"
    );
    let yaml = service("kept", "a", "http").to_string();
    cluster.apply(&yaml).await?;
    cluster.converged().await?;
    for index in 0..3 {
        cluster.kill(index).await?;
    }
    cluster.start(0)?;
    // The first successful response must be right, however early it comes.
    let names = wait::until("a stale read succeeds", START_TIMEOUT, async || {
        anyhow::Ok(stale_read(&cluster).await??)
    });
    assert_eq!(names.await?, ["kept"]);

    let saved = save_snapshot(&cluster, "stale").await?;
    let has_warned = saved.stderr.contains("may lack the latest writes");
    ensure!(saved.code == Some(0) && has_warned, "{saved:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_without_data_rejects_stale_reads() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    for index in 0..3 {
        cluster.kill(index).await?;
    }
    // As after a power cut: the log has entries, but none is known to be committed.
    std::fs::remove_dir_all(cluster.controllers[0].data_dir().join("tables"))?;
    cluster.start(0)?;
    wait::until("the controller is a member", START_TIMEOUT, async || {
        let mut admin = cluster.admin(0).await?;
        anyhow::Ok(admin.members(api::MembersRequest {}).await?)
    })
    .await?;

    let error = stale_read(&cluster).await?.unwrap_err();
    assert_eq!(error.code(), Code::Unavailable);
    ensure!(error.message().contains("has no data yet"), "{error}");
    let saved = save_snapshot(&cluster, "empty").await?;
    let is_rejected = saved.code != Some(0) && saved.stderr.contains("has no data yet");
    ensure!(is_rejected, "{saved:?}");
    ensure!(!cluster.path().join("empty").exists());
    Ok(())
}
