//! What ends the rollback window, and what must not.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::check::Checker;
use maille_tests::cluster::{Cluster, Controller};
use maille_tests::kubernetes::{Crds, Kubernetes};
use maille_tests::mesh::{NAMESPACE, service};
use maille_tests::process::ProcessOutput;
use maille_tests::wait;
use serde_json::{Value, json};
use xds_api::node::{HOLD_LABEL, LEVEL};

use crate::{RELEASE, finalize, released_cluster, replace, replace_all, wait_for_level};

const DAY_SECONDS: i64 = 24 * 3600;
/// The file of a data directory that has the start of the rollback window.
const RECORD: &str = "upgrade";
/// For a controller to report its version.
const TIMEOUT: Duration = Duration::from_secs(30);
const FINALIZE: &[&str] = &["upgrade", "finalize"];

/// Waits until `maille version` shows a phase, and returns its description of the upgrade.
async fn wait_for_phase(cluster: &Cluster, phase: &str) -> anyhow::Result<Value> {
    wait::until_slow(&format!("the upgrade is {phase}"), TIMEOUT, async || {
        let output = cluster.cli(&["version", "-ojson"]).await?;
        let upgrade = serde_json::from_str::<Value>(&output.stdout)?["upgrade"].take();
        ensure!(upgrade["phase"] == phase, "{upgrade}");
        ensure!(
            upgrade["finalizesAt"].is_string() == (phase == "pending"),
            "{upgrade}"
        );
        anyhow::Ok(upgrade)
    })
    .await
}

fn ensure_fails(output: &ProcessOutput, reason: &str) -> anyhow::Result<()> {
    ensure!(
        output.code != Some(0) && output.stderr.contains(reason),
        "{output:?}"
    );
    Ok(())
}

fn settings(labels: &Value) -> String {
    let metadata = json!({"name": "default", "labels": labels});
    json!({"apiVersion": "maille.dev/v1alpha1", "kind": "MeshSettings", "metadata": metadata, "spec": {}})
        .to_string()
}

/// Builds an object that needs this version's feature level, by a label that dev builds gate.
fn rate_limit(service: &str) -> String {
    let labels = json!({"maille-test-this-level": "yes"});
    let metadata = json!({"name": "limit", "namespace": NAMESPACE, "labels": labels});
    let spec = json!({"targetRef": {"name": service}, "total": {"requests": 10}});
    json!({"apiVersion": "maille.dev/v1alpha1", "kind": "RateLimitPolicy", "metadata": metadata, "spec": spec})
        .to_string()
}

/// Waits until the rollback window of every controller ends in this many days.
async fn wait_for_days_left(cluster: &mut Cluster, days: i64) -> anyhow::Result<()> {
    let now = i64::try_from(std::time::UNIX_EPOCH.elapsed()?.as_secs())?;
    wait::until(&format!("{days} days are left"), TIMEOUT, async || {
        for status in cluster.statuses().await? {
            let left = status.upgrade.context("an upgrade")?.finalizes_at - now;
            ensure!((left - days * DAY_SECONDS).abs() < 3600, "{left} s");
        }
        Ok(())
    })
    .await
}

/// Waits until controllers have reset their rollback window, which each does in its next round.
async fn wait_for_reset(controllers: &[Controller]) -> anyhow::Result<()> {
    wait::until("the window is reset", TIMEOUT, async || {
        let mut controllers = controllers.iter();
        let is_reset = controllers.all(|it| !it.data_dir().join(RECORD).exists());
        wait::ensure(is_reset, "a record is left")
    })
    .await
}

/// Restarts each controller with an earlier start of its rollback window.
async fn advance_days(cluster: &mut Cluster, days: i64) -> anyhow::Result<()> {
    // All are read first, because finalization removes them.
    let mut records = Vec::new();
    for controller in &cluster.controllers {
        let path = controller.data_dir().join(RECORD);
        let read = async || std::fs::read_to_string(&path);
        let text = wait::until("the window's start is recorded", TIMEOUT, read).await?;
        records.push((path, text));
    }
    for (index, (path, text)) in records.into_iter().enumerate() {
        cluster.stop(index).await?;
        let (prefix, since) = text.trim().rsplit_once(' ').context("a time")?;
        let earlier = since.parse::<i64>()? - days * DAY_SECONDS;
        std::fs::write(&path, format!("{prefix} {earlier}\n"))?;
        cluster.start(index)?;
        cluster.ready().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_needs_every_controller_to_be_upgraded_and_running() -> anyhow::Result<()> {
    let mut cluster = released_cluster(RELEASE).await?;
    replace(&mut cluster, 1, Binaries::get()).await?;
    replace(&mut cluster, 2, Binaries::get()).await?;
    let last = cluster.controllers[0].name.clone();
    let check = Checker::for_hosts(&cluster);
    check
        .warns("upgrade-finalized", &["in progress", &last])
        .await?;
    for (index, reason) in [(0, "older version"), (1, "not all controllers")] {
        let endpoint = format!("--endpoint={}", cluster.controllers[index].address("admin"));
        let arguments = [FINALIZE, &[endpoint.as_str()]].concat();
        ensure_fails(&cluster.cli(&arguments).await?, reason)?;
    }

    replace(&mut cluster, 0, Binaries::get()).await?;
    let pending = wait_for_phase(&cluster, "pending").await?;
    let deadline = pending["finalizesAt"].as_str().context("a time")?;
    check
        .warns("upgrade-finalized", &["upgrade finalize", deadline])
        .await?;
    // Its record still has the new level, but it may return with the old binary.
    cluster.stop(0).await?;
    ensure_fails(
        &cluster.cli(FINALIZE).await?,
        &format!("{last} does not respond"),
    )?;
    cluster.start(0)?;
    cluster.ready().await?;

    finalize(&mut cluster).await?;
    check.passes("upgrade-finalized").await?;
    check.passes("finalization").await?;
    let again = cluster.cli(FINALIZE).await?;
    ensure!(
        again.code == Some(0) && again.stdout.contains("nothing to"),
        "{again:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_accepted_write_of_a_newer_object_finalizes() -> anyhow::Result<()> {
    let mut cluster = released_cluster(RELEASE).await?;
    cluster
        .apply(&service("app", "app", "http").to_string())
        .await?;
    replace_all(&mut cluster, Binaries::get()).await?;
    wait_for_phase(&cluster, "pending").await?;
    let limit = rate_limit("app");
    for command in [&["diff"][..], &["apply", "--dry-run"]] {
        let output = cluster.cli_with_file(command, &limit).await?;
        ensure!(
            output.code == Some(0) && output.stderr.contains("finalizes"),
            "{output:?}"
        );
    }
    ensure_fails(
        &cluster
            .cli_with_file(&["apply"], &rate_limit("typo"))
            .await?,
        "typo",
    )?;
    cluster
        .apply(&settings(&json!({HOLD_LABEL: "true"})))
        .await?;
    ensure_fails(
        &cluster.cli_with_file(&["apply"], &limit).await?,
        HOLD_LABEL,
    )?;
    cluster.apply(&settings(&json!({}))).await?;
    wait_for_level(&mut cluster, RELEASE.level).await?;

    let output = cluster.cli_with_file(&["apply"], &limit).await?;
    ensure!(
        output.code == Some(0) && output.stderr.contains("finalizes"),
        "{output:?}"
    );
    wait_for_level(&mut cluster, LEVEL).await
}

#[tokio::test(flavor = "multi_thread")]
async fn seven_days_finalize_unless_the_level_is_held_or_rolled_back() -> anyhow::Result<()> {
    let mut cluster = released_cluster(RELEASE).await?;
    let hold = settings(&json!({HOLD_LABEL: "true"}));
    // The older version stores the label.
    cluster.apply(&hold).await?;
    replace_all(&mut cluster, Binaries::get()).await?;
    wait_for_phase(&cluster, "held").await?;
    ensure_fails(&cluster.cli(FINALIZE).await?, HOLD_LABEL)?;
    let unheld = settings(&json!({}));
    let output = cluster.cli_with_file(&["apply"], &unheld).await?;
    ensure!(output.stderr.contains("no longer held"), "{output:?}");

    advance_days(&mut cluster, 6).await?;
    wait_for_days_left(&mut cluster, 1).await?;
    cluster.apply(&hold).await?;
    wait_for_reset(&cluster.controllers).await?;
    cluster.apply(&unheld).await?;
    wait_for_days_left(&mut cluster, 7).await?;

    // The rolled-back controller keeps its record.
    advance_days(&mut cluster, 6).await?;
    replace(&mut cluster, 0, &Binaries::released(RELEASE)).await?;
    wait_for_phase(&cluster, "inProgress").await?;
    wait_for_reset(&cluster.controllers[1..]).await?;
    replace(&mut cluster, 0, Binaries::get()).await?;
    wait_for_days_left(&mut cluster, 7).await?;

    wait_for_level(&mut cluster, RELEASE.level).await?;
    advance_days(&mut cluster, 7).await?;
    wait_for_level(&mut cluster, LEVEL).await
}

#[test]
fn a_kubernetes_resource_finalizes_unless_the_level_is_held() -> anyhow::Result<()> {
    Kubernetes::control_plane_only(async |kubernetes| {
        kubernetes.install_crds(Crds::Maille).await?;
        let config = json!({"kubeconfig": kubernetes.kubeconfig()});
        let mut cluster = Cluster::prepare(3, |it| it["kubernetes"] = config.clone()).await?;
        for index in 0..3 {
            cluster.start_binary(index, &Binaries::released(RELEASE).controller())?;
        }
        cluster.ready().await?;
        let hold = settings(&json!({HOLD_LABEL: "true"}));
        kubernetes.apply(&hold).await?;
        replace_all(&mut cluster, Binaries::get()).await?;
        wait_for_phase(&cluster, "held").await?;

        let create = ["create", "namespace", NAMESPACE];
        kubernetes.kubectl(&create).await?;
        let app = service("app", "app", "http").to_string();
        kubernetes.apply(&app).await?;
        kubernetes.apply(&rate_limit("app")).await?;
        let wait_for_status = async |text: &str| {
            wait::until_slow(&format!("the status has {text}"), TIMEOUT, async || {
                let conditions = "-ojsonpath={.status.conditions[?(@.type=='Accepted')]}";
                let get = ["-n", NAMESPACE, "get", "ratelimitpolicy/limit", conditions];
                let status = kubernetes.kubectl(&get).await?;
                ensure!(status.contains(text), "{status}");
                Ok(())
            })
            .await
        };
        wait_for_status(HOLD_LABEL).await?;
        wait_for_level(&mut cluster, RELEASE.level).await?;

        kubernetes.apply(&settings(&json!({}))).await?;
        wait_for_level(&mut cluster, LEVEL).await?;
        wait_for_status(r#""status":"True""#).await
    })
}
