//! Server verification by the subject alternative names of a `BackendTLSPolicy`, instead of by SNI.

use crate::snapshot::TlsOrigination;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use std::sync::Arc;
use webpki::EndEntityCert;

/// A verifier that requires a chain to the roots, and one of the listed names.
#[derive(Debug)]
pub(super) struct SanVerifier {
    roots: Arc<RootCertStore>,
    dns_names: Vec<Arc<str>>,
    uris: Vec<Arc<str>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl SanVerifier {
    /// Returns `None` if `settings` lists no names.
    pub(super) fn new(
        settings: &TlsOrigination,
        roots: &Arc<RootCertStore>,
        provider: &CryptoProvider,
    ) -> Option<Self> {
        let has_names = !settings.dns_names.is_empty() || !settings.uris.is_empty();
        has_names.then(|| Self {
            roots: roots.clone(),
            dns_names: settings.dns_names.clone(),
            uris: settings.uris.clone(),
            algorithms: provider.signature_verification_algorithms,
        })
    }

    fn has_listed_name(&self, parsed: &ParsedCertificate<'_>, leaf: &EndEntityCert<'_>) -> bool {
        let has_dns_name = |name: &Arc<str>| match name.strip_prefix('*') {
            Some(suffix) => {
                let mut names = leaf.valid_dns_names();
                names.any(|it| it.to_ascii_lowercase().ends_with(suffix))
            }
            None => ServerName::try_from(&**name)
                .is_ok_and(|it| verify_server_name(parsed, &it).is_ok()),
        };
        let has_uri = |uri: &Arc<str>| leaf.valid_uri_names().any(|it| *it == **uri);
        self.dns_names.iter().any(has_dns_name) || self.uris.iter().any(has_uri)
    }
}

impl ServerCertVerifier for SanVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let (roots, algorithms) = (&self.roots, self.algorithms.all);
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms)?;
        let leaf = EndEntityCert::try_from(end_entity);
        if !leaf.is_ok_and(|leaf| self.has_listed_name(&parsed, &leaf)) {
            return Err(CertificateError::NotValidForName.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        rustls::crypto::verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        rustls::crypto::verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
