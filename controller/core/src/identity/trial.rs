//! Checks that proxies will accept the certificates of an imported root, before the mesh trusts it.

use rustls_pki_types::{CertificateDer, UnixTime};
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::issue::{issuer_names, server_dns_names};
use super::root::UnsealedRoot;
use super::{controller_identity, now};
use crate::security::pki;
use crate::security::pki::{
    CertificateError, CertificatePurpose, KeyError, P256Key, SubjectNames, Validity,
};

/// The reason why certificates under a root would be rejected.
#[derive(Debug, thiserror::Error)]
pub(super) enum TrialError {
    #[error(
        "its name constraints reject the mesh's certificates, which contain SPIFFE IDs and the DNS \
         names {0}; use a root without name constraints"
    )]
    NameConstraints(String),
    #[error("a trial certificate issued under it fails verification ({0}); use another root")]
    Rejected(webpki::Error),
    #[error("its keyUsage does not include keyCertSign; use a root that may sign certificates")]
    KeyUsage,
    #[error(
        "its extendedKeyUsage does not include both serverAuth and clientAuth; use a root with \
         both, or without this extension"
    )]
    ExtendedKeyUsage,
    #[error("it is not valid yet; check its notBefore date and this host's clock")]
    NotYetValid,
    #[error("cannot issue a trial certificate under it: {}", crate::util::telemetry::error_chain(.0))]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Key(#[from] KeyError),
}

/// Issues a chain like a controller's own, and verifies it as a proxy does. The chain is discarded.
///
/// A controller's certificate has every kind of name that a workload's has, and DNS names as well.
/// `extra_dns` holds the configured ones.
pub(super) fn verify(
    root: &UnsealedRoot,
    trust_domain: &str,
    extra_dns: &[String],
) -> Result<(), TrialError> {
    check_root_restrictions(&root.certificate)?;
    let names = SubjectNames {
        common_name: "maille-system/trial".to_owned(),
        uris: vec![controller_identity(trust_domain)],
        dns: server_dns_names(extra_dns),
        ..SubjectNames::default()
    };
    let (leaf, issuer) = issue_chain(root, trust_domain, &names)?;
    verify_chain(&leaf, issuer, &root.certificate).map_err(|error| match error {
        webpki::Error::NameConstraintViolation => TrialError::NameConstraints(names.dns.join(", ")),
        other => TrialError::Rejected(other),
    })
}

/// Returns a leaf and its issuing certificate.
fn issue_chain(
    root: &UnsealedRoot,
    trust_domain: &str,
    names: &SubjectNames,
) -> Result<(CertificateDer<'static>, CertificateDer<'static>), TrialError> {
    let validity = Validity::starting_at(now(), pki::BACKDATE_SECS);
    let (issuer_key, leaf_key) = (P256Key::generate()?, P256Key::generate()?);
    let issuer_names = issuer_names("trial", trust_domain);
    let issuer = root.issue_intermediate(&issuer_names, validity, &issuer_key)?;
    let purpose = CertificatePurpose::Leaf;
    let leaf = pki::issue(names, purpose, validity, &leaf_key, &issuer, &issuer_key)?;
    Ok((leaf, issuer))
}

fn verify_chain(
    leaf: &CertificateDer<'_>,
    issuer: CertificateDer<'_>,
    root: &CertificateDer<'_>,
) -> Result<(), webpki::Error> {
    let anchors = [webpki::anchor_from_trusted_cert(root)?];
    let (leaf, issuers) = (EndEntityCert::try_from(leaf)?, [issuer]);
    let algorithms = webpki::ALL_VERIFICATION_ALGS;
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(now().unsigned_abs()));
    for usage in [KeyUsage::server_auth(), KeyUsage::client_auth()] {
        leaf.verify_for_usage(algorithms, &anchors, &issuers, now, usage, None, None)?;
    }
    Ok(())
}

/// Checks the fields of a trust anchor that webpki ignores, but that other TLS libraries enforce.
fn check_root_restrictions(root: &CertificateDer<'_>) -> Result<(), TrialError> {
    let (_, root) = X509Certificate::from_der(root)
        .map_err(|error| CertificateError::Parse(error.to_string()))?;
    if root.validity().not_before.timestamp() > now() + pki::BACKDATE_SECS {
        return Err(TrialError::NotYetValid);
    }
    if let Ok(Some(usage)) = root.key_usage()
        && !usage.value.key_cert_sign()
    {
        return Err(TrialError::KeyUsage);
    }
    if let Ok(Some(usage)) = root.extended_key_usage()
        && !(usage.value.server_auth && usage.value.client_auth)
    {
        return Err(TrialError::ExtendedKeyUsage);
    }
    Ok(())
}
