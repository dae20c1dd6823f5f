//! From a checked request to a leaf and its record. Pure but for the serial number and the renewal's jitter.

use bytes::Bytes;
use rustls_pki_types::CertificateDer;

use super::authority::ISSUER_LIFETIME;
use super::csr::RequestError;
use super::expired::LapsedError;
use super::seal::SealError;
use super::token_review::AccountError;
use super::tokens::TokenError;
use crate::consensus::AgreementError;
use crate::model::{IssuanceRecord, State};
use crate::pki::{self, CertificateError, Names, P256Key, Purpose, Term};
use crate::rate_limit::TooOften;

/// A leaf is renewed between these parts of its life, at a time that the server draws: renewals of a whole mesh that
/// started together spread out.
const RENEW_FROM: f64 = 0.4;
const RENEW_TO: f64 = 0.6;

/// Why no certificate was made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IssueError {
    /// The request is wrong.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The token is not good.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// The service account's token proves nothing.
    #[error(transparent)]
    Account(#[from] AccountError),
    /// The certificate has ended, and is not renewed any more.
    #[error(transparent)]
    Lapsed(#[from] LapsedError),
    /// Nobody says who asks.
    #[error(
        "the request has no credentials: send a join token or a service account token for the \
         first certificate, or connect with the current certificate to renew it"
    )]
    Nobody,
    /// The certificate is not one that can be renewed.
    #[error("the certificate cannot be renewed: {0}")]
    NotRenewable(String),
    /// The certificate was made for a pod that is not there.
    #[error(
        "the certificate was issued for pod {0}, which no longer exists; a running pod must authenticate with its service account token"
    )]
    Gone(String),
    /// The request names somebody else than who sends it.
    #[error(
        "{own} ({reason}) requested a certificate for {asked:?}, which is another identity; remove that name from the request, or use a token that grants it"
    )]
    Another {
        /// Who asks.
        own: String,
        /// What proves it.
        reason: String,
        /// Whom the request names.
        asked: String,
    },
    /// A field is too long.
    #[error("`workload` must be `<namespace>/<name>` with at most {0} characters")]
    Workload(usize),
    /// This controller cannot sign now.
    #[error("this controller cannot issue certificates: {0}")]
    NotIssuing(String),
    /// The record could not be written.
    #[error("cannot record the certificate in the issuance log: {0}")]
    Agreement(#[from] AgreementError),
    /// The record was refused.
    #[error("{0}")]
    Refused(String),
    /// The identity, or the certificate that was to be renewed, is revoked.
    #[error("{0}")]
    Revoked(String),
    /// Too many wait.
    #[error("too many certificates are being issued at once; retry in a second")]
    Busy,
    /// Whoever asks has had many.
    #[error(transparent)]
    TooOften(#[from] TooOften),
    /// Signing failed.
    #[error("cannot sign the certificate: {0}")]
    Sign(String),
}

impl From<CertificateError> for IssueError {
    fn from(failure: CertificateError) -> Self {
        Self::Sign(failure.to_string())
    }
}

impl From<SealError> for IssueError {
    fn from(failure: SealError) -> Self {
        Self::NotIssuing(failure.to_string())
    }
}

/// A controller's issuing key and certificate. The key exists only in this process's memory.
#[derive(Debug)]
pub(super) struct Issuing {
    pub(super) certificate: CertificateDer<'static>,
    pub(super) key: P256Key,
    pub(super) term: Term,
    /// SHA-256 of the root that signed it.
    pub(super) root: [u8; 32],
    /// That root's key as the one before it certifies it, for who knows only that one.
    pub(super) crossed: Option<CertificateDer<'static>>,
}

/// A leaf, not yet on record.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) leaf: CertificateDer<'static>,
    pub(super) record: IssuanceRecord,
    pub(super) term: Term,
    pub(super) renew_at: i64,
}

/// Who gets a leaf and why.
#[derive(Debug)]
pub(super) struct Grant<'a> {
    pub(super) spiffe_id: &'a str,
    pub(super) dns: Vec<String>,
    pub(super) workload: String,
    /// A pod's UID; empty for who is none.
    pub(super) pod: String,
    pub(super) reason: String,
    pub(super) controller: &'a str,
}

/// Returns the names in a controller's issuing certificate.
pub(super) fn issuer_names(controller: &str, trust_domain: &str) -> Names {
    Names {
        common_name: format!("Maille issuer {controller}"),
        uris: vec![format!("spiffe://{trust_domain}")],
        ..Names::default()
    }
}

/// Returns the DNS names in a controller's server certificate: the fixed one, then `extra`.
pub(super) fn server_dns_names(extra: &[String]) -> Vec<String> {
    [&[crate::peer_ca::SERVER_NAME.to_owned()], extra].concat()
}

/// The first second of a certificate that is made at `now` by this host's clock. Where that is far ahead of what time is agreed on, this counts: nobody
/// else would take the certificate yet.
pub(super) fn good_from(state: &State, now: i64) -> i64 {
    let agreed = state.time_seconds();
    let is_ahead = agreed != 0 && now > agreed + pki::BACKDATE;
    (if is_ahead { agreed } else { now }) - pki::BACKDATE
}

/// Signs a leaf for `key` (whose SubjectPublicKeyInfo is `public_info`).
pub(super) fn draft(
    state: &State,
    issuing: &Issuing,
    grant: Grant<'_>,
    key: &impl rcgen::PublicKeyData,
    public_info: &[u8],
    lifetime: i64,
    now: i64,
) -> Result<Draft, IssueError> {
    let agreed = state.time_seconds();
    // Its record would keep all later ones in the state until that day, and an old root with them.
    if agreed != 0 && now > agreed + ISSUER_LIFETIME {
        return Err(IssueError::NotIssuing(
            "its clock is days ahead of the cluster's time; synchronize it, for example with NTP"
                .to_owned(),
        ));
    }
    let term = Term {
        not_before: good_from(state, now),
        not_after: (now + lifetime).min(issuing.term.not_after),
    };
    if term.not_after <= now {
        return Err(IssueError::NotIssuing(
            "its issuing certificate has expired".to_owned(),
        ));
    }
    let names = Names {
        common_name: grant.workload.clone(),
        unit: grant.pod,
        uris: vec![grant.spiffe_id.to_owned()],
        dns: grant.dns,
        ..Names::default()
    };
    let leaf = pki::issue(
        &names,
        Purpose::Leaf,
        term,
        key,
        &issuing.certificate,
        &issuing.key,
    )?;
    let facts = pki::parse(&leaf)?;
    let record = IssuanceRecord {
        spiffe_id: grant.spiffe_id.to_owned(),
        serial: facts.serial,
        not_before: term.not_before,
        not_after: term.not_after,
        leaf_sha256: Bytes::copy_from_slice(&facts.sha256),
        key_sha256: Bytes::copy_from_slice(&pki::fingerprint(public_info)),
        controller: grant.controller.to_owned(),
        reason: grant.reason,
        workload: grant.workload,
        root_sha256: Bytes::copy_from_slice(&issuing.root),
        ..IssuanceRecord::default()
    };
    let renew_at = renewal_time(now, term.not_after, rand::random::<f64>());
    Ok(Draft {
        leaf,
        record,
        term,
        renew_at,
    })
}

/// `draw` is in 0..1.
fn renewal_time(now: i64, not_after: i64, draw: f64) -> i64 {
    let part = RENEW_FROM + (RENEW_TO - RENEW_FROM) * draw;
    now + ((not_after - now) as f64 * part) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewals_spread_over_a_fifth_of_the_life() {
        assert_eq!(1400, renewal_time(1000, 2000, 0.0));
        assert_eq!(1500, renewal_time(1000, 2000, 0.5));
        assert_eq!(1600, renewal_time(1000, 2000, 1.0));
    }
}
