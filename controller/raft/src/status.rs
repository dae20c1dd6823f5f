//! The status of the local node and of the cluster's members.

use std::time::Duration;

use openraft::Instant;

use super::Raft;
use super::core::{EngineMetrics, RaftNode};
use super::leadership::progress::STALL_TIMEOUT;
use super::transport::network::with_timeout;
use super::types::{LogId, NodeId, Peer};
use controller_core::consensus::ConsensusError;
use controller_model::Member;
use xds_api::maille::v1 as proto;

/// Timeout for forwarding lease renewals to the leader.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);

/// The status of the local Raft node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RaftStatus {
    /// The leader's name, or empty if there is none.
    pub leader: String,
    pub term: u64,
    /// The index of the last entry in the local log.
    pub last_log: u64,
    /// The commit index.
    pub committed: u64,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The last index that the latest snapshot covers.
    pub snapshot: u64,
    /// The last purged index.
    pub purged: u64,
    /// Disk usage of the log, the tables and the latest snapshot.
    pub disk_bytes: u64,
}

/// A member's status, as seen by this controller.
#[derive(Debug, Clone, PartialEq)]
pub struct MemberStatus {
    pub id: NodeId,
    /// The member's record. Holds only the peer address until the member has written it.
    pub member: Member,
    /// Whether the member is a voter. A promotion counts only once fully committed, because until
    /// then losing another voter may cost the quorum.
    pub is_voter: bool,
    pub is_leader: bool,
    /// Whether the member responded within the leader lease, and stores new entries. Known only on
    /// the leader.
    pub is_reachable: bool,
    /// Replication lag in entries. Known only on the leader.
    pub lag: u64,
}

impl Raft {
    /// Returns the status of the local node.
    pub fn status(&self) -> RaftStatus {
        let Some(core) = self.core() else {
            return RaftStatus::default();
        };
        let metrics = core.metrics();
        let index = |id: &Option<LogId>| id.as_ref().map_or(0, |id| id.index);
        let snapshot_bytes = core
            .stores
            .snapshots
            .current()
            .map_or(0, |snapshot| snapshot.info().bytes);
        RaftStatus {
            leader: metrics
                .current_leader
                .map(|leader| self.name_of(leader))
                .unwrap_or_default(),
            term: metrics.current_term,
            last_log: metrics.last_log_index.unwrap_or_default(),
            committed: index(&metrics.cluster_committed).max(index(&metrics.local_committed)),
            applied: index(&metrics.last_applied),
            snapshot: index(&metrics.snapshot),
            purged: index(&metrics.purged),
            disk_bytes: core.stores.log.disk_bytes()
                + core.stores.tables.disk_bytes()
                + snapshot_bytes,
        }
    }

    /// Returns the status of every member.
    pub fn members(&self) -> Vec<MemberStatus> {
        let Some(core) = self.core() else {
            return Vec::new();
        };
        let metrics = core.metrics();
        let state = self.0.state.borrow().clone();
        let membership = metrics.membership_config.membership();
        let voters = core.voters.borrow().clone();
        let last = metrics.last_log_index.unwrap_or_default();
        let lease = self.0.settings.timing.election_max;
        let describe = |(id, peer): (&NodeId, &Peer)| {
            let member = state.members().get(id).map(|member| Member::clone(member));
            let member = member.unwrap_or_else(|| Member {
                id: *id,
                directory: peer.directory.clone(),
                peer_address: peer.address.clone(),
                ..Member::default()
            });
            let is_self = *id == core.node;
            // A learner that has received nothing yet has no match index, and lags by the whole
            // log.
            let match_index = metrics
                .replication
                .as_ref()
                .and_then(|by_node| by_node.get(id))
                .map(|matched| matched.as_ref().map_or(0, |matched| matched.index));
            MemberStatus {
                id: *id,
                member,
                is_voter: voters.contains(id),
                is_leader: metrics.current_leader == Some(*id),
                is_reachable: is_self || is_responsive(&core, &metrics, *id, lease),
                lag: if is_self {
                    0
                } else {
                    match_index.map_or(0, |match_index| last.saturating_sub(match_index))
                },
            }
        };
        membership.nodes().map(describe).collect()
    }

    /// Returns how often this controller has recently lost the leadership while it was running.
    pub fn leadership_losses(&self) -> usize {
        self.core().map_or(0, |core| core.losses.lock().count())
    }

    pub(super) fn name_of(&self, node: NodeId) -> String {
        let state = self.0.state.borrow();
        match state.members().get(&node) {
            Some(member) => member.name.clone(),
            None => format!("node {node}"),
        }
    }

    /// Forwards locally received lease renewals to the leader.
    pub(super) async fn forward_lease_renewals(
        &self,
        leases: Vec<proto::LeaseId>,
    ) -> Result<(), ConsensusError> {
        let core = self.require_core()?;
        let leader = self
            .wait_for_leader(tokio::time::Instant::now() + RENEWAL_TIMEOUT)
            .await?;
        if leader == core.node {
            if let Some(sink) = self.0.leases.get() {
                sink.renew(&leases);
            }
            return require_quorum(&core);
        }
        let unavailable = |text: String| {
            ConsensusError::Unavailable(format!(
                "the leader did not accept the lease renewals: {text}"
            ))
        };
        let link = core.link(leader);
        let mut link = link.ok_or_else(|| unavailable("it is no longer a member".into()))?;
        let request = proto::RenewLeasesRequest {
            envelope: Some(link.envelope),
            leases,
        };
        let response = with_timeout(RENEWAL_TIMEOUT, link.client.renew_leases(request))
            .await
            .map_err(|status| unavailable(status.message().to_owned()))?;
        if response.not_leader {
            return Err(unavailable("it is no longer the leader".into()));
        }
        Ok(())
    }
}

/// Fails if this leader has lost contact with its quorum, since it may have been replaced.
pub(super) fn require_quorum(core: &RaftNode) -> Result<(), ConsensusError> {
    if time_since_contact(core) > core.timing.scale(RENEWAL_TIMEOUT) {
        let text = "the leader cannot reach a quorum";
        return Err(ConsensusError::Unavailable(text.into()));
    }
    Ok(())
}

/// Like [`acked_within`], but false for a follower that no longer stores entries.
pub(super) fn is_responsive(
    core: &RaftNode,
    metrics: &EngineMetrics,
    node: NodeId,
    window: Duration,
) -> bool {
    let stalled = core.progress.lock().stalled_for(metrics, node);
    stalled < core.timing.scale(STALL_TIMEOUT) && acked_within(metrics, node, window)
}

/// Returns whether `node` acknowledged this leader within `window`.
pub(super) fn acked_within(metrics: &EngineMetrics, node: NodeId, window: Duration) -> bool {
    let heartbeat = metrics
        .heartbeat
        .as_ref()
        .and_then(|by_node| by_node.get(&node));
    let acked = heartbeat.and_then(|acked| acked.as_ref());
    acked.is_some_and(|acked| acked.elapsed() < window)
}

/// Returns the time since the last contact with a leader or, on the leader, with a quorum.
pub(super) fn time_since_contact(core: &RaftNode) -> Duration {
    let metrics = core.metrics();
    let is_leader = metrics.current_leader == Some(core.node);
    let mut voters = metrics.membership_config.membership().voter_ids();
    let is_alone = voters.all(|voter| voter == core.node);
    match metrics.last_quorum_acked {
        // A single voter receives no acknowledgements.
        _ if is_leader && is_alone => Duration::ZERO,
        Some(acked) if is_leader => acked.elapsed(),
        _ => core.since_leader_contact(),
    }
}
