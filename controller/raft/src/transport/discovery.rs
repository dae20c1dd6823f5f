//! Finds members that have changed their peer address. This needs neither a leader nor a quorum.
//!
//! A controller that has lost contact sends `Hello` to its configured peers and to all members. The
//! request and the response both carry the sender's address, so it is enough that one of two
//! controllers knows where the other is. Once there is a leader, it records the new address in the
//! membership.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::ChangeMembers;
use tokio::time::MissedTickBehavior;

use super::addresses::Sighting;
use crate::Raft;
use crate::core::RaftNode;
use crate::membership::bootstrap::send_hello;
use crate::membership::members::{MembershipError, change_membership};
use crate::types::Peer;
use controller_model::State;

/// The interval between rounds. A controller in contact with its cluster sends nothing in a round.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long a probe may take, including the connection. A member that is slower counts as gone from
/// its address, so this allows for a lost packet.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A follower probes after this long without a leader: longer than an election.
const LEADERLESS_AFTER: Duration = Duration::from_secs(1);

/// Maintains the address book until the controller stops.
pub(crate) async fn run(raft: Raft, core: Arc<RaftNode>) {
    let mut rounds = tokio::time::interval(PROBE_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let discovering = async {
        loop {
            rounds.tick().await;
            raft.discover(&core).await;
        }
    };
    let stopping = raft.0.stage.stopping();
    stopping.run_until_cancelled(discovering).await;
}

impl Raft {
    async fn discover(&self, core: &RaftNode) {
        let connections = &self.0.connections;
        let members = core.peers();
        connections.addresses().sync(&members);
        connections.close_unused();
        let mut targets = connections.addresses().take_announced();
        if targets.is_empty() && !self.has_lost_contact(core) {
            return;
        }
        targets.extend(connections.addresses().current());
        targets.extend(self.0.settings.peers.iter().cloned());
        self.probe(targets).await;
    }

    fn has_lost_contact(&self, core: &RaftNode) -> bool {
        if core.engine.is_leader() {
            self.members().iter().any(|member| !member.is_reachable)
        } else {
            core.since_leader_contact() >= LEADERLESS_AFTER
        }
    }

    async fn probe(&self, mut targets: BTreeSet<String>) {
        let (settings, directory) = (&self.0.settings, &self.0.directory);
        let connections = &self.0.connections;
        targets.remove(&settings.advertise.peers);
        let probes = targets
            .iter()
            .map(|address| send_hello(settings, directory, connections, address, PROBE_TIMEOUT));
        let mut responses: Vec<_> = join_all(probes).await.into_iter().flatten().collect();
        let local_id = directory.id().to_string();
        responses.retain(|response| response.directory != local_id);
        let sightings = connections.addresses().observe(&responses);
        for sighting in sightings {
            match sighting {
                Sighting::Moved(member) => tracing::info!(
                    name = member.name,
                    address = member.peer_address,
                    "found a member at a new address"
                ),
                Sighting::Duplicate(copy) => tracing::warn!(
                    name = copy.name,
                    address = copy.peer_address,
                    "ignoring a controller that uses a copy of a running member's data directory; \
                     stop one of the two"
                ),
            }
        }
    }

    /// On the leader: records the new address of each member that has moved in the membership.
    pub(crate) async fn record_addresses(
        &self,
        core: &RaftNode,
        state: &State,
    ) -> Result<(), MembershipError> {
        for (id, peer) in core.peers() {
            let address = if id == core.node {
                self.0.settings.advertise.peers.clone()
            } else {
                self.0.connections.addresses().address_of(&peer)
            };
            // The member record alone is not enough: a copy of the member's disk can write it.
            let member = state.members().get(&id);
            let is_confirmed = member.is_some_and(|member| member.peer_address == address);
            if address != peer.address && is_confirmed {
                let moved = BTreeMap::from([(id, Peer { address, ..peer })]);
                change_membership(core, ChangeMembers::SetNodes(moved), true).await?;
            }
        }
        Ok(())
    }
}
