//! Bootstrap decision for one discovery round: wait, found a cluster, resume, or exit. Pure.

use std::collections::BTreeMap;

use xds_api::maille::v1 as proto;

use crate::types::{NodeId, Peer};

/// Rounds that two controllers started together under one name wait before one of them exits.
const NAME_CONFLICT_ROUNDS: u32 = 25;

/// The outcome of a discovery round.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BootstrapStep {
    /// This directory is already a member.
    Member(NodeId),
    /// This controller writes the initial membership.
    Initialize(BTreeMap<NodeId, Peer>),
    /// Try again later, for the given reason.
    Wait(String),
    /// A cluster exists without this directory. Holds advice for the operator.
    Join(String),
    /// Give up, for the given reason.
    Fail(String),
}

/// A controller that may found the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BootstrapPeer {
    pub(super) name: String,
    pub(super) directory: String,
    pub(super) address: String,
}

/// Decides the next step for `local` from the peers' responses. `round` starts at 0.
pub(super) fn decide(
    local: &BootstrapPeer,
    expect: u32,
    responses: &[proto::HelloResponse],
    round: u32,
) -> BootstrapStep {
    let others: Vec<_> = responses
        .iter()
        .filter(|response| response.directory != local.directory)
        .collect();
    if let Some(duplicate) = others.iter().find(|response| response.name == local.name) {
        return resolve_name_conflict(local, duplicate, round);
    }
    if let Some(member) = others.iter().find(|response| response.your_node != 0) {
        return BootstrapStep::Member(member.your_node);
    }
    if let Some(member) = others.iter().find(|response| response.initialized) {
        return BootstrapStep::Join(format!(
            "a controller join token: {} is already in a cluster, and this data directory is not a \
             member of it; create a token with `maille token create --controller` and set \
             `joinTokenFile`",
            member.name
        ));
    }
    if expect == 0 {
        return BootstrapStep::Wait(
            "`bootstrapExpect` or `joinTokenFile` in the configuration: neither is set".into(),
        );
    }
    if let Some(other) = others.iter().find(|response| response.expect != expect) {
        return BootstrapStep::Wait(format!(
            "matching `bootstrapExpect` values: {} has {}, but this controller has {expect}",
            other.name, other.expect
        ));
    }
    let mut founders = BTreeMap::from([(local.directory.clone(), local.address.clone())]);
    founders.extend(
        others
            .iter()
            .map(|response| (response.directory.clone(), response.peer_address.clone())),
    );
    match founders.len().cmp(&(expect as usize)) {
        std::cmp::Ordering::Less => BootstrapStep::Wait(format!(
            "{} more of the expected controllers",
            expect as usize - founders.len()
        )),
        std::cmp::Ordering::Greater => BootstrapStep::Wait(format!(
            "fewer controllers: {} discovered each other, but `bootstrapExpect` is {expect}",
            founders.len()
        )),
        std::cmp::Ordering::Equal if founders.keys().next() != Some(&local.directory) => {
            BootstrapStep::Wait(
                "the controller with the lowest directory ID to bootstrap the cluster".into(),
            )
        }
        std::cmp::Ordering::Equal => {
            let peers = founders
                .into_iter()
                .map(|(directory, address)| Peer { directory, address });
            BootstrapStep::Initialize((1..).zip(peers).collect())
        }
    }
}

/// Handles another controller with the same name. The later one exits. A controller that responds
/// in round 0 started first.
fn resolve_name_conflict(
    local: &BootstrapPeer,
    duplicate: &proto::HelloResponse,
    round: u32,
) -> BootstrapStep {
    let yields = round >= NAME_CONFLICT_ROUNDS && local.directory > duplicate.directory;
    if round == 0 || duplicate.initialized || yields {
        return BootstrapStep::Fail(format!(
            "this controller's name is already in use: the controller at {} is also named `{}`; give each its own `name`",
            duplicate.peer_address, local.name
        ));
    }
    BootstrapStep::Wait(format!(
        "the controller at {} to exit: it started later and is also named `{}`; give each its own `name`",
        duplicate.peer_address, local.name
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn local() -> BootstrapPeer {
        BootstrapPeer {
            name: "a".into(),
            directory: "d1".into(),
            address: "a:1".into(),
        }
    }

    fn other(name: &str, directory: &str) -> proto::HelloResponse {
        proto::HelloResponse {
            name: name.into(),
            directory: directory.into(),
            peer_address: format!("{name}:1"),
            expect: 3,
            ..proto::HelloResponse::default()
        }
    }

    #[track_caller]
    fn check_waits(responses: &[proto::HelloResponse], expected: &str) {
        match decide(&local(), 3, responses, 1) {
            BootstrapStep::Wait(reason) | BootstrapStep::Join(reason) => {
                assert!(reason.contains(expected), "{reason}")
            }
            step => panic!("got {step:?}, expected to wait for {expected}"),
        }
    }

    #[test]
    fn lowest_directory_id_bootstraps_with_exactly_the_expected_peers() {
        let peer = |directory: &str, address: &str| Peer {
            directory: directory.into(),
            address: address.into(),
        };
        let step = decide(
            &local(),
            3,
            &[other("c", "d3"), other("b", "d2"), other("a", "d1")],
            0,
        );
        let members = BTreeMap::from([
            (1, peer("d1", "a:1")),
            (2, peer("d2", "b:1")),
            (3, peer("d3", "c:1")),
        ]);
        assert_eq!(step, BootstrapStep::Initialize(members));
    }

    #[test]
    fn other_controllers_wait_with_a_reason() {
        check_waits(&[], "2 more of the expected controllers");
        check_waits(&[other("b", "d2")], "1 more");
        check_waits(
            &[other("b", "d0"), other("c", "d3")],
            "the controller with the lowest",
        );
        check_waits(
            &[other("b", "d2"), other("c", "d3"), other("e", "d4")],
            "fewer controllers",
        );
        check_waits(&[other("a", "d2")], "it started later");
        let mismatched = proto::HelloResponse {
            expect: 5,
            ..other("b", "d2")
        };
        check_waits(&[mismatched], "matching `bootstrapExpect`");
        let member = proto::HelloResponse {
            initialized: true,
            ..other("b", "d2")
        };
        check_waits(&[member], "a controller join token");
    }

    #[test]
    fn controller_listed_in_the_membership_is_a_member() {
        let founder = proto::HelloResponse {
            initialized: true,
            your_node: 2,
            ..other("b", "d0")
        };
        assert_eq!(decide(&local(), 3, &[founder], 0), BootstrapStep::Member(2));
    }

    #[test]
    fn later_controller_with_a_duplicate_name_exits() {
        let is_rejected = |duplicate: proto::HelloResponse, round: u32| match decide(
            &local(),
            3,
            &[duplicate],
            round,
        ) {
            BootstrapStep::Fail(reason) => {
                assert!(
                    reason.contains("`a`")
                        && reason.contains("a:1")
                        && reason.contains("give each its own `name`"),
                    "{reason}"
                );
                true
            }
            BootstrapStep::Wait(_) => false,
            step => panic!("{step:?}"),
        };
        assert!(is_rejected(other("a", "d2"), 0));
        assert!(!is_rejected(other("a", "d2"), 1));
        let member = proto::HelloResponse {
            initialized: true,
            ..other("a", "d2")
        };
        assert!(is_rejected(member, 1));
        // If both started together, exactly one exits.
        assert!(!is_rejected(other("a", "d2"), NAME_CONFLICT_ROUNDS));
        assert!(is_rejected(other("a", "d0"), NAME_CONFLICT_ROUNDS));
    }
}
