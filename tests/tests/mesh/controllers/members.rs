//! Membership changes, leader transfer and snapshots: for a restart, a new member and a new
//! cluster.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::admin::Client;
use maille_tests::binaries::Binaries;
use maille_tests::cluster::{Cluster, new_writer_id};
use maille_tests::mesh::{NAMESPACE, service};
use maille_tests::process::{self, ProcessOutput};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{identity, wait};
use serde_json::{Value, json};
use xds_api::generated::maille::v1 as api;

/// A new member catches up within a second on a small mesh.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Low enough that a few dozen writes create several snapshots.
const SNAPSHOT_EVERY: u64 = 40;

fn frequent_snapshots(config: &mut Value) {
    config["snapshotEvery"] = json!(SNAPSHOT_EVERY);
    config["keepLog"] = json!(5);
}

async fn members(cluster: &Cluster) -> anyhow::Result<Vec<api::Member>> {
    members_seen_by(&mut cluster.any_admin().await?).await
}

/// Returns the members as one controller sees them. Only the leader knows which are reachable.
async fn members_seen_by(controller: &mut Client) -> anyhow::Result<Vec<api::Member>> {
    let response = controller.members(api::MembersRequest {}).await?;
    Ok(response.into_inner().members)
}

/// Waits for background log compaction, with a snapshot of at least entry `min_index`.
async fn wait_for_compaction(
    cluster: &Cluster,
    index: usize,
    min_index: u64,
) -> anyhow::Result<api::StatusResponse> {
    wait::until("the log is compacted", JOIN_TIMEOUT, async || {
        let status = cluster.status(index).await?;
        let is_purged = status.purged > 0 && status.snapshot > status.purged;
        ensure!(is_purged && status.snapshot >= min_index, "{status:?}");
        Ok::<_, anyhow::Error>(status)
    })
    .await
}

/// Waits until a controller is a voter.
pub(crate) async fn wait_for_voter(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    wait::until(&format!("{name} is a voter"), JOIN_TIMEOUT, async || {
        let members = members(cluster).await?;
        let voter = members
            .iter()
            .any(|member| member.name == name && member.voter);
        ensure!(voter, "{members:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}

/// Starts a controller and expects it to exit with the documented code 3 and log `expected`.
pub(crate) async fn expect_start_failure(
    cluster: &mut Cluster,
    index: usize,
    expected: &str,
) -> anyhow::Result<()> {
    cluster.start(index)?;
    let process = cluster.controllers[index].process.take();
    let mut process = process.context("the controller did not start")?;
    let status = process.wait_exit(JOIN_TIMEOUT).await?;
    ensure!(
        status.code() == Some(3) && process.log().contains(expected),
        "{status}: {}",
        process.tail()
    );
    Ok(())
}

async fn write_services(cluster: &Cluster, count: u64) -> anyhow::Result<()> {
    let mut client = cluster.any_admin().await?;
    for number in 0..count {
        let yaml = service(
            &format!("s-{number}-{:08x}", rand::random::<u32>()),
            "a",
            "http",
        );
        maille_tests::cluster::apply(&mut client, &yaml.to_string()).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_joins_by_token_catches_up_from_a_snapshot_and_replaces_another()
-> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap_with(3, frequent_snapshots).await?;
    write_services(&cluster, 3 * SNAPSHOT_EVERY).await?;
    wait_for_compaction(&cluster, 0, SNAPSHOT_EVERY).await?;

    let new = cluster.join("c4").await?;
    cluster.start(new)?;
    wait_for_voter(&cluster, "c4").await?;
    cluster.converged().await?;

    // The token is single-use.
    let config = cluster.controllers[new].config.clone();
    let other = cluster.join("c5").await?;
    let file = config["joinTokenFile"].as_str().context("a token file")?;
    std::fs::copy(file, cluster.path().join("c5.token"))?;
    expect_start_failure(&mut cluster, other, "was already used").await?;

    // A workload's token does not admit a controller, and no secrets are written.
    let workload = cluster.token("shop", "web").await?;
    std::fs::write(cluster.path().join("c5.token"), workload)?;
    expect_start_failure(
        &mut cluster,
        other,
        "is for a workload, not for a controller",
    )
    .await?;
    ensure!(!cluster.path().join("c5.secrets").exists());

    // Remove the oldest member, which works even though it is down.
    cluster.kill(0).await?;
    let request = api::RemoveMemberRequest {
        member: "c1".into(),
    };
    wait::until("c1 is removed", JOIN_TIMEOUT, async || {
        Ok::<_, anyhow::Error>(
            cluster
                .any_admin()
                .await?
                .remove_member(request.clone())
                .await?,
        )
    })
    .await?;
    // A follower may apply the removal later than the leader.
    wait::until("only the other members remain", JOIN_TIMEOUT, async || {
        let remaining = members(&cluster).await?.into_iter();
        let mut remaining: Vec<String> = remaining.map(|member| member.name).collect();
        remaining.sort();
        ensure!(remaining == ["c2", "c3", "c4"], "{remaining:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    write_services(&cluster, 5).await?;
    cluster.converged().await?;

    // Three voters tolerate one more failure.
    let leader = cluster.ready().await?;
    cluster.kill(leader).await?;
    wait::until("a write is accepted again", JOIN_TIMEOUT, async || {
        write_services(&cluster, 1).await
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sidecar_outlives_the_only_controller_in_its_config() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    wait::until(
        "c1 knows every member's address",
        JOIN_TIMEOUT,
        async || {
            let listed = members_seen_by(&mut cluster.admin(0).await?).await?;
            let have_addresses = listed.iter().all(|member| !member.xds_address.is_empty());
            ensure!(listed.len() == 3 && have_addresses, "{listed:?}");
            Ok::<_, anyhow::Error>(())
        },
    )
    .await?;
    let address = cluster.controllers[0].address("xds");
    let plan = SidecarSpec::client(NAMESPACE, "caller");
    let only_first = |config: &mut Value| config["controllers"] = json!([address]);
    let mut sidecar = Sidecar::prepare(&cluster, plan, only_first).await?;
    sidecar.restart().await?;
    sidecar.ready().await?;
    let discovered = sidecar.config_path().with_file_name("data").join("members");
    wait::until(
        "the sidecar has discovered the other controllers",
        JOIN_TIMEOUT,
        async || std::fs::metadata(&discovered),
    )
    .await?;

    cluster.kill(0).await?;
    sidecar.restart().await?;
    sidecar.wait_for_ack(&cluster, 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_would_lose_the_quorum_is_rejected() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let leader = cluster.ready().await?;
    let [dead, other] = [(leader + 1) % 3, (leader + 2) % 3];
    cluster.kill(dead).await?;
    let [dead, member] = [dead, other].map(|index| cluster.controllers[index].name.clone());
    // A member counts as unreachable only once its lease has expired.
    let error = wait::until("the removal is rejected", JOIN_TIMEOUT, async || {
        let mut admin = cluster.admin(leader).await?;
        let listed = members_seen_by(&mut admin).await?;
        let mut lost = listed.iter().filter(|member| !member.reachable);
        ensure!(lost.any(|member| member.name == dead), "{listed:?}");
        let request = api::RemoveMemberRequest {
            member: member.clone(),
        };
        let response = admin.remove_member(request).await;
        response.err().context("the member was removed")
    })
    .await?;
    ensure!(error.message().contains("would have no quorum"), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_transfers_on_request_and_before_a_graceful_stop() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap(3).await?;
    let leader = cluster.ready().await?;
    let next = (leader + 1) % 3;
    let member = cluster.controllers[next].name.clone();
    let request = api::TransferLeadershipRequest {
        member: member.clone(),
    };
    // Send the request to a follower.
    let response = cluster
        .admin((leader + 2) % 3)
        .await?
        .transfer_leadership(request)
        .await?
        .into_inner();
    ensure!(response.leader == member, "{response:?}");
    ensure!(cluster.ready().await? == next);
    write_services(&cluster, 1).await?;

    // The write benchmark limits how long this transfer takes.
    let process = cluster.controllers[next].process.take();
    let mut process = process.context("the leader is not running")?;
    process.signal(rustix::process::Signal::TERM)?;
    ensure!(process.wait_exit(JOIN_TIMEOUT).await?.success());
    let log = process.log();
    ensure!(log.contains("transferred leadership"), "{log}");
    wait::until("a write is accepted again", JOIN_TIMEOUT, async || {
        write_services(&cluster, 1).await
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_replays_from_the_snapshot() -> anyhow::Result<()> {
    let mut cluster = Cluster::bootstrap_with(1, frequent_snapshots).await?;
    write_services(&cluster, 3 * SNAPSHOT_EVERY + SNAPSHOT_EVERY / 2).await?;
    let before = cluster.converged().await?;
    let old = wait_for_compaction(&cluster, 0, 2 * SNAPSHOT_EVERY).await?;
    cluster.kill(0).await?;
    cluster.start(0)?;
    cluster.ready().await?;
    ensure!(cluster.converged().await? == before);
    let new = cluster.status(0).await?;
    ensure!(
        new.purged >= old.purged && new.snapshot >= old.snapshot,
        "{old:?} and then {new:?}"
    );
    Ok(())
}

/// Restores the first controller's data from stdin, as is done in a pod.
pub(crate) async fn restore(cluster: &Cluster, snapshot: &Path) -> anyhow::Result<ProcessOutput> {
    let script = "exec \"$1\" restore --config \"$2\" --snapshot - < \"$3\"";
    let binary = Binaries::get().controller();
    let config = cluster.config_file("c1");
    let arguments: [&OsStr; 6] = [
        "-c".as_ref(),
        script.as_ref(),
        "sh".as_ref(),
        binary.as_ref(),
        config.as_ref(),
        snapshot.as_ref(),
    ];
    process::run(Path::new("/bin/sh"), &arguments, JOIN_TIMEOUT).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_saved_snapshot_is_inspected_and_restored_into_a_new_cluster() -> anyhow::Result<()> {
    let mut old = Cluster::bootstrap(3).await?;
    write_services(&old, 10).await?;
    let index = old
        .apply(&service("keep-me", "a", "http").to_string())
        .await?;
    let file = old.path().join("mesh.snapshot");
    let path = file.to_string_lossy().into_owned();
    let saved = old.cli(&["snapshot", "save", &path]).await?;
    ensure!(saved.code == Some(0), "{saved:?}");
    let inspected = old
        .cli(&["snapshot", "inspect", &path, "-o", "json"])
        .await?;
    ensure!(
        inspected.code == Some(0) && inspected.stdout.contains(&index.to_string()),
        "{inspected:?}"
    );
    let before = old.status(0).await?;
    for index in 0..3 {
        old.kill(index).await?;
    }

    // With a different key-encryption key, the new cluster could not issue certificates.
    let other = Cluster::prepare(1, |_| ()).await?;
    let rejected = restore(&other, &file).await?;
    let data = other.controllers[0].data_dir();
    ensure!(
        rejected.code == Some(3) && rejected.stderr.contains("--keep-kek-of") && !data.exists(),
        "{rejected:?}"
    );
    let mut new = Cluster::prepare_for_restore(1, &old.path().join("secrets")).await?;
    let restored = restore(&new, &file).await?;
    ensure!(restored.code == Some(0), "{restored:?}");
    new.start(0)?;
    new.ready().await?;
    let after = new.status(0).await?;
    let state = |status: &api::StatusResponse| status.state.clone().unwrap_or_default();
    ensure!(
        state(&after).incarnation > state(&before).incarnation,
        "{after:?}"
    );
    ensure!(
        after.objects == before.objects && after.cluster_id != before.cluster_id,
        "{before:?} and then {after:?}"
    );
    let mut client = new.any_admin().await?;
    let found = client.get(api::GetRequest {
        kind: "Service".into(),
        namespace: "shop".into(),
        name: "keep-me".into(),
        ..Default::default()
    });
    ensure!(found.await?.into_inner().objects.len() == 1);
    new.apply(&service(&new_writer_id()[..20], "a", "http").to_string())
        .await?;
    identity::obtain(&new, NAMESPACE, "late").await?;
    Ok(())
}
