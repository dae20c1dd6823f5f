//! What a controller owes the others before it stops: one that goes for good leaves the cluster, one that comes back lets another lead.

use std::time::Duration;

use tracing::{info, warn};

use crate::config::Config;
use crate::k8s::{Replicas, Staying};
use crate::raft::Raft;

/// How long one that comes back waits for those that go for good: without its vote they may have no majority to leave by.
const LEAVERS_LIMIT: Duration = Duration::from_secs(10);

/// What it takes to stop well.
pub(super) struct Departure {
    pub(super) raft: Raft,
    name: String,
    /// Who else there is, where Kubernetes counts the controllers.
    replicas: Option<Replicas>,
}

impl Departure {
    pub(super) fn new(raft: Raft, config: &Config, kubernetes: Option<kube::Client>) -> Self {
        let client = kubernetes.filter(|_| config.is_pod() && config.peers_are_members);
        Self {
            raft,
            name: config.name.clone(),
            replicas: client.and_then(|client| Replicas::beside(client, &config.name)),
        }
    }

    /// Returns once the others can do without this controller, or cannot be waited for any longer.
    pub(super) async fn prepare(&self) {
        let staying = match &self.replicas {
            Some(replicas) => replicas.staying().await,
            None => None,
        };
        match staying {
            Some(staying) if staying.includes(&self.name) => self.outlast(&staying).await,
            Some(staying) => self.leave(&staying).await,
            None => {}
        }
        self.hand_over().await;
    }

    async fn leave(&self, staying: &Staying) {
        match self.raft.leave(|name| staying.includes(name)).await {
            Ok(()) => info!("left the cluster because Kubernetes is scaling the controllers down"),
            Err(failure) => warn!(
                %failure,
                "Kubernetes is scaling the controllers down, but this controller cannot leave the cluster; see `maille members`"
            ),
        }
    }

    /// Waits until those that go for good have left.
    async fn outlast(&self, staying: &Staying) {
        let mut states = self.raft.state();
        let have_left = states.wait_for(|state| {
            let mut members = state.members().values();
            members.all(|member| staying.includes(&member.name))
        });
        if tokio::time::timeout(LEAVERS_LIMIT, have_left)
            .await
            .is_err()
        {
            warn!(
                "controllers removed by the scale-down are still cluster members; see `maille members`"
            );
        }
    }

    /// Lets another controller lead, where this one does and there is another.
    async fn hand_over(&self) {
        if !self.raft.leadership().borrow().is_leader {
            return;
        }
        match self.raft.transfer_leadership(None).await {
            Ok(leader) => info!(leader, "transferred leadership"),
            Err(failure) => {
                info!(%failure, "cannot transfer leadership; the other controllers will elect a leader")
            }
        }
    }
}
