//! A certificate that has ended still says who asks, for some days: a host that slept is not locked out. Pure.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use rustls_pki_types::CertificateDer;
use webpki::EndEntityCert;
use webpki::aws_lc_rs::ECDSA_P256_SHA256;
use xds_api::lapsed::signed;
use xds_api::maille::v1::LapsedCertificate;

use super::server_tls::ServerTls;
use crate::model::State;
use crate::pki::{self, CertificateInfo};

/// What helps whoever is refused.
const REMEDY: &str = "create a new join token with `maille token create`";

/// Why a certificate that has ended is of no use any more.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExpiredRenewalError {
    /// Its chain was never good, or somebody else has its key.
    #[error("cannot verify the expired certificate: {0}; {REMEDY}")]
    Unverified(String),
    /// Too late.
    #[error(
        "the certificate expired {ago:#} ago, but can be renewed for only {grace:#} after expiry (`renewExpiredFor`); {REMEDY}"
    )]
    TooLate {
        /// Since when.
        ago: SignedDuration,
        /// For how long it could be.
        grace: SignedDuration,
    },
    /// It is another workload's.
    #[error("the expired certificate belongs to {proved:?}, not {claimed:?}; {REMEDY}")]
    WorkloadMismatch {
        /// Whose it is.
        proved: String,
        /// Whom the caller says that it is.
        claimed: String,
    },
    /// Somebody goes on with a newer one.
    #[error(
        "the certificate has expired, and {workload:?} has a newer one, {serial}, which is valid \
         until {until}: this may be a copy of that workload's disk. If the newer certificate is \
         lost, wait until it expires, or {REMEDY}"
    )]
    Superseded {
        /// Whose.
        workload: String,
        /// The newer one's.
        serial: String,
        /// The newer one's end.
        until: Timestamp,
    },
}

/// Who asks, and for what.
#[derive(Debug)]
pub(super) struct RenewalClaim<'a> {
    /// The certificate's.
    pub(super) spiffe_id: &'a str,
    /// `<namespace>/<workload>`.
    pub(super) workload: &'a str,
    /// SHA-256 of the public key that the next certificate is to be for.
    pub(super) key_sha256: [u8; 32],
}

/// What the certificate says, where its chain was good in its last second and its key has signed this request.
pub(super) fn verify(
    expired: &LapsedCertificate,
    csr: &[u8],
    tls: &ServerTls,
) -> Result<CertificateInfo, ExpiredRenewalError> {
    let unverified =
        |reason: &dyn std::fmt::Display| ExpiredRenewalError::Unverified(reason.to_string());
    let chain = expired.chain.iter().map(|der| CertificateDer::from(&**der));
    let chain: Vec<_> = chain.collect();
    let (leaf, issuers) = chain
        .split_first()
        .ok_or_else(|| unverified(&"the certificate chain is empty"))?;
    let info = pki::parse(leaf).map_err(|error| unverified(&error))?;
    tls.verify_at(leaf, issuers, info.validity.not_after)
        .map_err(|error| unverified(&error))?;
    EndEntityCert::try_from(leaf)
        .and_then(|leaf| leaf.verify_signature(ECDSA_P256_SHA256, &signed(csr), &expired.signature))
        .map_err(|_| unverified(&"the request is not signed by the certificate's key"))?;
    Ok(info)
}

/// Whether it ended no longer ago than `most`. One that is good yet is so: the caller's clock is ahead.
pub(super) fn check_grace_period(
    leaf: &CertificateInfo,
    grace: Duration,
    now: i64,
) -> Result<(), ExpiredRenewalError> {
    let ago = SignedDuration::from_secs(now - leaf.validity.not_after);
    let grace = SignedDuration::try_from(grace).unwrap_or(SignedDuration::MAX);
    if ago > grace {
        return Err(ExpiredRenewalError::TooLate { ago, grace });
    }
    Ok(())
}

/// Whether the workload is the certificate's, and nobody goes on as it. A newer certificate for the same key is the caller's own: its answer was lost.
pub(super) fn check_not_superseded(
    state: &State,
    leaf: &CertificateInfo,
    claim: &RenewalClaim<'_>,
    now: i64,
) -> Result<(), ExpiredRenewalError> {
    if leaf.common_name != claim.workload {
        return Err(ExpiredRenewalError::WorkloadMismatch {
            proved: leaf.common_name.clone(),
            claimed: claim.workload.to_owned(),
        });
    }
    let newer = state.issuance().records_from(0).find(|record| {
        record.workload == claim.workload
            && record.spiffe_id == claim.spiffe_id
            && record.not_after >= now
            && record.not_before >= leaf.validity.not_before
            && record.leaf_sha256[..] != leaf.sha256
            && record.key_sha256[..] != claim.key_sha256
    });
    newer.map_or(Ok(()), |newer| {
        Err(ExpiredRenewalError::Superseded {
            workload: newer.workload.clone(),
            serial: newer.serial.clone(),
            until: Timestamp::from_second(newer.not_after).unwrap_or(Timestamp::MAX),
        })
    })
}
