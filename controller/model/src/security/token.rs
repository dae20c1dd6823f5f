//! Stored join tokens: the secret's hash, the grant, the expiry and the use.

use std::collections::BTreeMap;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1::JoinTerms;

use crate::{State, codec::sha256};

/// What a token grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum TokenPurpose {
    /// Never valid.
    Unspecified = 0,
    /// A workload's first certificate.
    Workload = 1,
    /// A controller that joins the cluster.
    Controller = 2,
    /// A mesh that peers with this one.
    Peering = 3,
}

/// A stored join token. It holds only the hash of the secret.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TokenRecord {
    /// Public. Appears in the token and in listings.
    #[prost(string, tag = "1")]
    pub id: String,
    /// SHA-256 of the secret.
    #[prost(bytes = "bytes", tag = "2")]
    pub secret_sha256: bytes::Bytes,
    #[prost(enumeration = "TokenPurpose", tag = "3")]
    pub purpose: i32,
    /// For a workload token: the exact identity that it grants.
    #[prost(string, tag = "4")]
    pub spiffe_id: String,
    /// Unix seconds.
    #[prost(int64, tag = "5")]
    pub expires_at: i64,
    /// Unix seconds, or 0 if unused.
    #[prost(int64, tag = "6")]
    pub used_at: i64,
    /// The serial number of the leaf, the name of the controller or the trust domain of the mesh
    /// that used the token.
    #[prost(string, tag = "7")]
    pub used_by: String,
    /// The token's creator.
    #[prost(string, tag = "8")]
    pub author: String,
    /// For an invitation: the encoded `maille.v1.PeeringOptions` of the Peering that it creates.
    #[prost(bytes = "bytes", tag = "9")]
    pub peering_options: bytes::Bytes,
    /// The further conditions of a workload token. From feature level 6.
    #[prost(message, optional, boxed, tag = "10")]
    pub terms: Option<Box<JoinTerms>>,
    /// The number of hosts that a reusable token has admitted.
    #[prost(uint32, tag = "11")]
    pub joined: u32,
}

impl TokenRecord {
    /// Returns the number of hosts that a reusable token admits, or 0.
    pub fn max_hosts(&self) -> u32 {
        self.terms.as_ref().map_or(0, |terms| terms.max_hosts)
    }

    /// Returns whether several hosts may join with the token.
    pub fn is_reusable(&self) -> bool {
        self.max_hosts() > 0
    }

    /// Returns the labels of its hosts, unless the token leaves them to the host.
    pub fn fixed_labels(&self) -> Option<&BTreeMap<String, String>> {
        let labels = &self.terms.as_ref()?.labels;
        (!labels.is_empty()).then_some(labels)
    }

    /// Compares a secret with the stored hash in constant time.
    pub fn has_secret(&self, secret: &[u8]) -> bool {
        verify_slices_are_equal(&self.secret_sha256, &sha256(secret)).is_ok()
    }

    /// Returns when the record is removed. Until then, a used or expired token differs from an
    /// unknown one.
    pub(crate) const fn retained_until(&self) -> i64 {
        self.expires_at
            .saturating_add(crate::limits::TOKEN_RETENTION_SECONDS)
    }
}

/// Why a presented token is invalid. An unknown id and a wrong secret give the same error: the id
/// is not secret, but need not be confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToken {
    /// The id is unknown or the secret is wrong.
    #[error(
        "unknown join token {0}: it was revoked, expired more than a day ago, or belongs to another mesh; create a new one with `maille token create`"
    )]
    Unknown(String),
    /// A controller token was presented for a workload.
    #[error(
        "the join token {0} is for a controller, not for a workload; create one for the workload's service account with `maille token create`"
    )]
    NotWorkload(String),
    /// A workload token was presented for a controller.
    #[error(
        "the join token {0} is for a workload, not for a controller; create one with `maille token create --controller`"
    )]
    NotController(String),
}

impl State {
    /// Returns the record of a presented token, which may be used or expired.
    ///
    /// Fails if the token is unknown to this cluster or has another purpose.
    pub fn lookup_token(
        &self,
        token: &JoinToken,
        purpose: TokenPurpose,
    ) -> Result<&TokenRecord, InvalidToken> {
        let record = self.tokens.get(&token.id);
        let record = record.filter(|record| {
            record.has_secret(&token.secret) && record.purpose() != TokenPurpose::Peering
        });
        let record = record.ok_or_else(|| InvalidToken::Unknown(token.id.clone()))?;
        if record.purpose() == purpose {
            return Ok(record);
        }
        Err(match purpose {
            TokenPurpose::Controller => InvalidToken::NotController(token.id.clone()),
            _ => InvalidToken::NotWorkload(token.id.clone()),
        })
    }
}
