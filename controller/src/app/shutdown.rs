//! Graceful shutdown: a controller that is scaled away leaves the cluster, and one that restarts
//! transfers leadership.

use std::time::Duration;

use tracing::{info, warn};

use controller_k8s::{ControllerStatefulSet, DesiredReplicas};
use controller_raft::Raft;

/// How long a restarting controller waits for departing ones, which may need its vote to leave.
const SCALE_DOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The state needed for a graceful shutdown.
pub(super) struct GracefulShutdown {
    pub(super) raft: Raft,
    name: String,
    /// The desired replicas, if Kubernetes manages the controllers.
    replicas: Option<ControllerStatefulSet>,
}

impl GracefulShutdown {
    pub(super) fn new(raft: Raft, name: &str, replicas: Option<ControllerStatefulSet>) -> Self {
        Self {
            raft,
            name: name.to_owned(),
            replicas,
        }
    }

    /// Returns once the cluster can do without this controller, or the wait times out.
    pub(super) async fn prepare(&self) {
        let remaining = match &self.replicas {
            Some(replicas) => replicas.desired_replicas().await,
            None => None,
        };
        match remaining {
            Some(remaining) if remaining.includes(&self.name) => {
                self.await_scale_down(&remaining).await
            }
            Some(remaining) => self.leave(&remaining).await,
            None => {}
        }
        self.transfer_leadership().await;
    }

    async fn leave(&self, remaining: &DesiredReplicas) {
        match self.raft.leave(|name| remaining.includes(name)).await {
            Ok(()) => info!("left the cluster because Kubernetes is scaling the controllers down"),
            Err(failure) => warn!(
                %failure,
                "Kubernetes is scaling the controllers down, but this controller cannot leave the cluster; see `maille members`"
            ),
        }
    }

    /// Waits until the controllers that are scaled away have left.
    async fn await_scale_down(&self, remaining: &DesiredReplicas) {
        let mut states = self.raft.state();
        let have_left = states.wait_for(|state| {
            let mut members = state.members().values();
            members.all(|member| remaining.includes(&member.name))
        });
        if tokio::time::timeout(SCALE_DOWN_TIMEOUT, have_left)
            .await
            .is_err()
        {
            warn!(
                "controllers removed by the scale-down are still cluster members; see `maille members`"
            );
        }
    }

    /// Transfers leadership if this controller is the leader and there is another voter.
    async fn transfer_leadership(&self) {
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
