//! Members are those that the configuration names, where it says so: one that is named joins without a token, one that comes back without its data takes its
//! own place, and one that is named no more goes.
//!
//! Nobody is let in who could not get in anyway: whoever proves to be a controller has the secrets, with which any controller can be impersonated.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;
use xds_api::maille::v1 as proto;

use super::core::RaftNode;
use super::members::MembershipError;
use super::types::NodeId;
use super::{MemberStatus, Raft};
use crate::config::split_ordinal;

/// How long a member that is named no more may be silent before it goes: it may be that only this controller's configuration is new.
const UNLISTED_TIMEOUT: Duration = Duration::from_secs(60);

impl Raft {
    /// Authorizes a join without a token: the configuration must list the controller, and any
    /// member with its name must be unreachable.
    pub(super) fn check_listed(&self, join: &proto::JoinRequest) -> Result<(), Status> {
        let settings = &self.0.settings;
        if !settings.peers_are_members {
            return Err(Status::permission_denied(
                "the join request has no controller token; create one with `maille token create --controller`",
            ));
        }
        let is_listed = settings.peers.contains(&join.peer_address)
            || is_sibling(&settings.advertise.peers, &join.peer_address);
        if !is_listed {
            // Perhaps not yet: a new configuration reaches one controller after the other.
            return Err(Status::unavailable(format!(
                "the leader's configuration does not list {} among its peers",
                join.peer_address
            )));
        }
        let Some(existing) = self.member_with_same_name(join) else {
            return Ok(());
        };
        let members = self.members();
        if members
            .iter()
            .any(|status| status.id == existing && status.is_reachable)
        {
            return Err(Status::unavailable(format!(
                "the existing member named {} is still reachable",
                join.name
            )));
        }
        Ok(())
    }

    /// Removes members that are named no more and have been silent since the time that is kept in `silent`.
    pub(super) async fn remove_unlisted(
        &self,
        core: &RaftNode,
        unreachable_since: &mut BTreeMap<NodeId, Instant>,
    ) -> Result<(), MembershipError> {
        let settings = &self.0.settings;
        if !settings.peers_are_members {
            return Ok(());
        }
        let is_gone = |status: &MemberStatus| {
            !status.is_reachable && !settings.peers.contains(&status.member.peer_address)
        };
        let gone: BTreeMap<NodeId, String> = self
            .members()
            .into_iter()
            .filter(is_gone)
            .map(|status| (status.id, status.member.name))
            .collect();
        unreachable_since.retain(|id, _| gone.contains_key(id));
        for (id, name) in gone {
            let since = *unreachable_since.entry(id).or_insert_with(Instant::now);
            if since.elapsed() >= UNLISTED_TIMEOUT {
                self.remove(core, id).await?;
                tracing::info!(
                    name,
                    "removed a member that is no longer in the configured peers"
                );
            }
        }
        Ok(())
    }
}

/// Whether two addresses differ in a controller's number alone. Then one is as good as named: a StatefulSet tells the controllers that are there of a
/// higher count only once the new ones are ready.
fn is_sibling(local: &str, other: &str) -> bool {
    fn without_ordinal(address: &str) -> Option<(&str, &str)> {
        let (name, domain) = address.split_once('.')?;
        Some((split_ordinal(name)?.0, domain))
    }
    without_ordinal(local).is_some_and(|local| without_ordinal(other) == Some(local))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn siblings_differ_only_in_their_ordinal() {
        let check = |other: &str, expected| {
            assert_eq!(is_sibling("c-0.mesh.test:4701", other), expected, "{other}");
        };
        check("c-7.mesh.test:4701", true);
        check("d-7.mesh.test:4701", false);
        check("c-7.mesh.example:4701", false);
        check("c-7.mesh.test:4702", false);
        check("c.mesh.test:4701", false);
        assert!(!is_sibling("10.0.0.1:4701", "10.0.0.1:4701"));
    }
}
