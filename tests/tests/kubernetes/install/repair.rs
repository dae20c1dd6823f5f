//! An installation with a mistake runs once `helm upgrade` has corrected the mistake.

use std::time::Duration;

use maille_tests::check::Checker;
use maille_tests::kubernetes::Kubernetes;
use maille_tests::wait;
use serde_json::{Value, json};

use super::{
    SETTLE_TIMEOUT, install_charts, members, prepare_namespace, release, wait_for_rollout,
};

/// Installs with a mistake, and waits until `check` reports the symptom.
async fn install_broken(
    cluster: &Kubernetes,
    mistake: Value,
    symptom: &str,
) -> anyhow::Result<Checker> {
    prepare_namespace(cluster).await?;
    cluster.load_product().await?;
    install_charts(cluster, mistake).await?;
    let check = Checker::for_kubernetes(cluster).with_args(&["--wait=0", "--timeout=2s"]);
    check.fails("controllers-run", &[symptom]).await?;
    Ok(check)
}

async fn correct(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.helm("upgrade", release(json!({}))).await?;
    wait_for_rollout(cluster).await?;
    members(cluster).await.map(drop)
}

#[test]
fn a_wrong_image_is_corrected() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        let typo = json!({"image": {"tag": "typo", "pullPolicy": "Never"}});
        install_broken(cluster, typo, "ErrImageNeverPull").await?;
        correct(cluster).await
    })
}

#[test]
fn an_impossible_placement_is_corrected() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        let placement = json!({"nodeSelector": {"pool": "absent"}});
        install_broken(cluster, placement, "node affinity/selector").await?;
        correct(cluster).await
    })
}

#[test]
fn crashing_controllers_block_no_drain_and_their_setting_is_corrected() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        let typo = json!({"injector": {"defaults": {"proxy-memory-requests": "64Mi"}}});
        install_broken(cluster, typo, "CrashLoopBackOff").await?;
        let drain =
            "kubectl drain node1 --delete-emptydir-data --timeout=60s; kubectl uncordon node1";
        cluster.run_as_user(drain).await?;
        correct(cluster).await
    })
}

/// The one pod that has found a node repels its replacements, so no updated controller starts.
#[test]
fn check_prints_the_command_where_kubernetes_prevents_the_repair() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        cluster.kubectl(&["cordon", "node1"]).await?;
        let check = install_broken(
            cluster,
            json!({"antiAffinity": "required"}),
            "controller-0: ",
        )
        .await?;
        // The update would replace the highest ordinal itself.
        let binding = json!({
            "apiVersion": "v1", "kind": "Binding", "target": {"name": "node1"},
            "metadata": {"name": "maille-controller-0", "namespace": super::SYSTEM},
        });
        cluster
            .run_as_user(&format!(
                "kubectl create -f - <<<'{binding}'; kubectl uncordon node1"
            ))
            .await?;
        cluster.helm("upgrade", release(json!({}))).await?;
        wait::until_slow("the advice works", SETTLE_TIMEOUT, async || {
            let report = check.run().await?;
            cluster
                .run_as_user(report.command("controllers-run", "kubectl -n")?)
                .await
        })
        .await?;
        // The scheduler may retry the repelled pods only after five minutes.
        let timeout = Duration::from_mins(9);
        wait::until_slow("the update ends", timeout, async || {
            wait_for_rollout(cluster).await
        })
        .await
    })
}
