//! Changes of the eastern mesh's leader. The survivor leads between them, because a leader does
//! more work.

use anyhow::ensure;
use maille_tests::cluster::Cluster;
use maille_tests::wait;
use xds_api::maille::v1::TransferLeadershipRequest;

use crate::sites::{SURVIVOR, TIMEOUT};

/// Makes a controller the leader, unless it already is.
pub(crate) async fn transfer(cluster: &Cluster, index: usize) -> anyhow::Result<()> {
    let name = &cluster.controllers[index].name;
    wait::until(&format!("{name} leads"), TIMEOUT, async || {
        if cluster.controllers[index].gauge("raft_leads").await? == 0 {
            let request = TransferLeadershipRequest {
                member: name.clone(),
            };
            let mut admin = cluster.admin(SURVIVOR).await?;
            admin.transfer_leadership(request).await?;
        }
        let leads = cluster.controllers[index].gauge("raft_leads").await?;
        ensure!(leads == 1, "it does not lead yet");
        anyhow::Ok(())
    })
    .await
}

/// Kills a controller while it leads. The next round's writes meet the election.
pub(crate) async fn kill_leader(cluster: &mut Cluster, index: usize) -> anyhow::Result<()> {
    transfer(cluster, index).await?;
    cluster.kill(index).await
}
