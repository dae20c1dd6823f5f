//! Support for X.509 version 1 client certificates, which MicroK8s issues.
//!
//! rustls parses a client's own certificate only to check that it matches the private key, and its
//! parser rejects version 1. It skips that check for a key that does not expose its public half.
//! The API server still verifies the certificate and the proof of possession, and nothing changes
//! in how the CLI verifies the server.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kube::config::AuthInfo;
use rustls::crypto::{CryptoProvider, KeyProvider, aws_lc_rs};
use rustls::sign::{Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};
use rustls_pki_types::PrivateKeyDer;
use x509_parser::x509::X509Version;

/// Makes kube accept the user's certificate if that has version 1.
///
/// kube takes its TLS provider from the process default, so this must precede the first client.
/// The CLI's other TLS connections name their provider, and are not affected.
pub(super) fn allow_if_used(user: &AuthInfo) {
    if certificate_version(user) == Some(X509Version::V1) {
        let provider = CryptoProvider {
            key_provider: &OpaqueKeys,
            ..aws_lc_rs::default_provider()
        };
        // This fails if an earlier client, of the same kubeconfig, has installed it.
        drop(provider.install_default());
    }
}

/// Returns `None` if the certificate is absent or unreadable; kube reports the latter.
fn certificate_version(user: &AuthInfo) -> Option<X509Version> {
    let pem = match &user.client_certificate_data {
        Some(encoded) => STANDARD.decode(encoded).ok()?,
        None => std::fs::read(user.client_certificate.as_ref()?).ok()?,
    };
    let chain = xds_api::runtime::pem::parse_certificates(&pem).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
    Some(certificate.version())
}

#[derive(Debug)]
struct OpaqueKeys;

impl KeyProvider for OpaqueKeys {
    fn load_private_key(
        &self,
        der: PrivateKeyDer<'static>,
    ) -> Result<Arc<dyn SigningKey>, rustls::Error> {
        let key = aws_lc_rs::sign::any_supported_type(&der)?;
        Ok(Arc::new(OpaqueKey(key)))
    }
}

/// A key that keeps the default of [`SigningKey::public_key`], which is `None`.
#[derive(Debug)]
struct OpaqueKey(Arc<dyn SigningKey>);

impl SigningKey for OpaqueKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        self.0.choose_scheme(offered)
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.0.algorithm()
    }
}
