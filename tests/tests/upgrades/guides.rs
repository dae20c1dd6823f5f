//! A mesh with the objects of the last release's guides is upgraded under allowed and forbidden
//! traffic. No request changes its fate before the finalization, and none afterwards for a user who
//! follows the advice of the check `finalization`.

mod advice;
mod probes;
mod site;

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::check::Checker;
use maille_tests::gateway::TestAuthority;
use maille_tests::hosts::run_in_netns;
use maille_tests::mesh::service;

use crate::{RELEASE, finalize, released_cluster, replace_all, wait_for_level};
use probes::Traffic;
use site::{Guide, Site};

#[test]
fn no_request_of_the_guides_changes_its_fate() {
    // The guides name identity providers and other servers, which must stay unreachable.
    run_in_netns(async {
        let mut cluster = released_cluster(RELEASE).await?;
        let authority = TestAuthority::new("public root")?;
        let guides = Guide::read_all()?;
        let mut sites = Vec::new();
        for (number, guide) in (1..).zip(&guides) {
            sites.push(Site::start(&cluster, guide, number, &authority).await?);
        }
        cluster.apply(&site::merged_settings(&guides)).await?;
        let traffic = Traffic::record(sites.iter().flat_map(Site::probes)).await?;

        let upgrade = replace_all(&mut cluster, Binaries::get());
        traffic.hold_during("the upgrade", upgrade).await?;
        // Each Service has one replica. `traffic` restarts sidecars under load.
        for site in &mut sites {
            site.upgrade_proxies().await?;
        }
        traffic.await_recovery().await?;

        let check = Checker::for_hosts(&cluster);
        let edits = async {
            let advised = advice::follow(&cluster).await?;
            ensure!(advised == advice::EXPECTED, "{advised:#?}");
            check.passes("finalization").await?;
            wait_for_level(&mut cluster, RELEASE.level).await
        };
        traffic.hold_during("the advised edits", edits).await?;

        let finalization = async {
            finalize(&mut cluster).await?;
            let later = service("later", "none", "http").to_string();
            let index = cluster.apply(&later).await?;
            for proxy in sites.iter().flat_map(Site::proxies) {
                proxy.wait_for_ack(&cluster, index).await?;
            }
            Ok(())
        };
        traffic.hold_during("the finalization", finalization).await
    });
}
