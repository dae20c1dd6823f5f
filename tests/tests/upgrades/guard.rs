//! `maille upgrade` refuses a mesh that this version would not serve.

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, Release};
use maille_tests::kubernetes::Kubernetes;

use crate::rollback::kubernetes::load_images;

const SYSTEM: &str = "maille-system";
const VALUES: &str = "--set=replicas=1,image.pullPolicy=Never,storage.class=-";

#[test]
fn a_mesh_below_the_served_level_is_upgraded_only_by_force() -> anyhow::Result<()> {
    let release = Release::BEFORE_LAST;
    let binaries = Binaries::released(release);
    let [old, new] = [&binaries, Binaries::get()].map(|version| version.cli());
    let [old, new] = [old.display(), new.display()];
    Kubernetes::shared(async |cluster| {
        cluster.kubectl(&["create", "namespace", SYSTEM]).await?;
        let claims = ["data-maille-controller-0"];
        cluster.create_volumes(SYSTEM, &claims).await?;
        load_images(cluster, release.source(""), &binaries).await?;
        let install = format!("{old} install {VALUES} | kubectl apply -f - && {old} check");
        cluster.run_as_user(&install).await?;

        let refusal = cluster.run_as_user(&format!("{new} upgrade")).await.err();
        let refusal = format!("{:#}", refusal.context("the upgrade is printed")?);
        let level = format!("the mesh is at feature level {}", release.level);
        ensure!(refusal.contains(&level), "{refusal}");
        let forced = format!("{new} upgrade --force | grep 'kind: StatefulSet'");
        cluster.run_as_user(&forced).await.map(drop)
    })
}
