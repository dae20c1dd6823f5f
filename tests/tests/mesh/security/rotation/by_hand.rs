//! A company's CA signs the mesh's root by an exchange of files.

use std::path::Path;

use maille_tests::company_ca::{CompanyCa, SUBORDINATE};
use maille_tests::process::ProcessOutput;

use super::*;

async fn request(cluster: &Cluster) -> anyhow::Result<String> {
    let output = cluster.cli(&["ca", "request"]).await?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(output.stdout)
}

async fn import(cluster: &Cluster, file: &Path) -> anyhow::Result<ProcessOutput> {
    cluster
        .cli(&["ca", "import", &file.to_string_lossy()])
        .await
}

/// Waits until a workload's certificate is under `root`, and verifies under the company's root.
async fn wait_for_chain(
    traffic: &MixedTraffic,
    ca: &CompanyCa,
    root: &api::Certificate,
) -> anyhow::Result<()> {
    let signed = root
        .external_chain
        .first()
        .context("the root is self-signed")?;
    let signed = xds_api::runtime::pem::certificate(&signed.der);
    let chain = wait::until("a workload renews", STATUS_TIMEOUT, async || {
        let chain = traffic.workload_chain()?;
        ensure!(chain.contains(&signed), "it has its earlier certificate");
        Ok(chain)
    });
    ca.verify(&chain.await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_mesh_moves_under_a_company_ca_and_renews_without_a_failed_request()
-> anyhow::Result<()> {
    let mut cluster =
        Cluster::bootstrap_with(3, |config| config["leafLifetime"] = json!(LEAF_LIFETIME)).await?;
    let (ca, traffic) = (
        CompanyCa::create().await?,
        MixedTraffic::start(&cluster).await?,
    );
    let generated = rotation(&cluster).await?.active.context("no root")?;
    ensure!(ca.verify(&traffic.workload_chain()?).await.is_err());

    let chain = ca.sign(&request(&cluster).await?, 365, SUBORDINATE).await?;
    let leader = cluster.ready().await?;
    cluster.kill(leader).await?;
    cluster.ready().await?;
    let imported = import(&cluster, &chain).await?;
    ensure!(imported.code == Some(0), "{imported:?}");
    let first = wait_for_next_root(&cluster, &generated, true).await?;
    wait_for_chain(&traffic, &ca, &first).await?;

    let refused = cluster.cli(&["ca", "rotate"]).await?;
    ensure!(refused.stderr.contains("maille ca request"), "{refused:?}");
    let chain = ca.sign(&request(&cluster).await?, 365, SUBORDINATE).await?;
    let imported = import(&cluster, &chain).await?;
    ensure!(imported.code == Some(0), "{imported:?}");
    let second = wait_for_next_root(&cluster, &first, short_or_full(false, true)).await?;
    wait_for_chain(&traffic, &ca, &second).await?;
    traffic.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unusable_certificate_is_rejected_with_the_reason_and_changes_nothing()
-> anyhow::Result<()> {
    let (cluster, ca) = tokio::try_join!(Cluster::bootstrap(1), CompanyCa::create())?;
    let own = request(&cluster).await?;
    let other = ca
        .openssl("req -new -key @root.key -subj /CN=other")
        .await?;
    let before = rotation(&cluster).await?;
    let constrained = format!("{SUBORDINATE}nameConstraints=critical,permitted;URI:other.test");
    for (request, days, extensions, reason) in [
        (&own, 365, "basicConstraints=CA:FALSE", "is not a CA"),
        (
            &own,
            365,
            "basicConstraints=CA:TRUE,pathlen:0",
            "path length of 0",
        ),
        (&other, 365, SUBORDINATE, "belongs to another key"),
        (&own, -1, SUBORDINATE, "has expired"),
        (&own, 2, SUBORDINATE, "expires within three days"),
        (&own, 365, &constrained, "permit the URI domain mesh.test"),
    ] {
        let output = import(&cluster, &ca.sign(request, days, extensions).await?).await?;
        ensure!(
            output.code == Some(4) && output.stderr.contains(reason),
            "{reason}: {output:?}"
        );
        ensure!(rotation(&cluster).await? == before, "{reason}");
    }

    let constrained = constrained.replace("other.test", "mesh.test,permitted;DNS:example.com");
    let output = import(&cluster, &ca.sign(&own, 365, &constrained).await?).await?;
    ensure!(output.code == Some(0), "{output:?}");
    let renamed = cluster
        .cli(&["ca", "change-trust-domain", "other.test"])
        .await?;
    ensure!(
        renamed.stderr.contains("permit the URI domain other.test"),
        "{renamed:?}"
    );
    Ok(())
}
