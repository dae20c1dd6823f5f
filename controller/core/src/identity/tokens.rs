//! Join tokens: bound to one identity, and stored in the cluster only as a hash.

use std::sync::Arc;

use bytes::Bytes;
use xds_api::join_token::JoinToken;
use xds_api::maille::v1::JoinTerms;
use xds_api::spiffe::{SpiffeId, TrustDomain};

use super::{controller_identity, join_terms, now};
use crate::security::pki;
use controller_model::{InvalidToken, IssuanceRecord, Root, State, TokenPurpose, TokenRecord};

/// Bytes of randomness in a token's secret.
const SECRET_LEN: usize = 32;
const DAY: i64 = 86_400;
/// An older single-use token should be replaced rather than kept around.
const SINGLE_USE: Lifetimes = Lifetimes {
    default: 3600,
    max: 30 * DAY,
};
/// A reusable token must last as long as the image that holds it.
const REUSABLE: Lifetimes = Lifetimes {
    default: 30 * DAY,
    max: 3_650 * DAY,
};

/// The lifetimes of one kind of token, in seconds.
struct Lifetimes {
    default: i64,
    max: i64,
}

/// Why a join token is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("{0}")]
    Malformed(#[from] xds_api::join_token::JoinTokenError),
    /// The token is unknown or has another purpose.
    #[error(transparent)]
    Invalid(#[from] InvalidToken),
    #[error("the join token {id} expired {ago} s ago; create a new one with `maille token create`")]
    Expired {
        id: String,
        /// Seconds since expiry.
        ago: i64,
    },
    #[error(
        "the join token {id} was already used (by {by}), and is single-use. Create a new \
         one with `maille token create`. If that use was unexpected, revoke the certificate that \
         it obtained"
    )]
    Used {
        id: String,
        /// The leaf's serial or the controller's name.
        by: String,
    },
    #[error(
        "the join token {0} does not match this mesh's trust roots (root hash mismatch): it \
         belongs to another mesh, or predates the last root rotation. Create a new one with \
         `maille token create`"
    )]
    RootMismatch(String),
    #[error("the join token {id} does not admit this host: {reason}")]
    NotAdmitted { id: String, reason: String },
    /// The cluster is still bootstrapping.
    #[error("the cluster has no root CA yet; the leader creates it after the first election")]
    NoRoot,
    /// The request cannot be granted.
    #[error("{0}")]
    Request(String),
}

/// Parameters of a new join token.
#[derive(Debug, Clone, Default)]
pub struct TokenSpec {
    pub purpose: TokenPurpose,
    /// For workload tokens only.
    pub namespace: String,
    /// For workload tokens only.
    pub service_account: String,
    /// 0 selects the default.
    pub lifetime_seconds: u32,
    /// For workload tokens only.
    pub terms: Option<JoinTerms>,
}

/// Creates a token. Returns the record to propose and the join token, which is shown only once.
pub fn new_token(state: &State, spec: &TokenSpec) -> Result<(TokenRecord, JoinToken), TokenError> {
    let roots = root_fingerprints(state);
    if roots.is_empty() {
        return Err(TokenError::NoRoot);
    }
    if let Some(terms) = &spec.terms {
        if spec.purpose != TokenPurpose::Workload {
            let message = "only a workload's token can have labels, networks or several hosts";
            return Err(TokenError::Request(message.to_owned()));
        }
        join_terms::validate(state, terms).map_err(TokenError::Request)?;
    }
    let is_reusable = spec.terms.as_ref().is_some_and(|it| it.max_hosts > 0);
    let lifetimes = if is_reusable { REUSABLE } else { SINGLE_USE };
    let lifetime = match i64::from(spec.lifetime_seconds) {
        0 => lifetimes.default,
        seconds if seconds <= lifetimes.max => seconds,
        seconds => {
            return Err(TokenError::Request(format!(
                "a lifetime of {seconds} s is too long; the maximum is {} days",
                lifetimes.max / DAY
            )));
        }
    };
    let spiffe_id = match spec.purpose {
        TokenPurpose::Workload => granted_identity(state, &spec.namespace, &spec.service_account)?,
        TokenPurpose::Controller | TokenPurpose::Peering => String::new(),
        TokenPurpose::Unspecified => {
            return Err(TokenError::Request(
                "the token's purpose is missing; specify a workload or a controller".to_owned(),
            ));
        }
    };
    let expires_at = now() + lifetime;
    if expires_at <= state.time_seconds() {
        return Err(TokenError::Request(format!(
            "the token would already be expired, because an earlier wrong clock has left the cluster time {} s ahead; pass a longer `--lifetime`, or see `maille check`",
            state.time_seconds() - now()
        )));
    }
    let secret: [u8; SECRET_LEN] = rand::random();
    let id = hex::encode(rand::random::<[u8; 6]>());
    let token = TokenRecord {
        id: id.clone(),
        secret_sha256: Bytes::copy_from_slice(&pki::fingerprint(&secret)),
        purpose: spec.purpose as i32,
        spiffe_id: spiffe_id.clone(),
        expires_at,
        terms: spec.terms.clone().map(Box::new),
        ..TokenRecord::default()
    };
    let join_token = JoinToken {
        id,
        secret: secret.to_vec(),
        spiffe_id,
        controllers: state.xds_addresses(),
        roots_sha256: roots,
    };
    Ok((token, join_token))
}

fn root_fingerprints(state: &State) -> Vec<[u8; 32]> {
    let certificates = state.mesh().roots().iter().map(|root| &root.certificate);
    certificates.map(|der| pki::fingerprint(der)).collect()
}

fn granted_identity(
    state: &State,
    namespace: &str,
    service_account: &str,
) -> Result<String, TokenError> {
    let invalid = |error: xds_api::spiffe::SpiffeError| TokenError::Request(error.to_string());
    let domain: TrustDomain = state.mesh().original_domain().parse().map_err(invalid)?;
    let id = SpiffeId::workload(&domain, namespace, service_account).map_err(invalid)?;
    if id.as_str() == controller_identity(domain.as_str()) {
        return Err(TokenError::Request(format!(
            "{id} is reserved for the controllers; choose another namespace or service account"
        )));
    }
    Ok(id.to_string())
}

/// Validates a token and returns the identity that it grants (empty for a controller). `apply`
/// checks again that the token is unused.
pub(super) fn validate(
    state: &State,
    join_token: &JoinToken,
    purpose: TokenPurpose,
    now: i64,
) -> Result<String, TokenError> {
    let stored = state.lookup_token(join_token, purpose)?;
    if stored.used_at != 0 {
        return Err(TokenError::Used {
            id: join_token.id.clone(),
            by: stored.used_by.clone(),
        });
    }
    if stored.expires_at <= now {
        return Err(TokenError::Expired {
            id: join_token.id.clone(),
            ago: now - stored.expires_at,
        });
    }
    let mut roots = root_fingerprints(state);
    if stored.is_reusable() {
        roots.extend(state.retired_roots().iter().map(Root::sha256));
    }
    let pinned = &join_token.roots_sha256;
    if !pinned.iter().any(|hash| roots.contains(hash)) {
        return Err(TokenError::RootMismatch(join_token.id.clone()));
    }
    Ok(stored.spiffe_id.clone())
}

/// Returns the newest certificate of the key that consumed this workload token. The response may
/// have been lost, so that key alone may obtain a replacement until the token expires.
pub(super) fn certificate_for<'a>(
    state: &'a State,
    join_token: &JoinToken,
    key_sha256: &[u8; 32],
    now: i64,
) -> Option<&'a Arc<IssuanceRecord>> {
    let stored = state
        .lookup_token(join_token, TokenPurpose::Workload)
        .ok()?;
    if stored.expires_at <= now {
        return None;
    }
    let records = state.issuance().records_from(1);
    let mut for_key = records.filter(|record| record.key_sha256[..] == key_sha256[..]);
    let first = for_key.find(|record| record.serial == stored.used_by)?;
    Some(for_key.last().unwrap_or(first))
}
