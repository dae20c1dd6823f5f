//! The fields by which verifiers find the CA that issued a certificate.

use rcgen::KeyIdMethod;
use x509_parser::extensions::ParsedExtension;
use x509_parser::prelude::{FromDer, X509Certificate};

/// A CA's subject and key identifier.
pub(crate) struct CaName<'a>(X509Certificate<'a>);

impl<'a> CaName<'a> {
    pub(crate) fn parse(certificate: &'a [u8]) -> Result<Self, rcgen::Error> {
        let parsed = X509Certificate::from_der(certificate);
        Ok(Self(
            parsed
                .map_err(|_| rcgen::Error::CouldNotParseCertificate)?
                .1,
        ))
    }

    /// Returns the subject in DER.
    pub(super) fn subject(&self) -> &[u8] {
        self.0.subject().as_raw()
    }

    pub(super) fn key_id_method(&self) -> KeyIdMethod {
        self.key_id().map_or(KeyIdMethod::Sha256, |id| {
            KeyIdMethod::PreSpecified(id.to_vec())
        })
    }

    fn key_id(&self) -> Option<&[u8]> {
        self.0
            .iter_extensions()
            .find_map(|it| match it.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
                _ => None,
            })
    }

    /// Returns whether OpenSSL and BoringSSL can take one CA for the other. They try only the first
    /// whose subject matches, in any case and encoding, and whose key identifier does not differ.
    pub(crate) fn is_confusable_with(&self, other: &CaName<'_>) -> bool {
        let subject = self.0.subject().to_string();
        subject.eq_ignore_ascii_case(&other.0.subject().to_string())
            && self.0.public_key().raw != other.0.public_key().raw
            && self
                .key_id()
                .zip(other.key_id())
                .is_none_or(|(own, other)| own == other)
    }
}
