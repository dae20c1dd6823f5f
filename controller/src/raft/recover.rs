//! Out of a quorum that is lost for good: one disk goes on as a cluster of its own, with all that it holds. Others join it anew.

use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use super::bootstrap::greet;
use super::core::Stores;
use super::network::Connections;
use super::restore::{durable, led_by, new_incarnation, write_alone};
use super::state_machine::{meta_of, replay};
use super::types::{Membership, Payload, Peer};
use super::{RaftError, Restored, Settings, fencing, payload};
use crate::model::State;
use crate::peer_ca::PeerTls;
use crate::store::directory::Directory;
use crate::store::log::Position;

/// How long another controller may take to say that it is there, a connection included: two packets that are lost one after another cost three seconds.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// Bytes of entries that are read at once.
const PIECE: usize = 4 << 20;

/// The disk of a member that does not run, read to its end.
#[derive(Debug)]
pub struct Survivor {
    settings: Settings,
    state: State,
    members: Membership,
    /// Closed before the directory is anybody else's.
    stores: Stores,
    directory: Arc<Directory>,
}

impl Survivor {
    /// Reads all that the disk holds: what a quorum had, and what only this controller knows of. Changes nothing.
    ///
    /// # Errors
    /// It cannot be read, or there is nothing to recover.
    pub fn read(settings: Settings, directory: Arc<Directory>) -> Result<Self, RaftError> {
        let refused = |why: &str| {
            let text = format!("{} {why}", directory.path().display());
            Err(RaftError::Refused(text))
        };
        if directory.identity().membership.is_none() {
            return refused("does not belong to a cluster member");
        }
        let stores = Stores::open(&settings, &directory)?;
        let (state, members) = read(&stores)?;
        if state.cluster_id().is_empty() {
            return refused("contains no mesh data yet");
        }
        let survivor = Self {
            settings,
            state,
            members,
            stores,
            directory,
        };
        if survivor.votes_alone() {
            let text = "this controller is the only voter, so there is nothing to recover; start it normally";
            return Err(RaftError::Refused(text.into()));
        }
        Ok(survivor)
    }

    fn is_own(&self, peer: &Peer) -> bool {
        peer.directory == self.directory.id().to_string()
    }

    fn votes_alone(&self) -> bool {
        let voters = self.members.voter_ids();
        let mut voters = voters.filter_map(|voter| self.members.get_node(&voter));
        voters.all(|voter| self.is_own(voter))
    }

    /// All that is agreed on, as far as this disk knows.
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// Who is dropped: names, or addresses of those that have not told theirs.
    pub fn others(&self) -> Vec<String> {
        let others = self.members.nodes().filter(|(_, peer)| !self.is_own(peer));
        let named = others.map(|(id, peer)| match self.state.members().get(id) {
            Some(member) => format!("{} ({})", member.name, peer.address),
            None => peer.address.clone(),
        });
        let mut named: Vec<_> = named.collect();
        named.sort();
        named
    }

    /// Refuses where another member answers: there may be a quorum still, and there would be two meshes.
    ///
    /// # Errors
    /// One does.
    pub async fn check_alone(&self, tls: &PeerTls) -> Result<(), RaftError> {
        let connections = Connections::new(tls.client.clone());
        let answers = greet(&self.settings, &self.directory, &connections, ANSWER_LIMIT).await;
        let Some(other) = answers.iter().find(|answer| answer.initialized) else {
            return Ok(());
        };
        Err(RaftError::Refused(format!(
            "the member {} at {} is still running. If a majority of members are running, there is \
             nothing to recover. Otherwise stop it first; it must rejoin afterwards with an empty \
             data directory",
            other.name, other.peer_address
        )))
    }

    /// Makes the disk that of the only member of its cluster. The cluster, its authority and all that is agreed on stay; the incarnation is a new one.
    ///
    /// # Errors
    /// The disk fails. Asked again, it is finished.
    pub fn recover(self) -> Result<Restored, RaftError> {
        let held = self.stores.log.state();
        let voted = held.vote.map_or(0, |vote| vote.term);
        let written = held.last.map_or(0, |last| last.term);
        // Behind all that the others can have written, under an id that they do not know: what they say to this controller is not meant for it.
        let index = fencing::next(self.state.log_index());
        let position = Position {
            term: voted.max(written) + 1,
            leader: index,
            index,
        };
        let cluster = &self.settings.cluster;
        let mut state = self.state.restored(cluster, new_incarnation());
        state.skip(index);
        let own = Peer {
            directory: self.directory.id().to_string(),
            address: self.settings.advertise.peers.clone(),
        };
        // Cut off before the snapshot is there, this is a member that nobody knows, and that cannot lead.
        self.directory.begin_anew(index)?;
        let log = &self.stores.log;
        durable(|done| log.save_vote(led_by(position), done))?;
        write_alone(
            &self.stores.snapshots,
            cluster,
            &state,
            position,
            (index, own),
        )?;
        durable(|done| log.purge(position, done))?;
        Ok(Restored {
            index: state.mesh().index(),
            incarnation: state.mesh().incarnation(),
            from_cluster: cluster.clone(),
        })
    }
}

/// The state after the last entry, and the newest membership.
fn read(stores: &Stores) -> Result<(State, Membership), RaftError> {
    let unreadable = |error: &dyn std::fmt::Display| {
        RaftError::Refused(format!("cannot read the stored data: {error}"))
    };
    let (mut state, mut members, mut next) = (State::default(), Membership::default(), 0);
    if let Some(file) = stores.snapshots.current() {
        let meta = meta_of(file.header()).map_err(|error| unreadable(&error))?;
        let body = file.chunks()?.concat();
        state = State::decode(Cursor::new(body)).map_err(|error| unreadable(&error))?;
        members = meta.last_membership.membership().clone();
        next = meta.last_log_id.map_or(0, |id| id.index + 1);
    }
    loop {
        let entries = stores.log.read(next..u64::MAX, PIECE)?;
        if entries.is_empty() {
            return Ok((state, members));
        }
        for stored in entries {
            next = stored.position.index + 1;
            let entry = payload::load(stored).map_err(|error| unreadable(&error))?;
            replay(&mut state, &entry).map_err(|error| unreadable(&error))?;
            if let Payload::Membership(newer) = entry.payload {
                members = newer;
            }
        }
    }
}
