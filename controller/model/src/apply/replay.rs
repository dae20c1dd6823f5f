//! The rules by which earlier releases applied their logs.
//!
//! A log keeps entries from before its last upgrade, rejected writes included, and a leader sends
//! them to its peers. Each entry must have the effect that it had when it was committed, so these
//! rules are never removed. Nothing else may depend on a level that is no longer served.
//!
//! The Raft crate's test `released_logs` fails without any one of them.

use crate::Mesh;

/// A way in which `apply` behaved below some feature level.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OldRule {
    /// Routes and ListenerSets are stored without their creation order.
    RoutesHaveNoAge,
    /// Fetched JWT keys are discarded unless a policy already uses their source.
    UnusedKeysAreDiscarded,
    /// A `JWTPolicy` loses its keys when their source changes.
    KeysAreNotCarried,
    /// A listener with the peering protocol is rejected.
    PeeringListenersAreUnknown,
    /// Policies are stored without their creation order.
    PoliciesHaveNoAge,
    /// A reference from another namespace keeps its target from being deleted.
    ForeignReferencesBlock,
    /// A ListenerSet may take the hostname of an invalid listener of its Gateway.
    HostnamesAreNotReserved,
    /// The trust that a link has received is discarded with its Peering, or with that one's roots.
    PeerTrustIsNotCarried,
    /// An import that returns gets new virtual IPs.
    ImportsLoseTheirAddresses,
    /// A retired root is not recorded.
    RetiredRootsAreDiscarded,
    /// The assignments of a handover outlast their policy, and a stale update restores them.
    AssignmentsOutlastPolicies,
    /// A `Workload` whose sidecar stops is not recorded, and so becomes a plaintext endpoint.
    StoppedHostsAreForgotten,
    /// The rotations since the last backup are not recorded.
    RotationsAreNotRecorded,
    /// A host has no record, so it registers with any labels. Its ports have no history of health.
    HostsAreNotRecorded,
}

impl OldRule {
    /// Returns the first feature level without the rule.
    const fn removed_at(self) -> u32 {
        match self {
            Self::RoutesHaveNoAge
            | Self::UnusedKeysAreDiscarded
            | Self::KeysAreNotCarried
            | Self::PeeringListenersAreUnknown => 3,
            Self::PoliciesHaveNoAge
            | Self::ForeignReferencesBlock
            | Self::HostnamesAreNotReserved
            | Self::PeerTrustIsNotCarried
            | Self::ImportsLoseTheirAddresses => 4,
            Self::RetiredRootsAreDiscarded | Self::AssignmentsOutlastPolicies => 5,
            Self::StoppedHostsAreForgotten
            | Self::RotationsAreNotRecorded
            | Self::HostsAreNotRecorded => 6,
        }
    }
}

impl Mesh {
    /// Returns whether the rule applies at this mesh's feature level.
    pub(crate) const fn follows(&self, rule: OldRule) -> bool {
        self.level < rule.removed_at()
    }
}
