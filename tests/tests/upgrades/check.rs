//! `maille check` during an upgrade.

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::check::Checker;

use crate::{released_cluster, replace};

#[tokio::test(flavor = "multi_thread")]
async fn released_controllers_are_checked_and_named_as_older() -> anyhow::Result<()> {
    let mut cluster = released_cluster().await?;
    let check = Checker::for_hosts(&cluster);
    check.passes("one-version").await?;
    let report = check.warns("same-version-here", &["matching CLI"]).await?;
    ensure!(report.passed, "{report:#?}");
    report.expect("one-leader", "ok", &[])?;
    report.expect("disk-space", "unknown", &[])?;
    report.expect("services-healthy", "unknown", &["too old"])?;

    replace(&mut cluster, 0, Binaries::get()).await?;
    // Only the feature level differs until the version number is raised.
    let released = cluster.status(1).await?.version;
    let words = ["finish the upgrade"];
    if cluster.status(0).await?.version == released {
        check.warns("one-version", &words).await.map(drop)
    } else {
        check.fails("one-version", &words).await.map(drop)
    }
}
