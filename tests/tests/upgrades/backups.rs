//! A directory of backups that the last release has filled, before the upgrade is finalized.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::clock::SkewedProgram;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::NAMESPACE;
use maille_tests::sidecar::SidecarSpec;
use maille_tests::{process, tier, wait};
use serde_json::Value;

use super::{RELEASE, start_sidecar};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Longer than the lifetime of a certificate.
const TWO_DAYS: i64 = 48 * 3600;

/// Runs a command at the controller's socket, which does not depend on the clock.
async fn run(binaries: &Binaries, cluster: &Cluster, line: &[&str]) -> anyhow::Result<Value> {
    let socket = cluster.controllers[0].data_dir().join("admin.sock");
    let socket = format!("--socket={}", socket.display());
    let arguments = [&[socket.as_str(), "-ojson"], line].concat();
    let output = process::run(&binaries.cli(), &arguments, TIMEOUT).await?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(serde_json::from_str(&output.stdout)?)
}

/// Restores a backup from standard input, and returns the first record of the verified log.
async fn restore(binaries: &Binaries, old: &Cluster, file: &Path) -> anyhow::Result<u64> {
    let secrets = old.controllers[0].config["secrets"].as_str();
    let mut cluster = Cluster::prepare_for_restore(1, secrets.unwrap_or_default().as_ref()).await?;
    let config = format!("--config={}", cluster.config_file("c1").display());
    let arguments = ["restore", &config, "--snapshot=-"];
    let output = process::run_with_stdin(file, &binaries.controller(), &arguments, TIMEOUT).await?;
    ensure!(output.code == Some(0), "{output:?}");
    cluster.start_binary(0, &binaries.controller())?;
    cluster.ready().await?;
    let verified = run(binaries, &cluster, &["ca", "verify"]).await?;
    Ok(verified["first"].as_u64().unwrap_or_default())
}

#[tokio::test(flavor = "multi_thread")]
async fn both_releases_restore_every_backup_after_a_takeover() -> anyhow::Result<()> {
    let released = Binaries::released(RELEASE);
    let mut cluster = Cluster::prepare(1, |_| ()).await?;
    let Some(controller) = SkewedProgram::new(&released.controller(), cluster.path()).await? else {
        tier::skip("a process's clock can be stepped only on x86-64");
        return Ok(());
    };
    cluster.start_binary(0, &controller.path)?;
    cluster.ready().await?;
    start_sidecar(&cluster, SidecarSpec::client(NAMESPACE, "web"), &released).await?;
    cluster.stop(0).await?;
    controller.set_offset(TWO_DAYS)?;
    cluster.start_binary(0, &controller.path)?;
    // This write moves the expired record from the state to the archive.
    wait::until("a write commits", TIMEOUT, async || {
        run(&released, &cluster, &["token", "create", "-s", "web"]).await
    })
    .await?;

    let directory = tempfile::tempdir()?;
    let path = directory.path().to_string_lossy();
    let mut files = Vec::new();
    for binaries in [&released, &released, Binaries::get()] {
        let saved = run(binaries, &cluster, &["snapshot", "backup", &path]).await?;
        files.push(saved["file"].as_str().unwrap_or_default().to_owned());
    }
    for binaries in [&released, Binaries::get()] {
        let mut has_first_record = Vec::new();
        for file in &files {
            has_first_record.push(restore(binaries, &cluster, file.as_ref()).await? == 1);
        }
        assert_eq!(has_first_record, [false, false, true]);
    }
    Ok(())
}
