//! What the leader has learned over the link to a peered mesh, and the commands that record it.

use bytes::Bytes;
use xds_api::maille::v1::{ExportedService, PeeringTrust};

use super::PeeredMesh;
use crate::Name;
use crate::command::{UseToken, WriteObjects};

/// The stored state of a link.
#[derive(Clone, PartialEq, prost::Message)]
pub struct PeeringLink {
    /// The name of the Peering.
    #[prost(string, tag = "1")]
    pub peering: String,
    /// `None` until the other mesh has sent it.
    #[prost(message, optional, tag = "2")]
    pub trust: Option<PeeringTrust>,
    /// The mesh index at which the roots in `trust` last changed.
    #[prost(uint64, tag = "3")]
    pub roots_changed_at: u64,
    /// SHA-256 of each root of the other mesh that all of this mesh's proxies have ACKed.
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub acked_roots: Vec<Bytes>,
    #[prost(message, optional, tag = "5")]
    pub status: Option<LinkStatus>,
    #[prost(message, repeated, tag = "6")]
    pub gateway_failures: Vec<GatewayFailure>,
}

/// An address of the other mesh's gateways that fails the leader's probes.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GatewayFailure {
    /// The entry of the Peering's `gateways`.
    #[prost(string, tag = "1")]
    pub gateway: String,
    /// Equal to `gateway`, unless that is a name that resolves.
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(string, tag = "3")]
    pub problem: String,
}

/// The result of probing all gateways of a Peering.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct GatewayProbes {
    #[prost(message, repeated, tag = "1")]
    pub failures: Vec<GatewayFailure>,
}

/// The state of a link as of its last change. Heartbeats are not recorded.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LinkStatus {
    #[prost(bool, tag = "1")]
    pub is_connected: bool,
    /// When the link came up, or when it was last heard from, in Unix seconds.
    #[prost(int64, tag = "2")]
    pub since: i64,
    /// Why the link is down, or what was rejected on a working one.
    #[prost(string, tag = "3")]
    pub problem: String,
}

/// Records news from a link. Absent and empty fields change nothing.
#[derive(Clone, PartialEq, prost::Message)]
pub struct UpdateLink {
    /// The name of the Peering.
    #[prost(string, tag = "1")]
    pub peering: String,
    /// Precondition on the Peering's `changed_at`, under whose rules the rest was validated.
    #[prost(uint64, tag = "2")]
    pub expected: u64,
    #[prost(message, optional, tag = "3")]
    pub trust: Option<PeeringTrust>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub acked_roots: Vec<Bytes>,
    #[prost(message, optional, tag = "5")]
    pub status: Option<LinkStatus>,
    #[prost(message, repeated, tag = "6")]
    pub services: Vec<ExportedService>,
    #[prost(message, repeated, tag = "7")]
    pub removed: Vec<Name>,
    #[prost(message, optional, tag = "8")]
    pub probes: Option<GatewayProbes>,
}

/// Consumes an invitation and creates its Peering, atomically.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RedeemInvitation {
    #[prost(message, required, tag = "1")]
    pub token: UseToken,
    #[prost(message, required, tag = "2")]
    pub write: WriteObjects,
}

impl<'a> PeeredMesh<'a> {
    /// Returns the last trust that the other mesh has sent.
    pub fn trust(&self) -> Option<&'a PeeringTrust> {
        self.link?.trust.as_ref()
    }

    /// Returns the link's status, or `None` during the first attempts to connect.
    pub fn status(&self) -> Option<&'a LinkStatus> {
        self.link?.status.as_ref()
    }

    /// Returns the addresses of the other mesh's gateways that are unreachable.
    pub fn gateway_failures(&self) -> &'a [GatewayFailure] {
        self.link.map_or(&[], |link| &link.gateway_failures)
    }

    /// Returns whether the imports are current.
    pub fn is_connected(&self) -> bool {
        self.status().is_some_and(|status| status.is_connected)
    }

    /// Returns whether the other mesh has last reported that it reaches and trusts this one.
    pub fn has_confirmed(&self) -> bool {
        self.trust()
            .is_some_and(|it| !it.confirmed_roots.is_empty())
    }

    /// Returns the other mesh's roots in DER: those that it last sent, or else the Peering's.
    pub fn roots(&self) -> Vec<Bytes> {
        let sent = self.trust().map(|trust| trust.roots.clone());
        sent.unwrap_or_else(|| self.spec.root_certificates())
    }

    /// Returns whether the other mesh has revoked a certificate, by its SHA-256 or its identity.
    pub fn has_revoked(&self, leaf_sha256: &[u8], identity: &str) -> bool {
        let revoked = self.trust().and_then(|trust| trust.revoked.as_ref());
        revoked.is_some_and(|revoked| {
            revoked.identities.iter().any(|listed| listed == identity)
                || revoked.certificates.iter().any(|it| it == leaf_sha256)
        })
    }
}

impl PeeringLink {
    /// Returns the link of a Peering whose roots were replaced at a mesh index. Only the other
    /// mesh may lift its revocations, so they remain.
    pub(super) fn with_roots(&self, roots: Vec<Bytes>, index: u64) -> Self {
        let trust = self.trust.as_ref().map(|trust| PeeringTrust {
            roots,
            revoked: trust.revoked.clone(),
            ..PeeringTrust::default()
        });
        Self {
            peering: self.peering.clone(),
            trust,
            roots_changed_at: index,
            ..Self::default()
        }
    }
}
