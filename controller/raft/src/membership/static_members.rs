//! Static membership: optionally, the members are the peers listed in the configuration. A listed
//! controller joins without a token, one that returns without its data replaces its old member, and
//! an unlisted member is removed.
//!
//! This grants no extra access. A caller that authenticates as a controller has the cluster's
//! secrets, and so can already impersonate any controller.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;
use xds_api::maille::v1 as proto;

use super::members::MembershipError;
use crate::core::RaftNode;
use crate::types::NodeId;
use crate::{MemberStatus, Raft};
use controller_core::config::split_ordinal;

/// How long an unlisted member may be unreachable before removal. The new configuration may have
/// reached only this controller.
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
            // Retryable: a new configuration reaches the controllers one at a time.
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

    /// Removes members that are unlisted and stay unreachable. `unreachable_since` tracks since
    /// when.
    pub(crate) async fn remove_unlisted(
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

/// Returns whether two addresses differ only in their StatefulSet ordinal. Such a peer counts as
/// listed, because existing controllers learn of a higher replica count only once the new ones are
/// ready.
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
