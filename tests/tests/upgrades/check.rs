//! `maille check` during an upgrade.

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::check::Checker;

use crate::{RELEASE, released_cluster, replace};

#[tokio::test(flavor = "multi_thread")]
async fn released_controllers_are_checked_and_named_as_older() -> anyhow::Result<()> {
    let mut cluster = released_cluster(RELEASE).await?;
    let check = Checker::for_hosts(&cluster);
    check.passes("one-version").await?;
    // A new leader may not have heard from every member yet.
    check.passes("members-reachable").await?;
    let report = check.warns("same-version-here", &["matching CLI"]).await?;
    ensure!(report.passed, "{report:#?}");
    for name in [
        "one-leader",
        "disk-space",
        "services-healthy",
        "proxies-admitted",
    ] {
        report.expect(name, "ok", &[])?;
    }

    replace(&mut cluster, 0, Binaries::get()).await?;
    let words = ["finish the upgrade"];
    check.fails("one-version", &words).await.map(drop)
}
