//! Controllers return to their cluster at a new address, or with an empty disk.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::cluster::Cluster;
use maille_tests::mesh::service;
use maille_tests::{ports, wait};
use serde_json::json;
use xds_api::generated::maille::v1 as api;

use crate::controllers::members::{expect_start_failure, wait_for_voter};

/// Healing takes about two seconds on an idle machine.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Moves the peer ports of stopped controllers to another IP address, and updates all `peers`.
fn relocate(cluster: &mut Cluster, moved: &[usize]) -> anyhow::Result<()> {
    for &index in moved {
        let address = SocketAddr::from(([127, 0, 0, 2], ports::free().port()));
        let config = &mut cluster.controllers[index].config;
        config["listen"]["peers"] = json!(address);
        config["advertise"] = json!({"peers": address});
    }
    let controllers = cluster.controllers.iter();
    let peers: Vec<_> = controllers.map(|item| item.address("peers")).collect();
    for index in 0..peers.len() {
        cluster.controllers[index].config["peers"] = json!(peers);
        save_config(cluster, index)?;
    }
    Ok(())
}

fn save_config(cluster: &Cluster, index: usize) -> anyhow::Result<()> {
    let controller = &cluster.controllers[index];
    let file = cluster.config_file(&controller.name);
    Ok(std::fs::write(file, format!("{:#}\n", controller.config))?)
}

/// Waits until the leader reaches exactly the running controllers, as voters at their configured
/// addresses. Then writes through each of them, and returns the members' IDs by name.
async fn wait_until_healed(cluster: &mut Cluster) -> anyhow::Result<Vec<u64>> {
    let ids = wait::until("the leader reaches all members", TIMEOUT, async || {
        let leader = cluster.ready().await?;
        let mut admin = cluster.admin(leader).await?;
        let response = admin.members(api::MembersRequest {}).await?;
        let mut members = response.into_inner().members;
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let running = cluster.running().into_iter();
        let mut expected: Vec<_> = running
            .map(|index| &cluster.controllers[index])
            .map(|item| (item.name.clone(), item.address("peers").to_string(), true))
            .collect();
        expected.sort();
        let found = members.iter().cloned();
        let found = found.map(|item| (item.name, item.peer_address, item.voter && item.reachable));
        ensure!(found.eq(expected), "{members:?}");
        Ok(members.iter().map(|member| member.id).collect())
    })
    .await?;
    for index in cluster.running() {
        let name = format!("s-{:08x}", rand::random::<u32>());
        let yaml = service(&name, "a", "http").to_string();
        cluster.apply_at(index, &yaml).await?;
    }
    cluster.converged().await?;
    Ok(ids)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_moves_to_another_address() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let before = wait_until_healed(&mut cluster).await?;
    let follower = (cluster.ready().await? + 1) % 3;
    cluster.stop(follower).await?;
    relocate(&mut cluster, &[follower])?;
    cluster.start(follower)?;
    assert_eq!(wait_until_healed(&mut cluster).await?, before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn all_controllers_move_to_other_addresses() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let before = wait_until_healed(&mut cluster).await?;
    for index in 0..3 {
        cluster.kill(index).await?;
    }
    relocate(&mut cluster, &[0, 1, 2])?;
    // Two are a quorum: they must not wait for the third.
    cluster.start(0)?;
    cluster.start(1)?;
    cluster.ready().await?;
    cluster.start(2)?;
    assert_eq!(wait_until_healed(&mut cluster).await?, before);
    Ok(())
}

/// Configures a controller to join with a new token, as the guide describes.
async fn set_join_token(cluster: &mut Cluster, index: usize) -> anyhow::Result<()> {
    let created = cluster.cli(&["token", "create", "--controller"]).await?;
    ensure!(created.code == Some(0), "{created:?}");
    let file = cluster.path().join("controller.token");
    std::fs::write(&file, created.stdout)?;
    let config = cluster.controllers[index].config.as_object_mut();
    let config = config.context("the configuration is a mapping")?;
    config.remove("bootstrapExpect");
    config.insert("joinTokenFile".into(), json!(file));
    save_config(cluster, index)
}

async fn wipe(cluster: &mut Cluster, index: usize) -> anyhow::Result<()> {
    cluster.kill(index).await?;
    std::fs::remove_dir_all(cluster.controllers[index].data_dir())?;
    wait::until("another controller is the leader", TIMEOUT, async || {
        ensure!(cluster.ready().await? != index, "the leader is dead");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wiped_controller_rejoins_under_its_name() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let before = wait_until_healed(&mut cluster).await?;

    wipe(&mut cluster, 1).await?;
    set_join_token(&mut cluster, 1).await?;
    cluster.start(1)?;
    let after = wait_until_healed(&mut cluster).await?;
    // It has lost its votes, so it must not get its old ID back.
    ensure!(!before.contains(&after[1]), "{before:?}, then {after:?}");
    assert_eq!([after[0], after[2]], [before[0], before[2]]);

    // Removing the old member first works as well.
    wipe(&mut cluster, 2).await?;
    let removed = cluster.cli(&["members", "remove", "c3"]).await?;
    ensure!(removed.code == Some(0), "{removed:?}");
    set_join_token(&mut cluster, 2).await?;
    cluster.start(2)?;
    wait_until_healed(&mut cluster).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_member_keeps_its_name_and_the_token_stays_valid() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let before = wait_until_healed(&mut cluster).await?;
    let new = cluster.join("c4").await?;
    cluster.controllers[new].config["name"] = json!("c2");
    save_config(&cluster, new)?;
    expect_start_failure(&mut cluster, new, "which is still running").await?;
    assert_eq!(wait_until_healed(&mut cluster).await?, before);

    cluster.controllers[new].config["name"] = json!("c4");
    save_config(&cluster, new)?;
    cluster.start(new)?;
    wait_for_voter(&cluster, "c4").await
}
