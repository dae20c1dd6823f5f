//! Builds the request for a certificate, and validates the server's response. No IO.

use rcgen::{CertificateParams, DistinguishedName};
use rustls_pki_types::ServerName;
use webpki::EndEntityCert;

use super::error::AttemptError;
use super::plan::CertificatePlan;
use super::schedule::renewal_time;
use controller_core::security::pki::{self, P256Key};
use controller_model::security::acme::{AcmeCertificate, SealedKey};

/// Several times the size of a chain of three RSA certificates. Every controller stores it.
const MAX_CHAIN_BYTES: usize = 32 * 1024;

/// Returns a CSR in DER. It has no common name, which could not hold a hostname above 64 bytes.
pub(super) fn signing_request(hostname: &str, key: &P256Key) -> Result<Vec<u8>, rcgen::Error> {
    let mut parameters = CertificateParams::new([hostname.to_owned()])?;
    parameters.distinguished_name = DistinguishedName::new();
    Ok(parameters.serialize_request(key)?.der().to_vec())
}

/// Validates a downloaded chain at `now`, so that an unusable one never replaces the served one.
pub(super) fn validate(
    plan: &CertificatePlan,
    pem: &str,
    key: SealedKey,
    now: i64,
) -> Result<AcmeCertificate, AttemptError> {
    let unusable = |reason: &str| {
        AttemptError::Rejected(format!(
            "the ACME server issued a certificate that {reason}"
        ))
    };
    if pem.len() > MAX_CHAIN_BYTES {
        return Err(unusable("has too long a chain"));
    }
    let malformed = || unusable("cannot be parsed");
    let chain = pki::parse_pem(pem.as_bytes()).map_err(|_| malformed())?;
    let der = chain.first().ok_or_else(malformed)?;
    let info = pki::parse(der).map_err(|_| malformed())?;
    let leaf = EndEntityCert::try_from(der).map_err(|_| malformed())?;
    let name = ServerName::try_from(plan.hostname.as_str());
    if !name.is_ok_and(|name| leaf.verify_is_valid_for_subject_name(&name).is_ok()) {
        return Err(unusable("does not cover the hostname"));
    }
    if hex::encode(info.key_sha256) != key.id {
        return Err(unusable("has another key"));
    }
    let (not_before, not_after) = (info.validity.not_before, info.validity.not_after);
    if not_after <= now {
        return Err(unusable("has expired; check the controllers' clocks"));
    }
    Ok(AcmeCertificate {
        directory: plan.issuer.directory.clone(),
        chain: pki::to_pem(&chain),
        key,
        not_after,
        renew_at: renewal_time(not_before, not_after, now),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use controller_model::kinds::SecretSpec;
    use controller_model::testing::key_pair;

    #[test]
    fn only_a_usable_certificate_is_accepted() {
        let (pem, _) = key_pair();
        let id = SecretSpec::read(Some(pem.as_bytes()), None, None).0.key_id;
        let check = |hostname: &str, pem: &str, id: &str, now: i64, expected: &str| {
            let plan = CertificatePlan {
                hostname: hostname.to_owned(),
                ..CertificatePlan::default()
            };
            let key = SealedKey {
                id: id.to_owned(),
                ..SealedKey::default()
            };
            let found = validate(&plan, pem, key, now).map(|it| it.chain);
            let found = found.unwrap_or_else(|error| error.to_string());
            assert!(found.contains(expected), "{found}");
        };
        check("a.example", &pem, &id, 0, &pem);
        check("b.example", &pem, &id, 0, "does not cover");
        check("a.example", &pem, "other", 0, "another key");
        check("a.example", &pem, &id, i64::MAX, "has expired");
        check("a.example", "<html>", &id, 0, "cannot be parsed");
        check("a.example", &pem.repeat(100), &id, 0, "too long");
    }
}
