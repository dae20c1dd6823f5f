//! Leaf signing: builds a certificate and its issuance record from a validated request. Pure,
//! except for the serial number and the renewal jitter.

use bytes::Bytes;
use rustls_pki_types::CertificateDer;

use super::authority::ISSUER_LIFETIME;
use super::csr::CsrError;
use super::expired::ExpiredRenewalError;
use super::join_jwt::JoinJwtError;
use super::seal::SealError;
use super::service_account::TokenReviewError;
use super::tokens::TokenError;
use crate::consensus::ConsensusError;
use crate::security::pki;
use crate::security::pki::{CertificateError, CertificatePurpose, P256Key, SubjectNames, Validity};
use crate::util::rate_limit::RateLimited;
use controller_model::{IssuanceRecord, State};

/// The subject's organization in an application's certificate, which controllers reject. No other
/// certificate of the mesh's CA has an organization.
pub(super) const APPLICATION_ORGANIZATION: &str = "Maille application";

/// A leaf is renewed at a random time between these fractions of its lifetime. The server picks it,
/// to spread the renewals of workloads that started together.
const RENEW_FROM: f64 = 0.4;
const RENEW_TO: f64 = 0.6;

/// Why no certificate was issued.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IssueError {
    #[error(transparent)]
    Csr(#[from] CsrError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error(transparent)]
    TokenReview(#[from] TokenReviewError),
    #[error(transparent)]
    Jwt(#[from] JoinJwtError),
    /// The certificate has expired and cannot be renewed.
    #[error(transparent)]
    Expired(#[from] ExpiredRenewalError),
    #[error(transparent)]
    OtherMesh(#[from] super::refusals::OtherMesh),
    #[error(
        "the request has no credentials: send a join token or a service account token for the \
         first certificate, or connect with the current certificate to renew it"
    )]
    NoCredentials,
    /// This kind of certificate cannot be renewed.
    #[error("the certificate cannot be renewed: {0}")]
    NotRenewable(String),
    #[error(
        "the certificate was issued for pod {0}, which no longer exists; a running pod must authenticate with its service account token"
    )]
    PodGone(String),
    /// The CSR names an identity other than the caller's.
    #[error(
        "{caller} ({reason}) requested a certificate for {requested:?}, which is another identity; remove that name from the request, or use a token that grants it"
    )]
    IdentityMismatch {
        caller: String,
        /// The credential that proves it.
        reason: String,
        /// The identity in the CSR.
        requested: String,
    },
    #[error("`workload` must be `<namespace>/<name>` with at most {0} characters")]
    InvalidWorkload(usize),
    #[error("this controller cannot issue certificates: {0}")]
    NotIssuing(String),
    #[error("cannot record the certificate in the issuance log: {0}")]
    Consensus(#[from] ConsensusError),
    /// The issuance record was rejected.
    #[error("{0}")]
    Rejected(String),
    /// The identity, or the certificate being renewed, is revoked.
    #[error("{0}")]
    Revoked(String),
    /// The issuance queue is full.
    #[error("too many certificates are being issued at once; retry in a second")]
    Busy,
    #[error(transparent)]
    RateLimited(#[from] RateLimited),
    #[error("cannot sign the certificate: {0}")]
    Sign(String),
}

impl From<CertificateError> for IssueError {
    fn from(error: CertificateError) -> Self {
        Self::Sign(error.to_string())
    }
}

impl From<SealError> for IssueError {
    fn from(error: SealError) -> Self {
        Self::NotIssuing(error.to_string())
    }
}

/// A controller's issuing key and certificate. The key exists only in this process's memory.
#[derive(Debug)]
pub(super) struct IssuingCa {
    pub(super) certificate: CertificateDer<'static>,
    pub(super) key: P256Key,
    pub(super) validity: Validity,
    /// SHA-256 of the root that signed it.
    pub(super) root_sha256: [u8; 32],
    /// That root, cross-signed by the previous one, for clients that know only the previous root.
    pub(super) cross_signed: Option<CertificateDer<'static>>,
    /// The certificates that lead from it to an external CA's root.
    pub(super) external_chain: Vec<CertificateDer<'static>>,
}

/// A signed leaf that is not recorded yet.
#[derive(Debug)]
pub(super) struct SignedLeaf {
    pub(super) leaf: CertificateDer<'static>,
    pub(super) record: IssuanceRecord,
    pub(super) validity: Validity,
    pub(super) renew_at: i64,
}

/// The subject of a leaf, and the reason for issuing it.
#[derive(Debug)]
pub(super) struct LeafGrant<'a> {
    pub(super) spiffe_id: &'a str,
    /// The names besides the SPIFFE ID.
    pub(super) names: SubjectNames,
    pub(super) workload: String,
    pub(super) reason: String,
    pub(super) controller: &'a str,
}

/// Returns the names in a controller's issuing certificate.
pub(super) fn issuer_names(controller: &str, trust_domain: &str) -> SubjectNames {
    SubjectNames {
        common_name: format!("Maille issuer {controller}"),
        uris: vec![format!("spiffe://{trust_domain}")],
        ..SubjectNames::default()
    }
}

/// Returns the DNS names in a controller's server certificate: the fixed one, then `extra`.
pub(super) fn server_dns_names(extra: &[String]) -> Vec<String> {
    [&[crate::security::peer_ca::SERVER_NAME.to_owned()], extra].concat()
}

/// Returns `notBefore` for a certificate issued at local time `now`. Uses the cluster's time if the
/// local clock is far ahead, because other hosts would not accept the certificate yet.
pub(super) fn valid_from(state: &State, now: i64) -> i64 {
    let cluster_time = state.time_seconds();
    let is_ahead = cluster_time != 0 && now > cluster_time + pki::BACKDATE_SECS;
    (if is_ahead { cluster_time } else { now }) - pki::BACKDATE_SECS
}

/// Signs a leaf for `key` (whose SubjectPublicKeyInfo is `spki`).
pub(super) fn sign_leaf(
    state: &State,
    issuer: &IssuingCa,
    grant: LeafGrant<'_>,
    key: &impl rcgen::PublicKeyData,
    spki: &[u8],
    lifetime: i64,
    now: i64,
) -> Result<SignedLeaf, IssueError> {
    let cluster_time = state.time_seconds();
    // Such a record would keep all later records, and any old root, in the state until that date.
    if cluster_time != 0 && now > cluster_time + ISSUER_LIFETIME {
        return Err(IssueError::NotIssuing(
            "its clock is days ahead of the cluster's time; synchronize it, for example with NTP"
                .to_owned(),
        ));
    }
    let validity = Validity {
        not_before: valid_from(state, now),
        not_after: (now + lifetime).min(issuer.validity.not_after),
    };
    if validity.not_after <= now {
        return Err(IssueError::NotIssuing(
            "its issuing certificate has expired".to_owned(),
        ));
    }
    let names = SubjectNames {
        uris: vec![grant.spiffe_id.to_owned()],
        ..grant.names
    };
    let (ca, ca_key) = (&issuer.certificate, &issuer.key);
    let leaf = pki::issue(&names, CertificatePurpose::Leaf, validity, key, ca, ca_key)?;
    let info = pki::parse(&leaf)?;
    let record = IssuanceRecord {
        spiffe_id: grant.spiffe_id.to_owned(),
        serial: info.serial,
        not_before: validity.not_before,
        not_after: validity.not_after,
        leaf_sha256: Bytes::copy_from_slice(&info.sha256),
        key_sha256: Bytes::copy_from_slice(&pki::fingerprint(spki)),
        controller: grant.controller.to_owned(),
        reason: grant.reason,
        workload: grant.workload,
        root_sha256: Bytes::copy_from_slice(&issuer.root_sha256),
        ..IssuanceRecord::default()
    };
    let renew_at = renewal_time(now, validity.not_after, rand::random::<f64>());
    Ok(SignedLeaf {
        leaf,
        record,
        validity,
        renew_at,
    })
}

/// `jitter` is a random number in `0..1`.
fn renewal_time(now: i64, not_after: i64, jitter: f64) -> i64 {
    let fraction = RENEW_FROM + (RENEW_TO - RENEW_FROM) * jitter;
    now + ((not_after - now) as f64 * fraction) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_spread_over_a_fifth_of_the_lifetime() {
        assert_eq!(1400, renewal_time(1000, 2000, 0.0));
        assert_eq!(1500, renewal_time(1000, 2000, 0.5));
        assert_eq!(1600, renewal_time(1000, 2000, 1.0));
    }
}
