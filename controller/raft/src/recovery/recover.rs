//! Disaster recovery from permanent quorum loss. One disk becomes a single-member cluster with all
//! its data, and the other controllers rejoin it.
//!
//! The new incarnation also makes proxies accept an older copy of the disk, and resets the cluster
//! time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::fencing;
use super::restore::{new_incarnation, vote_at, write_durably, write_single_member_snapshot};
use crate::core::Stores;
use crate::membership::bootstrap::send_hello;
use crate::storage::payload;
use crate::storage::state_machine::{apply_offline, snapshot_meta};
use crate::transport::network::PeerConnections;
use crate::types::{Membership, Payload, Peer};
use crate::{RaftError, RaftSettings, RestoreSummary};
use controller_core::security::peer_ca::PeerTls;
use controller_core::util::telemetry::error_chain;
use controller_model::State;
use controller_store::directory::DataDirectory;
use controller_store::log::Position;

/// Timeout for probing a peer, including the connection. Two lost packets in a row cost 3 s.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
const READ_BATCH_BYTES: usize = 4 << 20;

/// The data directory of a stopped member, replayed to the end of its log.
#[derive(Debug)]
pub struct RecoverySource {
    settings: RaftSettings,
    state: State,
    members: Membership,
    /// Declared before `directory`, so that it is closed before the directory is released.
    stores: Stores,
    directory: Arc<DataDirectory>,
}

impl RecoverySource {
    /// Replays the whole log, including uncommitted entries. Modifies the disk only to set corrupt
    /// tables aside. Fails if the data is unreadable or there is nothing to recover.
    pub fn open(settings: RaftSettings, directory: Arc<DataDirectory>) -> Result<Self, RaftError> {
        let reject = |reason: &str| {
            let text = format!("{} {reason}", directory.path().display());
            Err(RaftError::Rejected(text))
        };
        if directory.identity().membership.is_none() {
            return reject("does not belong to a cluster member");
        }
        let stores = Stores::open(&settings, &directory)?;
        let (state, members) = replay_stores(&stores)?;
        if state.cluster_id().is_empty() {
            return reject("contains no mesh data yet");
        }
        Ok(Self {
            settings,
            state,
            members,
            stores,
            directory,
        })
    }

    fn is_self(&self, peer: &Peer) -> bool {
        peer.directory == self.directory.id().to_string()
    }

    /// Returns the state according to this disk.
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// Returns the members that recovery drops, by name, or by address if they have no record.
    pub fn other_members(&self) -> Vec<String> {
        let others = self.members.nodes().filter(|(_, peer)| !self.is_self(peer));
        let labels = others.map(|(id, peer)| match self.state.members().get(id) {
            Some(member) => format!("{} ({})", member.name, peer.address),
            None => peer.address.clone(),
        });
        let mut labels: Vec<_> = labels.collect();
        labels.sort();
        labels
    }

    /// Fails if another member responds: a quorum may still exist, and recovery would cause split
    /// brain.
    pub async fn ensure_no_live_peers(&self, tls: &PeerTls) -> Result<(), RaftError> {
        let connections =
            PeerConnections::new(tls.client.clone(), Handle::current(), self.settings.timing);
        // The configuration need not list the members that joined later.
        let stored = self
            .members
            .nodes()
            .filter(|(_, peer)| !self.is_self(peer))
            .map(|(_, peer)| &peer.address);
        let addresses = BTreeSet::from_iter(stored.chain(self.settings.other_peers()));
        let probe = async |address: &String| {
            if let Some(peer) = send_hello(
                &self.settings,
                &self.directory,
                &connections,
                address,
                HELLO_TIMEOUT,
            )
            .await
            {
                return peer
                    .initialized
                    .then(|| format!("the member {} at {}", peer.name, peer.peer_address));
            }
            // A member that has rotated its secrets since this disk was copied rejects the request.
            let is_listening = matches!(
                timeout(HELLO_TIMEOUT, TcpStream::connect(address)).await,
                Ok(Ok(_))
            );
            is_listening
                .then(|| format!("the controller at {address}, which hangs or has other secrets,"))
        };
        let Some(other) = join_all(addresses.into_iter().map(probe))
            .await
            .into_iter()
            .flatten()
            .next()
        else {
            return Ok(());
        };
        Err(RaftError::Rejected(format!(
            "{other} is still running. If a majority of members are running, there is \
             nothing to recover. Otherwise stop it first; it must rejoin afterwards with an empty \
             data directory. If only a load balancer listens there, block that address on this host"
        )))
    }

    /// Rewrites the directory as the only member of its cluster. Keeps the cluster ID, the CA and
    /// the state, and starts a new incarnation.
    ///
    /// # Errors
    /// Fails on a disk error. Running it again completes the recovery.
    pub fn recover(self) -> Result<RestoreSummary, RaftError> {
        let log_state = self.stores.log.state();
        let vote_term = log_state.vote.map_or(0, |vote| vote.term);
        let last_term = log_state.last.map_or(0, |last| last.term);
        // Use an index beyond any that the others can have written. It is also a node ID unknown to
        // them, so their requests are rejected as misaddressed.
        let index = fencing::next_epoch_start(self.state.log_index());
        let position = Position {
            term: vote_term.max(last_term) + 1,
            leader: index,
            index,
        };
        let cluster = &self.settings.cluster;
        let mut state = self.state.restored(cluster, new_incarnation());
        state.skip(index);
        let peer = Peer {
            directory: self.directory.id().to_string(),
            address: self.settings.advertise.peers.clone(),
        };
        // A crash before the snapshot is written leaves an unknown member that cannot become
        // leader.
        self.directory.reassign_node(index)?;
        let log = &self.stores.log;
        write_durably(|done| log.save_vote(vote_at(position), done))?;
        write_single_member_snapshot(
            &self.stores.snapshots,
            cluster,
            &state,
            position,
            (index, peer),
        )?;
        write_durably(|done| log.purge(position, done))?;
        Ok(RestoreSummary {
            index: state.mesh().index(),
            incarnation: state.mesh().incarnation(),
            from_cluster: cluster.clone(),
        })
    }
}

/// Returns the state after the last entry, and the latest membership.
fn replay_stores(stores: &Stores) -> Result<(State, Membership), RaftError> {
    let read_error = |error: &dyn std::error::Error| {
        let error = error_chain(error);
        RaftError::Rejected(format!("cannot read the stored data: {error}"))
    };
    let (mut state, mut members, mut next) = (State::default(), Membership::default(), 0);
    if let Some(file) = stores.snapshots.current() {
        let meta = snapshot_meta(file.header()).map_err(|error| read_error(&error))?;
        state = State::decode(file.body()?).map_err(|error| read_error(&error))?;
        members = meta.last_membership.membership().clone();
        next = meta.last_log_id.map_or(0, |id| id.index + 1);
    }
    loop {
        let entries = stores.log.read(next..u64::MAX, READ_BATCH_BYTES)?;
        if entries.is_empty() {
            return Ok((state, members));
        }
        for stored in entries {
            next = stored.position.index + 1;
            let entry = payload::from_stored(stored).map_err(|error| read_error(&error))?;
            apply_offline(&mut state, &entry).map_err(|error| read_error(&error))?;
            if let Payload::Membership(newer) = entry.payload {
                members = newer;
            }
        }
    }
}
