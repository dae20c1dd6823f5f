//! A leader whose disk is nearly full refuses all writes. Where another voter has room, that one leads.

use std::time::Duration;

use tokio::time::Instant;
use xds_api::maille::v1 as proto;

use super::core::Core;
use super::members::MembersError;
use super::network::in_time;
use super::types::NodeId;
use super::wire::{Wish, encode_wish};
use super::{MemberStatus, Raft};
use crate::store::disk_space::Room;

/// How long the leader's disk must have been nearly full: at the limit it is so again and again, as segments of the log come and go.
const CROWDED_FOR: Duration = Duration::from_secs(5);
/// How long a voter may take to look at its disk.
const LIMIT: Duration = Duration::from_secs(1);

impl Raft {
    /// Returns the free space of the data directory, if it can be read.
    pub fn disk_space(&self) -> Option<Room> {
        self.space().room().ok()
    }

    /// Whether this controller's disk has room for writes.
    pub(super) fn has_room(&self) -> bool {
        self.space().room().is_ok_and(|room| room.is_enough())
    }

    /// Lets a voter lead that has room, where this leader has had none since the time that is kept in `crowded`.
    pub(super) async fn make_way(
        &self,
        core: &Core,
        crowded: &mut Option<Instant>,
    ) -> Result<(), MembersError> {
        if self.has_room() {
            *crowded = None;
            return Ok(());
        }
        if crowded.get_or_insert_with(Instant::now).elapsed() < CROWDED_FOR {
            return Ok(());
        }
        *crowded = None;
        let is_heir = |one: &MemberStatus| one.is_voter && one.is_reachable && one.id != core.node;
        let mut heirs: Vec<_> = self.members().into_iter().filter(is_heir).collect();
        heirs.sort_by_key(|one| one.lag);
        for heir in heirs {
            if self.would_lead(core, heir.id).await {
                tracing::warn!(
                    heir = heir.member.name,
                    "this controller's disk is nearly full; transferring leadership. Free up disk space"
                );
                return self.begin_hand_over(core, Some(heir.id)).await;
            }
        }
        Ok(())
    }

    async fn would_lead(&self, core: &Core, node: NodeId) -> bool {
        let Some((mut client, envelope)) = self.within(|| core.call(node)) else {
            return false;
        };
        let request = proto::RaftMessage {
            envelope: Some(envelope),
            payload: encode_wish(Wish::Lead),
        };
        in_time(LIMIT, client.transfer_leader(request))
            .await
            .is_ok()
    }
}
