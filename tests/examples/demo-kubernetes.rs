//! `make demo-kubernetes`: a local Kubernetes cluster with Maille, installed as a new user would,
//! and a shop application whose traffic can be watched. Ctrl-C removes everything.
#![allow(clippy::print_stdout, reason = "a demo prints its steps")]

use std::time::Duration;

use maille_tests::kubernetes::{Kubernetes, caller, server};
use maille_tests::wait;

const SHOP: &str = "shop";
/// Evaluation settings: no image pulls and no persistent storage.
const VALUES: &str = "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true";
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const TALLY_TIMEOUT: Duration = Duration::from_secs(30);

fn main() -> anyhow::Result<()> {
    println!("Starting a single-node Kubernetes cluster, isolated in its own namespaces.");
    let interrupted = tokio::signal::ctrl_c();
    Kubernetes::run_until(interrupted, async |cluster| show(cluster).await)?;
    println!("The cluster has been removed.");
    Ok(())
}

async fn show(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.load_product().await?;
    println!("$ maille install {VALUES} | kubectl apply -f -");
    let manifests = cluster.maille(&["install", VALUES]).await?;
    cluster.apply(&manifests).await?;
    println!("$ maille check\n{}", cluster.maille(&["check"]).await?);

    println!("$ kubectl create namespace {SHOP}, with an API and two mesh-unaware clients");
    cluster.kubectl(&["create", "namespace", SHOP]).await?;
    let mut shop = server("api", 2);
    shop.extend(caller("web", "api.shop:80", 50.0, false));
    shop.extend(caller("batch", "api.shop:80", 5.0, true));
    cluster.apply_in(SHOP, shop).await?;
    await_rollouts(cluster).await?;
    println!(
        "$ kubectl label namespace {SHOP} maille.dev/inject=enabled; kubectl -n {SHOP} rollout restart deployment"
    );
    let label = ["label", "namespace", SHOP, "maille.dev/inject=enabled"];
    cluster.kubectl(&label).await?;
    let restart = ["-n", SHOP, "rollout", "restart", "deployment"];
    cluster.kubectl(&restart).await?;
    await_rollouts(cluster).await?;

    let node = format!("nsenter --target {} --net --mount", cluster.holder_pid());
    let kubeconfig = cluster.kubeconfig();
    println!(
        "\nTo look around, as root:\n  {node} -- env KUBECONFIG={} $SHELL\n",
        kubeconfig.display()
    );
    loop {
        println!(
            "$ maille stat -n {SHOP}\n{}",
            cluster.maille(&["stat", "-n", SHOP]).await?
        );
        for name in ["web", "batch"] {
            // A client that has just started may not have printed its counts yet.
            let tally = wait::until_slow(
                "the client has printed its counts",
                TALLY_TIMEOUT,
                async || cluster.client_tally(SHOP, name).await,
            );
            let tally = tally.await?;
            let (sent, failed) = (&tally["sent"], &tally["failed"]);
            println!(
                "{name}: {sent} calls, {failed} failed, seen as {}",
                tally["identities"]
            );
        }
        println!("Press Ctrl-C to stop.\n");
        tokio::time::sleep(REFRESH_INTERVAL).await;
    }
}

async fn await_rollouts(cluster: &Kubernetes) -> anyhow::Result<()> {
    for workload in ["deployment/api", "deployment/web", "deployment/batch"] {
        cluster.await_rollout(SHOP, workload).await?;
    }
    Ok(())
}
