//! Fencing by recovery epoch. A cluster recovered from a single disk starts a new epoch: its log
//! continues at the next multiple of a number that no log reaches, so every node ID and index
//! identifies its epoch. A node that sees a peer from a later epoch exits, to prevent split brain.
//!
//! A node that starts from a rolled-back disk also exits: it has lost votes and entries that the
//! others rely on.

use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use xds_api::maille::v1 as proto;

use super::match_index::find_lost_entry;
use crate::core::{RaftNode, Stores};
use crate::leadership::check_quorum::confirms;
use crate::membership::bootstrap::broadcast_hello;
use crate::status::time_since_contact;
use crate::transport::network::PeerConnections;
use crate::types::NodeId;
use crate::{Raft, RaftError, RaftSettings};
use controller_core::security::peer_ca::PeerTls;
use controller_core::util::rate_limit::{Rate, TokenBucket};
use controller_store::directory::DataDirectory;
use controller_store::log::Vote;

/// Log entries per epoch: 30 years at 1,000 a second.
const ENTRIES_PER_EPOCH: u64 = 1_000_000_000_000;
pub(crate) const HELLO_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a leader or member must be absent before probing, and the interval between probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// An outage this long is unlikely to end without an operator.
const OUTAGE_WARN_AFTER: Duration = Duration::from_secs(30);
const OUTAGE_WARN_INTERVAL: Duration = Duration::from_secs(300);

/// The rate limits on the probes and warnings of a member that has lost contact.
#[derive(Debug, Default)]
pub(crate) struct PeerProbeTimers {
    probes: TokenBucket,
    warnings: TokenBucket,
}

/// Returns the first index of the epoch after that of `index`.
pub(super) const fn next_epoch_start(index: u64) -> u64 {
    (index / ENTRIES_PER_EPOCH + 1) * ENTRIES_PER_EPOCH
}

const fn epoch(index: u64) -> u64 {
    index / ENTRIES_PER_EPOCH
}

/// Fails if a peer is from a later epoch. `last` is the last index in the local log.
pub(crate) fn check_epoch(
    directory: &DataDirectory,
    node: NodeId,
    last: u64,
    responses: &[proto::HelloResponse],
) -> Result<(), RaftError> {
    let local_epoch = epoch(node.max(last));
    let Some(newer) = responses
        .iter()
        .find(|response| epoch(response.node) > local_epoch)
    else {
        return Ok(());
    };
    Err(RaftError::Rejected(format!(
        "the cluster was recovered without this controller's data directory: {} at {} belongs \
         to the recovered cluster. The data in {} is no longer part of the mesh; move it away, \
         then join this controller again (see docs/guides/backup-and-restore.md)",
        newer.name,
        newer.peer_address,
        directory.path().display()
    )))
}

/// Fails if the disk was rolled back. Only valid before the node starts, while its log is
/// static.
pub(crate) fn check_rollback(
    directory: &DataDirectory,
    node: NodeId,
    stores: &Stores,
    responses: &[proto::HelloResponse],
) -> Result<(), RaftError> {
    let last = stores.last_position();
    let lost = find_leader_ahead(stores.log.state().vote, last.index, responses)
        .map(|leader| (leader, leader.your_last))
        .or_else(|| find_lost_entry(node, last, responses));
    let Some((other, lost_index)) = lost else {
        return Ok(());
    };
    Err(RaftError::Rejected(format!(
        "{} is an older copy of this controller's data: its log ends at entry {} and lacks \
         entry {lost_index}, which {} at {} knows that this controller stored. The cluster relies on \
         the missing entries. Move the directory away, remove this member (`maille members \
         remove`), and join it again (see docs/guides/backup-and-restore.md)",
        directory.path().display(),
        last.index,
        other.name,
        other.peer_address,
    )))
}

/// Fails if a stopped member cannot resume with its data: the data is unreadable, or the peers
/// that respond reject it or have removed the member.
pub async fn check_resumable(
    settings: &RaftSettings,
    directory: &DataDirectory,
    tls: &PeerTls,
) -> Result<(), RaftError> {
    let stores = Stores::open(settings, directory)?;
    let Some(membership) = directory.identity().membership else {
        return Ok(());
    };
    if membership.cluster != settings.cluster {
        return Err(RaftError::Rejected(format!(
            "it belongs to cluster {}",
            membership.cluster
        )));
    }
    let connections = PeerConnections::new(tls.client.clone(), Handle::current(), settings.timing);
    let mut responses = broadcast_hello(
        settings,
        directory,
        &connections,
        super::recover::HELLO_TIMEOUT,
    )
    .await;
    responses.retain(|response| response.initialized);
    check_epoch(
        directory,
        membership.node,
        stores.last_position().index,
        &responses,
    )?;
    check_rollback(directory, membership.node, &stores, &responses)?;
    if !responses.is_empty() && responses.iter().all(|response| response.your_node == 0) {
        return Err(RaftError::Rejected(
            "it is no longer a member of the cluster".to_owned(),
        ));
    }
    Ok(())
}

impl Raft {
    /// Warns about a long outage, and exits if the cluster was recovered without this member.
    pub(crate) async fn probe_lost_peers(&self, core: &RaftNode, timers: &mut PeerProbeTimers) {
        let leaderless_for = time_since_contact(core);
        let is_due = |bucket: &mut TokenBucket, interval| {
            let rate = Rate::new(1, interval);
            bucket.try_acquire(rate, Instant::now()).is_ok()
        };
        if leaderless_for >= OUTAGE_WARN_AFTER && is_due(&mut timers.warnings, OUTAGE_WARN_INTERVAL)
        {
            tracing::warn!(
                seconds = leaderless_for.as_secs(),
                "there is no leader: too few controllers can reach each other. Writes and \
                 certificate issuance are unavailable. Start the other controllers. If a majority \
                 have permanently lost their disks, see docs/guides/disaster-recovery.md"
            );
        }
        let has_lost_contact = if core.engine.is_leader() {
            self.members().iter().any(|member| !member.is_reachable)
        } else {
            leaderless_for >= PROBE_INTERVAL
        };
        if !has_lost_contact || !is_due(&mut timers.probes, PROBE_INTERVAL) {
            return;
        }
        let last = core.metrics().last_log_index.unwrap_or_default();
        let responses = self.hello_peers(HELLO_TIMEOUT).await;
        if let Err(error) = check_epoch(&self.0.directory, core.node, last, &responses) {
            self.fail(error.to_string());
        }
    }
}

/// Finds a leader whose match index for this node is beyond `last`. Acknowledged entries are
/// durable until a later leader overwrites them, so leaders older than `vote` are ignored.
fn find_leader_ahead(
    vote: Option<Vote>,
    last: u64,
    responses: &[proto::HelloResponse],
) -> Option<&proto::HelloResponse> {
    let is_current_leader = |response: &proto::HelloResponse| {
        vote.is_none_or(|vote| confirms(vote, response.term, response.node))
    };
    let mut iter = responses.iter();
    iter.find(|response| response.your_last > last && is_current_leader(response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_current_leader_can_detect_missing_entries() {
        let vote = Vote {
            term: 5,
            node: 2,
            committed: true,
        };
        let check = |term, node, your_last, expected| {
            let responses = [proto::HelloResponse {
                term,
                node,
                your_last,
                ..Default::default()
            }];
            let found = find_leader_ahead(Some(vote), 100, &responses);
            assert_eq!(found.is_some(), expected, "{term} {node} {your_last}");
        };
        check(5, 2, 101, true);
        check(6, 1, 101, true);
        check(5, 2, 100, false);
        // A former leader: a later one has overwritten the entries that it expects.
        check(4, 3, 101, false);
        check(5, 1, 101, false);
        // A follower, or an older version.
        check(0, 3, 0, false);
    }

    #[test]
    fn every_index_identifies_its_epoch() {
        for (index, expected) in [
            (0, ENTRIES_PER_EPOCH),
            (4_711, ENTRIES_PER_EPOCH),
            (ENTRIES_PER_EPOCH, 2 * ENTRIES_PER_EPOCH),
            (ENTRIES_PER_EPOCH + 5, 2 * ENTRIES_PER_EPOCH),
        ] {
            assert_eq!(next_epoch_start(index), expected);
            assert_eq!(epoch(next_epoch_start(index)), epoch(index) + 1);
        }
    }
}
