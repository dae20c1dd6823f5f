//! Periodic cluster maintenance. Every member updates its own record and compacts its log. The
//! leader also initializes the cluster, promotes learners and advances the clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use tokio::time::{Instant, MissedTickBehavior};
use xds_api::node::OLDEST_SERVED_LEVEL;

use crate::core::{EngineMetrics, RaftNode};
use crate::membership::members::{MembershipError, change_membership};
use crate::recovery::fencing::PeerProbeTimers;
use crate::recovery::restore::new_incarnation;
use crate::status::time_since_contact;
use crate::storage::compaction::Compaction;
use crate::types::NodeId;
use crate::{MemberStatus, Raft};
use controller_model::command::{Initialize, RemoveMember, SetLevel};
use controller_model::{Command, LEVELS, Member, State};

const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);
/// More voters slow down writes and elections, so additional members remain learners.
const MAX_VOTERS: usize = 5;
/// The largest lag, in entries, at which a learner counts as caught up.
pub(crate) const MAX_PROMOTION_LAG: u64 = 250;
/// How long a learner must stay caught up before promotion.
const PROMOTION_DELAY: Duration = Duration::from_secs(2);
/// How long a member record may exist outside the membership. Its join may still be in progress.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(60);
/// How often an idle mesh advances its clock, so that expired items are removed.
const TICK_INTERVAL: Duration = Duration::from_secs(60);

/// When the leader first observed each pending condition.
#[derive(Debug, Default)]
struct LeaderTimers {
    caught_up: BTreeMap<NodeId, Instant>,
    orphans: BTreeMap<NodeId, Instant>,
    unlisted: BTreeMap<NodeId, Instant>,
    last_tick: Option<Instant>,
    /// When the disk became too full for writes.
    disk_full_since: Option<Instant>,
}

/// Runs maintenance rounds until the stage stops.
pub(crate) async fn run(raft: Raft, core: Arc<RaftNode>) {
    let stopping = raft.0.stage.stopping();
    let mut rounds = tokio::time::interval(MAINTENANCE_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut timers, mut compaction) = (LeaderTimers::default(), Compaction::default());
    let mut probe_timers = PeerProbeTimers::default();
    loop {
        tokio::select! {
            () = stopping.cancelled() => return,
            _ = rounds.tick() => {}
        }
        let round = async {
            raft.compact_log(&core, &mut compaction).await;
            core.divergence.compute_digest().await;
            raft.track_rollback_window().await;
            raft.probe_lost_peers(&core, &mut probe_timers).await;
            if core.engine.is_leader() {
                raft.maintain_as_leader(&core, &mut timers).await
            } else {
                timers = LeaderTimers::default();
                raft.exit_if_removed(&core).await;
                raft.poll_leader(&core).await;
                Ok(())
            }?;
            raft.update_member_record(&core).await
        };
        let result = tokio::select! {
            () = stopping.cancelled() => return,
            result = round => result,
        };
        if let Err(error) = result {
            tracing::debug!(%error, "periodic cluster maintenance failed; retrying in the next round");
        }
    }
}

impl Raft {
    /// Writes this controller's member record if it is missing or out of date.
    async fn update_member_record(&self, core: &RaftNode) -> Result<(), MembershipError> {
        let state = self.0.state.borrow().clone();
        let settings = &self.0.settings;
        if state.cluster_id().is_empty() || !core.peers().contains_key(&core.node) {
            return Ok(());
        }
        // A controller that the leader does not replicate to would never see its record, and would
        // write it again in every round.
        if time_since_contact(core) > settings.timing.election_max {
            return Ok(());
        }
        let record = Member {
            id: core.node,
            name: settings.name.clone(),
            directory: core.directory.clone(),
            peer_address: settings.advertise.peers.clone(),
            xds_address: settings.advertise.xds.clone(),
            admin_address: settings.advertise.admin.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            min_level: OLDEST_SERVED_LEVEL,
            max_level: *LEVELS.end(),
        };
        if state
            .members()
            .get(&core.node)
            .is_some_and(|stored| **stored == record)
        {
            return Ok(());
        }
        let applied = self.commit(Command::PutMember(record)).await?;
        if let Some(rejection) = applied.rejection {
            tracing::error!(
                "cannot write this controller's member record: {}",
                rejection.message
            );
        }
        Ok(())
    }

    /// Runs the leader's part of a maintenance round.
    async fn maintain_as_leader(
        &self,
        core: &Arc<RaftNode>,
        timers: &mut LeaderTimers,
    ) -> Result<(), MembershipError> {
        // This comes first, because on a full disk the later steps can fail.
        self.transfer_if_disk_full(core, &mut timers.disk_full_since)
            .await?;
        let state = self.0.state.borrow().clone();
        if state.cluster_id().is_empty() {
            return self.initialize_cluster().await;
        }
        self.finish_joint_consensus(core).await?;
        self.promote_learner(core, timers).await?;
        self.record_addresses(core, &state).await?;
        self.remove_orphan_records(core, &state, timers).await?;
        if state.check_served().is_err() {
            self.lead_unserved_mesh(core, &state).await?;
        }
        let last_tick = timers.last_tick;
        let now = ((self.0.settings.clock)() / 1000).cast_signed();
        if last_tick.is_none_or(|last_tick| last_tick.elapsed() >= TICK_INTERVAL)
            || state.mesh().has_fault_to_expire(now)
        {
            self.commit(Command::Tick).await?;
            timers.last_tick = Some(Instant::now());
        }
        // This comes last, because it may keep failing and must not block the other steps.
        self.remove_unlisted(core, &mut timers.unlisted).await
    }

    /// Initializes a new cluster. It has no older release to roll back to, so it starts at the
    /// highest feature level.
    async fn initialize_cluster(&self) -> Result<(), MembershipError> {
        // First, so that a leader that dies in between does not leave the cluster at a lower level.
        let level = *LEVELS.end();
        self.commit(Command::SetLevel(SetLevel { level })).await?;
        let command = Command::Initialize(Initialize {
            cluster_id: self.0.settings.cluster.clone(),
            trust_domain: self.0.settings.trust_domain.clone(),
            incarnation: new_incarnation(),
            founding_id: format!("{:032x}", rand::random::<u128>()),
            defaults_to_application_ports: true,
        });
        if self.commit(command).await?.rejection.is_none() {
            tracing::info!(
                "founded a new, empty mesh. If these controllers had one before, its state is lost: put their disks back, restore a backup, or start again; see docs/guides/disaster-recovery.md"
            );
        }
        Ok(())
    }

    /// Completes a joint-consensus change that an earlier leader left unfinished.
    async fn finish_joint_consensus(&self, core: &RaftNode) -> Result<(), MembershipError> {
        let membership = core.membership();
        let [_, .., newest] = &membership.get_joint_config()[..] else {
            return Ok(());
        };
        change_membership(core, ChangeMembers::ReplaceAllVoters(newest.clone()), false).await
    }

    /// Promotes a learner to voter once it has stayed caught up for a while.
    async fn promote_learner(
        &self,
        core: &RaftNode,
        timers: &mut LeaderTimers,
    ) -> Result<(), MembershipError> {
        let members = self.members();
        let voters = members.iter().filter(|status| status.is_voter).count();
        // In a young cluster, even a learner that has nothing lags by few entries.
        let purged = core.metrics().purged.map_or(0, |id| id.index);
        let has_snapshot = |id| {
            core.match_index(id)
                .is_some_and(|(_, index)| index >= purged)
        };
        let is_caught_up = |status: &&MemberStatus| {
            !status.is_voter
                && status.is_reachable
                && status.lag <= MAX_PROMOTION_LAG
                && has_snapshot(status.id)
        };
        let candidates: BTreeSet<NodeId> = members
            .iter()
            .filter(is_caught_up)
            .map(|status| status.id)
            .collect();
        timers.caught_up.retain(|id, _| candidates.contains(id));
        for id in candidates {
            let since = *timers.caught_up.entry(id).or_insert_with(Instant::now);
            if since.elapsed() < PROMOTION_DELAY || voters >= MAX_VOTERS {
                continue;
            }
            change_membership(core, ChangeMembers::AddVoterIds(BTreeSet::from([id])), true).await?;
            tracing::info!(
                node = id,
                name = self.name_of(id),
                "promoted a controller to voter"
            );
            return Ok(());
        }
        Ok(())
    }

    /// Removes records of non-members, which an interrupted join or removal leaves behind.
    async fn remove_orphan_records(
        &self,
        core: &RaftNode,
        state: &State,
        timers: &mut LeaderTimers,
    ) -> Result<(), MembershipError> {
        let peers = core.peers();
        let orphans: BTreeSet<NodeId> = state
            .members()
            .keys()
            .filter(|id| !peers.contains_key(id))
            .copied()
            .collect();
        timers.orphans.retain(|id, _| orphans.contains(id));
        for id in orphans {
            let since = *timers.orphans.entry(id).or_insert_with(Instant::now);
            if since.elapsed() >= ORPHAN_TIMEOUT {
                self.commit(Command::RemoveMember(RemoveMember { id }))
                    .await?;
            }
        }
        Ok(())
    }
}

/// Returns whether this node is a learner that will be promoted.
pub(crate) fn awaits_promotion(metrics: &EngineMetrics) -> bool {
    let (mut voters, mut is_voter) = (0, false);
    for voter in metrics.membership_config.membership().voter_ids() {
        voters += 1;
        is_voter |= voter == metrics.id;
    }
    !is_voter && voters < MAX_VOTERS
}
