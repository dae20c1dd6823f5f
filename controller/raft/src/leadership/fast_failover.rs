//! Fast failover: starts an election as soon as one can be won, when the leader's process dies.
//!
//! A killed process closes its connections immediately. The randomized election timeout exists for
//! slow leaders, so followers skip it and campaign as soon as the lease expires. If no connection
//! breaks (a dead host, a partition, a stalled leader), openraft's own timers apply.

use std::sync::Arc;
use std::time::Duration;

use openraft::errors::Fatal;
use tokio_util::sync::CancellationToken;

use crate::core::RaftNode;
use crate::types::{NodeId, Types};

/// Offset between the voters' campaigns. Longer than a round of votes, to avoid split votes.
const STAGGER: Duration = Duration::from_millis(25);
/// Delay before campaigning again. Another voter's lease may have started slightly later.
const RETRY_INTERVAL: Duration = Duration::from_millis(40);
/// After this many campaigns, openraft's timers take over.
const MAX_ATTEMPTS: usize = 8;

/// Reacts to broken leader connections until the controller stops. `lease` is the leader lease.
pub(crate) async fn run(core: Arc<RaftNode>, lease: Duration, stopping: CancellationToken) {
    let failover = async {
        loop {
            core.leader_stream_broken.notified().await;
            if let Err(fatal) = campaign(&core, lease).await {
                tracing::debug!(%fatal, "Raft stopped during an election");
                return;
            }
        }
    };
    tokio::select! {
        () = stopping.cancelled() => return,
        () = failover => {}
    }
    stopping.cancelled().await;
}

async fn campaign(core: &RaftNode, lease: Duration) -> Result<(), Fatal<Types>> {
    let Some(leader) = core.metrics().current_leader else {
        return Ok(());
    };
    let start =
        (core.last_leader_contact() + lease + stagger_delay(core, leader)).max(core.may_vote_at);
    tokio::time::sleep_until(start.into()).await;
    for _ in 0..MAX_ATTEMPTS {
        let is_over = core.metrics().current_leader != Some(leader);
        // The leader, or a process that replaced it, is still in contact.
        let is_alive = core.since_leader_contact() < lease;
        if is_over || is_alive {
            return Ok(());
        }
        core.engine.trigger().elect(true).await?;
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// Returns how long this voter waits for voters with lower IDs to campaign first.
fn stagger_delay(core: &RaftNode, leader: NodeId) -> Duration {
    let membership = core.membership();
    let rank = membership
        .voter_ids()
        .filter(|voter| *voter != leader && *voter < core.node)
        .count();
    STAGGER * rank as u32
}
