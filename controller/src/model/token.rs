//! Join tokens: a hash, what it grants, until when, and whether it was used.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use xds_api::join_token::JoinToken;

use super::{State, codec::sha256};

/// What a token is good for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum TokenPurpose {
    /// Never valid.
    Unspecified = 0,
    /// A workload's first certificate.
    Workload = 1,
    /// A controller that joins the cluster.
    Controller = 2,
}

/// A join token. The secret is not here, only its hash.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TokenRecord {
    /// Public; stands in the token and in lists.
    #[prost(string, tag = "1")]
    pub id: String,
    /// SHA-256 of the secret.
    #[prost(bytes = "bytes", tag = "2")]
    pub secret_sha256: bytes::Bytes,
    /// What it is good for.
    #[prost(enumeration = "TokenPurpose", tag = "3")]
    pub purpose: i32,
    /// For a workload: the exact identity that it grants.
    #[prost(string, tag = "4")]
    pub spiffe_id: String,
    /// Unix seconds.
    #[prost(int64, tag = "5")]
    pub expires_at: i64,
    /// Unix seconds; 0: not used yet.
    #[prost(int64, tag = "6")]
    pub used_at: i64,
    /// What used it: a leaf's serial, or a controller's name.
    #[prost(string, tag = "7")]
    pub used_by: String,
    /// Who made it.
    #[prost(string, tag = "8")]
    pub author: String,
}

impl TokenRecord {
    /// Whether this is its secret. The comparison takes the same time wherever they differ.
    fn has_secret(&self, secret: &[u8]) -> bool {
        verify_slices_are_equal(&self.secret_sha256, &sha256(secret)).is_ok()
    }

    /// When it is forgotten: until then a used or expired token is told from an unknown one.
    pub const fn retained_until(&self) -> i64 {
        self.expires_at
            .saturating_add(super::limits::TOKEN_RETENTION_SECONDS)
    }
}

/// Why a token that somebody shows is good for nothing here. Unknown ids and wrong secrets read alike: the id is no secret, but need not be confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToken {
    /// Not known, or not with this secret.
    #[error(
        "unknown join token {0}: it was revoked, expired more than a day ago, or belongs to another mesh; create a new one with `maille token create`"
    )]
    Unknown(String),
    /// Made for something else.
    #[error(
        "the join token {0} is for a controller, not for a workload; create one for the workload's service account with `maille token create`"
    )]
    NotWorkload(String),
    /// Made for something else.
    #[error(
        "the join token {0} is for a workload, not for a controller; create one with `maille token create --controller`"
    )]
    NotController(String),
}

impl State {
    /// What is known of a token that somebody shows. It may have been used, or have expired.
    ///
    /// # Errors
    /// It is none of this cluster's, or for another purpose.
    pub fn lookup_token(
        &self,
        token: &JoinToken,
        purpose: TokenPurpose,
    ) -> Result<&TokenRecord, InvalidToken> {
        let record = self.tokens.get(&token.id);
        let record = record.filter(|record| record.has_secret(&token.secret));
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
