//! Certificate signing request (CSR) parsing and proof of possession of a P-256 key. Names in a CSR
//! are checked, but never copied into a certificate.

use rcgen::PublicKeyData;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::oid_registry::{OID_EC_P256, OID_KEY_TYPE_EC_PUBLIC_KEY};
use x509_parser::prelude::FromDer;

/// A P-256 CSR has about 300 bytes, plus names and attributes that are ignored.
const MAX_CSR_LEN: usize = 4096;
/// An uncompressed point: 4, x, y.
const POINT_LEN: usize = 65;

/// Why a CSR is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CsrError {
    #[error("the certificate request must be PKCS#10 in DER, of at most {MAX_CSR_LEN} bytes")]
    Format,
    #[error("the certificate request has an unsupported key type; use a P-256 (prime256v1) key")]
    Key,
    #[error("the certificate request is not signed by its own key")]
    Signature,
}

/// The public key and URI names of a CSR whose signature has been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifiedCsr {
    point: Vec<u8>,
    spki: Vec<u8>,
    uris: Vec<String>,
}

impl VerifiedCsr {
    /// Parses and verifies a DER-encoded PKCS#10 request.
    pub fn parse(request: &[u8]) -> Result<Self, CsrError> {
        if request.len() > MAX_CSR_LEN {
            return Err(CsrError::Format);
        }
        let (rest, request) =
            X509CertificationRequest::from_der(request).map_err(|_| CsrError::Format)?;
        if !rest.is_empty() {
            return Err(CsrError::Format);
        }
        let info = &request.certification_request_info.subject_pki;
        let parameters = info.algorithm.parameters.as_ref();
        let curve = parameters.and_then(|parameters| parameters.as_oid().ok());
        let point = info.subject_public_key.data.as_ref();
        let is_p256 = info.algorithm.algorithm == OID_KEY_TYPE_EC_PUBLIC_KEY
            && curve == Some(OID_EC_P256)
            && point.len() == POINT_LEN
            && point[0] == 4;
        if !is_p256 {
            return Err(CsrError::Key);
        }
        request
            .verify_signature()
            .map_err(|_| CsrError::Signature)?;
        Ok(Self {
            point: point.to_vec(),
            spki: info.raw.to_vec(),
            uris: requested_uris(&request),
        })
    }

    /// Returns the DER-encoded SubjectPublicKeyInfo.
    pub(super) fn spki(&self) -> &[u8] {
        &self.spki
    }

    /// Returns the first URI SAN that differs from `identity`.
    pub(super) fn other_uri(&self, identity: &str) -> Option<&str> {
        let mut uris = self.uris.iter().map(String::as_str);
        uris.find(|uri| *uri != identity)
    }
}

/// Returns the URI SANs that a CSR requests.
fn requested_uris(request: &X509CertificationRequest<'_>) -> Vec<String> {
    let extensions = request.requested_extensions().into_iter().flatten();
    let names = extensions.filter_map(|extension| match extension {
        ParsedExtension::SubjectAlternativeName(names) => Some(&names.general_names),
        _ => None,
    });
    let uris = names.flatten().filter_map(|name| match name {
        GeneralName::URI(uri) => Some((*uri).to_owned()),
        _ => None,
    });
    uris.collect()
}

impl PublicKeyData for VerifiedCsr {
    fn der_bytes(&self) -> &[u8] {
        &self.point
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::security::pki::P256Key;
    use rcgen::CertificateParams;

    #[test]
    fn valid_p256_csr_is_accepted() {
        let key = P256Key::generate().unwrap();
        let request = CertificateParams::default()
            .serialize_request(&key)
            .unwrap();
        assert_eq!(
            key.spki(),
            VerifiedCsr::parse(request.der()).unwrap().spki()
        );
    }

    #[test]
    fn other_keys_forged_signatures_and_garbage_are_rejected() {
        let other = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
        let request = CertificateParams::default()
            .serialize_request(&other)
            .unwrap();
        assert_eq!(Err(CsrError::Key), VerifiedCsr::parse(request.der()));

        let key = P256Key::generate().unwrap();
        let mut forged = CertificateParams::default()
            .serialize_request(&key)
            .unwrap()
            .der()
            .to_vec();
        let last = forged.len() - 1;
        forged[last] ^= 1;
        assert_eq!(Err(CsrError::Signature), VerifiedCsr::parse(&forged));
        assert_eq!(Err(CsrError::Format), VerifiedCsr::parse(b"garbage"));
        assert_eq!(
            Err(CsrError::Format),
            VerifiedCsr::parse(&[0x30; MAX_CSR_LEN + 1])
        );
    }
}
