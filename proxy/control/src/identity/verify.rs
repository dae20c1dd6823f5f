//! Certificate verification by trust roots and the leaf's SPIFFE ID. DNS names are ignored.

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use std::sync::Arc;
use webpki::EndEntityCert;
use xds_api::spiffe::has_leaf_key_usage;

/// Implements the signature methods of a rustls verifier that supports only TLS 1.3. The verifier
/// must have an `algorithms` field.
#[macro_export]
macro_rules! tls13_signature_methods {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _leaf: &rustls::pki_types::CertificateDer<'_>,
            _signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            Err(rustls::Error::General("only TLS 1.3 is supported".into()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls13_signature(message, leaf, signature, &self.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            self.algorithms.supported_schemes()
        }
    };
}

/// The reason why a leaf certificate has no identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeafError {
    /// The peer sent no certificate.
    #[error("the peer sent no certificate")]
    NoCertificate,
    /// The certificate cannot be parsed.
    #[error("cannot parse the peer's certificate")]
    Malformed,
    /// The certificate does not have exactly one URI name that is a SPIFFE ID.
    #[error("the peer's certificate does not contain exactly one SPIFFE ID")]
    NoIdentity,
}

/// Returns the only SPIFFE ID of a leaf certificate.
pub(crate) fn spiffe_id_of<'a>(leaf: &'a CertificateDer<'_>) -> Result<&'a str, LeafError> {
    let certificate = EndEntityCert::try_from(leaf).map_err(|_| LeafError::Malformed)?;
    let mut names = certificate.valid_uri_names();
    let name = names.next().filter(|name| name.starts_with("spiffe://"));
    match (name, names.next()) {
        (Some(name), None) => Ok(name),
        _ => Err(LeafError::NoIdentity),
    }
}

/// Returns the trust domain of `spiffe://<trust domain>/<path>`.
pub fn trust_domain(identity: &str) -> &str {
    identity.split('/').nth(2).unwrap_or_default()
}

/// Returns the path of `spiffe://<trust domain>/<path>`.
pub fn spiffe_path(identity: &str) -> &str {
    identity.splitn(4, '/').nth(3).unwrap_or_default()
}

/// Checks that a leaf from the mesh's CA has this identity, under any name of the trust domain. The
/// error describes the identity found instead.
pub(super) fn check_identity(
    leaf: Option<&CertificateDer<'_>>,
    expected: &str,
) -> Result<(), String> {
    match leaf.ok_or(LeafError::NoCertificate).and_then(spiffe_id_of) {
        Ok(found) if spiffe_path(found) == spiffe_path(expected) => Ok(()),
        Ok(found) => Err(found.to_owned()),
        Err(error) => Err(format!("a certificate without an identity ({error})")),
    }
}

/// A verifier that requires a chain to the trust roots and exactly the expected SPIFFE ID.
#[derive(Debug)]
pub struct SpiffeVerifier {
    roots: Arc<RootCertStore>,
    /// The ID under each name of its trust domain.
    expected: Vec<Arc<str>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl SpiffeVerifier {
    pub fn new(
        roots: Arc<RootCertStore>,
        expected: Vec<Arc<str>>,
        provider: &CryptoProvider,
    ) -> Self {
        Self {
            roots,
            expected,
            algorithms: provider.signature_verification_algorithms,
        }
    }
}

impl ServerCertVerifier for SpiffeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            self.algorithms.all,
        )?;
        if !has_leaf_key_usage(end_entity) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        match spiffe_id_of(end_entity) {
            Ok(found) if self.expected.iter().any(|it| **it == *found) => {
                Ok(ServerCertVerified::assertion())
            }
            Ok(found) => Err(Error::General(format!(
                "the server's identity is {found}, expected {}",
                self.expected.join(" or ")
            ))),
            Err(error) => Err(Error::General(error.to_string())),
        }
    }

    tls13_signature_methods!();
}

/// A verifier that accepts any server, only for the RPC whose response is checked against the join
/// token's hash.
#[derive(Debug)]
pub(super) struct BootstrapVerifier {
    algorithms: WebPkiSupportedAlgorithms,
}

impl BootstrapVerifier {
    pub(super) fn new(provider: &CryptoProvider) -> Self {
        Self {
            algorithms: provider.signature_verification_algorithms,
        }
    }
}

impl ServerCertVerifier for BootstrapVerifier {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    tls13_signature_methods!();
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::TestCa;
    use rcgen::KeyUsagePurpose::{CrlSign, DigitalSignature, KeyCertSign};
    use std::time::Duration;

    #[test]
    fn a_server_with_a_signing_key_usage_is_rejected() {
        const ID: &str = "spiffe://mesh.test/ns/shop/sa/web";
        let (ca, mut roots) = (TestCa::new(), RootCertStore::empty());
        roots.add(ca.root.clone()).unwrap();
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let verifier = SpiffeVerifier::new(roots.into(), vec![ID.into()], &provider);
        let name = ServerName::try_from("web").unwrap();
        let accepted = [DigitalSignature, KeyCertSign, CrlSign].map(|usage| {
            let mut params = rcgen::CertificateParams::default();
            params.key_usages = vec![DigitalSignature, usage];
            let request = params.serialize_request(
                &rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            );
            let leaf = ca.sign(request.unwrap().der(), ID, Duration::from_secs(3600));
            let leaf = CertificateDer::from(&leaf[..]);
            verifier
                .verify_server_cert(&leaf, &[], &name, &[], UnixTime::now())
                .is_ok()
        });
        assert_eq!(accepted, [true, false, false]);
    }
}
