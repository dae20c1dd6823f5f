//! The current peer address of each member, as a pure table. `discovery` fills it.
//!
//! The membership records an address for each member, but changing that record needs a quorum, and
//! openraft's replication streams keep the address that they started with. Every call to a member
//! therefore looks its address up here.
//!
//! An address only routes a call. The callee rejects a call that names another node or data
//! directory, so a wrong entry cannot make one controller answer for another.

use std::collections::{BTreeMap, BTreeSet};

use xds_api::maille::v1 as proto;

use crate::types::{NodeId, Peer};

/// The addresses of the members, by directory ID.
#[derive(Debug, Default)]
pub(crate) struct AddressBook(BTreeMap<String, AddressEntry>);

#[derive(Debug)]
struct AddressEntry {
    /// The address in the Raft membership.
    recorded: String,
    /// The address that calls go to.
    current: String,
    /// Another address that the member has announced, and that has not been probed yet.
    announced: Option<String>,
    /// The last address that was reported as a duplicate, so that it is reported once.
    duplicate: Option<String>,
}

/// A member that responded with an address other than its current one.
#[derive(Debug, PartialEq)]
pub(crate) enum Sighting<'a> {
    /// The member has moved, and calls now go to its new address.
    Moved(&'a proto::HelloResponse),
    /// The member also responds at its current address: two processes run on copies of one disk.
    Duplicate(&'a proto::HelloResponse),
}

impl AddressBook {
    /// Returns the address at which to call a member.
    pub(crate) fn address_of(&self, peer: &Peer) -> String {
        let entry = self.0.get(&peer.directory);
        entry.map_or(&peer.address, |entry| &entry.current).clone()
    }

    /// Adds and removes entries to match the membership. A newly recorded address replaces a
    /// discovered one.
    pub(crate) fn sync(&mut self, members: &BTreeMap<NodeId, Peer>) {
        self.0.retain(|directory, entry| {
            let mut peers = members.values();
            peers.any(|peer| peer.directory == *directory && peer.address == entry.recorded)
        });
        for peer in members.values() {
            let entry = self.0.entry(peer.directory.clone());
            entry.or_insert_with(|| AddressEntry {
                recorded: peer.address.clone(),
                current: peer.address.clone(),
                announced: None,
                duplicate: None,
            });
        }
    }

    /// Notes the address that a member advertises in its own request.
    pub(super) fn announce(&mut self, directory: &str, address: &str) {
        if let Some(entry) = self.0.get_mut(directory)
            && entry.current != address
        {
            entry.announced = Some(address.to_owned());
        }
    }

    /// Removes and returns the announced addresses.
    pub(super) fn take_announced(&mut self) -> BTreeSet<String> {
        let entries = self.0.values_mut();
        entries.filter_map(|entry| entry.announced.take()).collect()
    }

    /// Returns the current address of every member.
    pub(crate) fn current(&self) -> BTreeSet<String> {
        self.0.values().map(|entry| entry.current.clone()).collect()
    }

    /// Applies the responses to one round of probes, which must have included `current()`.
    ///
    /// A member moves only if it no longer responds with its current address. Alternating between
    /// two copies of one disk would count votes and acknowledgements that neither has in full.
    pub(crate) fn observe<'a>(
        &mut self,
        responses: &'a [proto::HelloResponse],
    ) -> Vec<Sighting<'a>> {
        let mut sightings = Vec::new();
        for (directory, entry) in &mut self.0 {
            let claims = responses
                .iter()
                .filter(|response| response.directory == *directory);
            let (here, elsewhere): (Vec<_>, Vec<_>) =
                claims.partition(|response| response.peer_address == entry.current);
            let Some(&other) = elsewhere.first() else {
                continue;
            };
            if here.is_empty() {
                entry.current.clone_from(&other.peer_address);
                sightings.push(Sighting::Moved(other));
            } else if entry.duplicate.as_ref() != Some(&other.peer_address) {
                entry.duplicate = Some(other.peer_address.clone());
                sightings.push(Sighting::Duplicate(other));
            }
        }
        sightings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(address: &str) -> Peer {
        Peer {
            directory: "d1".into(),
            address: address.into(),
        }
    }

    fn members(address: &str) -> BTreeMap<NodeId, Peer> {
        BTreeMap::from([(1, peer(address))])
    }

    fn response(directory: &str, address: &str) -> proto::HelloResponse {
        proto::HelloResponse {
            directory: directory.into(),
            peer_address: address.into(),
            ..Default::default()
        }
    }

    fn book() -> AddressBook {
        let mut book = AddressBook::default();
        book.sync(&members("old:1"));
        book
    }

    #[test]
    fn a_member_moves_when_only_its_new_address_responds() {
        let mut book = book();
        // Another controller has taken over the old address.
        let responses = [response("d2", "old:1"), response("d1", "new:1")];
        assert_eq!(book.observe(&responses), [Sighting::Moved(&responses[1])]);
        book.sync(&members("old:1"));
        assert_eq!(book.address_of(&peer("old:1")), "new:1");
    }

    #[test]
    fn a_copy_does_not_displace_a_running_member_and_is_reported_once() {
        let mut book = book();
        let responses = [response("d1", "copy:1"), response("d1", "old:1")];
        let duplicate = Sighting::Duplicate(&responses[0]);
        assert_eq!(book.observe(&responses), [duplicate]);
        assert_eq!(book.observe(&responses), []);
        assert_eq!(book.address_of(&peer("old:1")), "old:1");
    }

    #[test]
    fn a_newly_recorded_address_replaces_a_discovered_one() {
        let mut book = book();
        book.observe(&[response("d1", "new:1")]);
        book.sync(&members("newer:1"));
        // A replication stream still passes the address that it started with.
        assert_eq!(book.address_of(&peer("old:1")), "newer:1");
    }

    #[test]
    fn an_announcement_is_only_a_candidate_for_the_next_probe() {
        let mut book = book();
        book.announce("d1", "new:1");
        book.announce("d1", "old:1");
        book.announce("stranger", "other:1");
        assert_eq!(book.address_of(&peer("old:1")), "old:1");
        assert_eq!(book.take_announced(), BTreeSet::from(["new:1".to_owned()]));
        assert_eq!(book.take_announced(), BTreeSet::new());
    }
}
