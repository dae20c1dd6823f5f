//! The Raft members. The leader's tile and the table have one source, so they cannot disagree.

use maud::{Html, html};
use xds_api::maille::v1::{Member, MembersResponse};

use crate::health::Health;
use crate::widgets;

pub(super) struct Members {
    /// Only a confirmed leader is marked as one.
    list: Vec<Member>,
    /// Whether the list is the leader's. No other member knows the lags.
    is_from_leader: bool,
}

impl Members {
    /// Corrects a member's view by the quorum, if it is known, and by the `silent` controllers that
    /// did not respond to a query just now.
    pub(super) fn new(
        response: MembersResponse,
        has_quorum: Option<bool>,
        silent: &[String],
    ) -> Self {
        let responder = response.state.unwrap_or_default().controller;
        let mut list = response.members;
        for member in &mut list {
            member.leader &= has_quorum != Some(false) && !silent.contains(&member.name);
        }
        let is_from_leader = list.iter().any(|it| it.leader && it.name == responder);
        for member in &mut list {
            member.reachable =
                !silent.contains(&member.name) && (member.reachable || !is_from_leader);
        }
        Self {
            list,
            is_from_leader,
        }
    }

    pub(super) fn leader_tile(&self) -> Html {
        match self.list.iter().find(|member| member.leader) {
            Some(leader) => widgets::tile("Leader", &leader.name, Health::Healthy),
            None => widgets::tile("Leader", "none", Health::Failing),
        }
    }

    pub(super) fn table(&self) -> Html {
        let cells = self.list.iter().map(|member| {
            let health = if member.reachable { Health::Healthy } else { Health::Failing };
            html! {
                td { (health.dot()) " " (member.name) }
                td { @if member.leader { (Health::Healthy.badge("leader")) } @else if member.voter { "voter" } @else { "learner" } }
                td { @if member.reachable { "reachable" } @else { (health.badge("unreachable")) } }
                td .muted { (member.peer_address) }
                td .muted { (member.version) }
                // A new leader knows nothing of the log of a member that it has never reached.
                td .number { @if self.is_from_leader && member.reachable { (member.lag) } @else { "-" } }
            }
        });
        let headings = [
            "Name",
            "Role",
            "State",
            "Peer address",
            "Version",
            "#Lag (entries)",
        ];
        widgets::table("Controllers", headings, cells, "There are no members.")
    }
}
