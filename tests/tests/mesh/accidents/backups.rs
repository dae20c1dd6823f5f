//! Scheduled backups on a volume that fills up, and after the loss of issuance records.

use anyhow::ensure;
use maille_tests::binaries::Binaries;
use maille_tests::cluster::TRUST_DOMAIN;
use maille_tests::wait;

use super::accident::pass_time;
use super::site::{DAY, RootCa, Site, TIMEOUT, isolated};

const BACK_UP: &str = "maille snapshot backup $DISK/backups 2>&1";
const FILL: &str = "cat /dev/zero >> $DISK/backups/ballast || true";

/// Starts a mesh whose first records have left the state, and mounts a small volume.
async fn aged_site() -> anyhow::Result<Site> {
    let mut site = Site::start(1, RootCa::Generated).await?;
    pass_time(&mut site, 2 * DAY, None).await?;
    site.shell("mkdir $DISK/backups; mount -t tmpfs -o size=1m backups $DISK/backups")
        .await?;
    Ok(site)
}

/// Returns the backups, oldest first.
async fn list(site: &Site) -> anyhow::Result<Vec<String>> {
    let files = site.shell("ls $DISK/backups/*.snapshot").await?;
    Ok(files.lines().map(str::to_owned).collect())
}

/// Restores a backup through a pipe into a new directory, and returns the messages.
async fn restore(site: &Site, file: &str) -> anyhow::Result<String> {
    // The site's program reads its clock from standard input.
    let controller = Binaries::get().controller();
    let controller = controller.display();
    site.shell(&format!(
        "cd $(mktemp -d -p $DISK)
        maille-controller init --secrets new --admin-dir admin --trust-domain {TRUST_DOMAIN} \
            --keep-kek-of $DISK/c1/secrets
        sed -e \"s|$DISK/c1/data|data|; s|$DISK/c1/secrets|new|\" $OLDPWD/c1.yaml > c1.yaml
        cat {file} | {controller} restore --config c1.yaml --snapshot - 2>&1"
    ))
    .await
}

#[test]
fn a_full_volume_costs_the_oldest_backups_and_each_remaining_one_restores() {
    isolated(async {
        let site = aged_site().await?;
        for _ in 0..4 {
            site.shell(BACK_UP).await?;
        }
        let before = list(&site).await?;
        site.shell(FILL).await?;
        site.shell(BACK_UP).await?;
        let mut older = list(&site).await?;
        let newest = older.pop().unwrap_or_default();
        ensure!(!before.contains(&newest) && (1..4).contains(&older.len()));
        ensure!(before.ends_with(&older), "{before:?} became {older:?}");

        let restored = restore(&site, &newest).await?;
        ensure!(restored.contains("issuance records: 1 to"), "{restored}");
        for file in &older {
            let restored = restore(&site, file).await?;
            ensure!(restored.contains("are in the newest"), "{restored}");
        }

        site.shell(&format!("rm {}; {FILL}", older.join(" ")))
            .await?;
        let failed = site.shell(BACK_UP).await;
        ensure!(format!("{failed:?}").contains("does not fit"), "{failed:?}");
        ensure!(list(&site).await? == [newest]);
        Ok(())
    });
}

#[test]
fn corrupt_tables_cost_only_old_records_whose_backup_then_remains() {
    isolated(async {
        let mut site = aged_site().await?;
        site.shell(BACK_UP).await?;
        let only_copy = list(&site).await?.remove(0);
        wait::until("a snapshot replaces the log", TIMEOUT, async || {
            site.shell("ls $DISK/c1/data/snapshots/*.snapshot").await
        })
        .await?;
        site.kill_controllers().await?;
        site.shell("truncate --size 0 $DISK/c1/data/tables/db")
            .await?;
        site.start_controllers()?;
        site.await_working().await?;
        let lost = ["the issuance records up to", "are lost"];
        site.checker().warns("data-intact", &lost).await?;
        site.shell("maille ca verify; test -e $DISK/c1/data/tables.corrupt/db")
            .await?;

        for _ in 0..2 {
            let saved = site.shell(&format!("{BACK_UP} --keep 1")).await?;
            ensure!(saved.contains("lacks the issuance records"), "{saved}");
        }
        ensure!(list(&site).await?.len() == 2);
        let restored = restore(&site, &only_copy).await?;
        ensure!(restored.contains("issuance records: 1 to"), "{restored}");
        Ok(())
    });
}
