//! Scheduled backups on hosts: the systemd unit's command, retention, and the last backup's age.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, repository};
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::{process, wait};
use serde_json::{Value, json};

/// Covers an election on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the unit's command with `KEEP=2` at the first controller, and returns the new file.
async fn run_unit(cluster: &Cluster, directory: &Path) -> anyhow::Result<PathBuf> {
    let unit = fs::read_to_string(repository("controller/packaging/maille-backup.service"))?;
    let line = unit
        .lines()
        .find_map(|it| it.strip_prefix("ExecStart=/usr/bin/maille "));
    let controller = &cluster.controllers[0];
    let socket = controller.config["adminSocket"].as_str();
    let socket = socket.map_or(controller.data_dir().join("admin.sock"), PathBuf::from);
    let words = line.context("no command")?.split(' ').chain(["-ojson"]);
    let words = words.map(|word| match word {
        "/run/maille/admin.sock" => socket.as_path(),
        "${DIRECTORY}" => directory,
        "${KEEP}" => Path::new("2"),
        _ => Path::new(word),
    });
    let output = process::run(&Binaries::get().cli(), &Vec::from_iter(words), TIMEOUT).await?;
    ensure!(output.code == Some(0), "{output:?}");
    let saved: Value = serde_json::from_str(&output.stdout)?;
    Ok(saved["file"].as_str().context("no file")?.into())
}

/// Waits until the running controllers agree on the last backup's time, and returns it.
async fn last_backup(cluster: &Cluster) -> anyhow::Result<u64> {
    wait::until("all report one backup", TIMEOUT, async || {
        let mut times = Vec::new();
        for index in cluster.running() {
            times.push(
                cluster.controllers[index]
                    .gauge("backup_timestamp_seconds")
                    .await?,
            );
        }
        ensure!(
            times.iter().all(|it| *it > 0 && *it == times[0]),
            "{times:?}"
        );
        anyhow::Ok(times[0])
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_complete_backups_count_and_their_time_survives_restarts() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let (check, directory) = (Checker::for_hosts(&cluster), tempfile::tempdir()?);
    let path = directory.path().to_string_lossy();
    let unwritten = cluster
        .cli(&["snapshot", "save", &format!("{path}/a/b")])
        .await?;
    ensure!(unwritten.stderr.contains("cannot write"), "{unwritten:?}");
    let report = check.passes("backup-recent").await?;
    report.expect("backup-recent", "ok", &["no backup"])?;
    let limit = cluster.controllers[0]
        .gauge("backup_max_age_seconds")
        .await?;
    assert_eq!(limit, 26 * 3600);

    let file = run_unit(&cluster, directory.path()).await?;
    let inspected = cluster
        .cli(&["snapshot", "inspect", &file.to_string_lossy()])
        .await?;
    ensure!(inspected.code == Some(0), "{inspected:?}");
    let config = cluster.config_file("c1");
    let rejected = cluster
        .cli(&["snapshot", "inspect", &config.to_string_lossy()])
        .await?;
    ensure!(rejected.stderr.contains("is not a Maille"), "{rejected:?}");
    let report = check.passes("backup-recent").await?;
    report.expect("backup-recent", "ok", &["the last backup is"])?;
    let time = last_backup(&cluster).await?;

    cluster.kill(1).await?;
    cluster.kill(2).await?;
    // This also moves the time from the first controller's log into its snapshot.
    let stale = cluster.path().join("stale");
    cluster
        .cli(&["snapshot", "save", &stale.to_string_lossy()])
        .await?;
    ensure!(stale.exists());
    let failed = cluster
        .cli(&["snapshot", "backup", "--keep=1", "--timeout=8s", &path])
        .await?;
    ensure!(failed.code != Some(0), "{failed:?}");
    ensure!(file.exists() && fs::read_dir(&directory)?.count() == 1);

    cluster.kill(0).await?;
    for index in 0..3 {
        cluster.start(index)?;
    }
    cluster.ready().await?;
    assert_eq!(last_backup(&cluster).await?, time);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_manual_snapshot_counts_until_it_is_too_old() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap_with(1, |it| it["backupMaxAge"] = json!("1s")).await?;
    let check = Checker::for_hosts(&cluster);
    check.warns("backup-recent", &["no backup"]).await?;
    let file = cluster.path().join("manual");
    cluster
        .cli(&["snapshot", "save", &file.to_string_lossy()])
        .await?;
    last_backup(&cluster).await?;
    check
        .warns("backup-recent", &["the last backup is"])
        .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_deletes_only_this_meshs_oldest_backups() -> anyhow::Result<()> {
    let (cluster, directory) = (Cluster::bootstrap(1).await?, tempfile::tempdir()?);
    let directory = directory.path();
    let own = cluster.controllers[0].gauge("mesh_incarnation").await?;
    let unrelated = [
        "maille-1-2020-01-01T00-00-00.000Z.snapshot",
        &format!("maille-{own}-1-before-upgrade.snapshot"),
        ".maille-partial-current",
    ]
    .map(|name| directory.join(name));
    for file in &unrelated {
        File::create(file)?;
    }
    let abandoned = directory.join(".maille-partial-old");
    File::create(&abandoned)?.set_modified(SystemTime::UNIX_EPOCH)?;
    let run = async || run_unit(&cluster, directory).await;
    let files = [abandoned, run().await?, run().await?, run().await?];
    assert_eq!(
        files.each_ref().map(|it| it.exists()),
        [false, false, true, true]
    );

    // The unit has no credentials that a rotation could invalidate.
    let rotated = cluster.cli(&["ca", "rotate-secrets"]).await?;
    ensure!(rotated.code == Some(0), "{rotated:?}");
    let check = Checker::for_hosts(&cluster);
    check
        .warns("backup-recent", &["predates the rotation of the secrets"])
        .await?;

    let first = run().await?.to_string_lossy().into_owned();
    check.passes("backup-recent").await?;
    let series = &first[..first.len() - "2020-01-01T00-00-00.000Z.snapshot".len()];
    let backup_of = |year| format!("{series}{year}-01-01T00-00-00.000Z.snapshot");

    // A backup that cannot be deleted costs no newer one, however often the job is retried.
    fs::create_dir(backup_of(2000))?;
    ensure!(run().await.is_err() && run().await.is_err() && Path::new(&first).exists());
    fs::remove_dir(backup_of(2000))?;

    // As after a wrong clock.
    for year in [2998, 2999] {
        File::create(backup_of(year))?;
    }
    ensure!(run().await?.exists() && unrelated.iter().all(|it| it.exists()));
    ensure!(
        files[2..].iter().all(|it| it.exists()),
        "the old key has lost its backups"
    );
    Ok(())
}
