//! The workload's private key (ECDSA P-256): made here, stored here, shown to nobody.

use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, SigningKey};
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use std::fmt;
use zeroize::Zeroizing;

/// A private key that is wiped from memory when it is dropped.
#[derive(Clone)]
pub struct PrivateKey {
    pkcs8: Zeroizing<Vec<u8>>,
}

/// The key cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} the workload's private key")]
pub struct KeyError {
    action: &'static str,
    source: rcgen::Error,
}

fn key_error(action: &'static str) -> impl FnOnce(rcgen::Error) -> KeyError {
    move |source| KeyError { action, source }
}

impl PrivateKey {
    /// Draws a new one.
    pub fn generate() -> Result<Self, KeyError> {
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(key_error("generate"))?;
        Ok(Self::from_pkcs8(pair.serialize_der()))
    }

    /// A key that was stored.
    pub fn from_pkcs8(pkcs8: Vec<u8>) -> Self {
        Self {
            pkcs8: Zeroizing::new(pkcs8),
        }
    }

    /// What is stored.
    pub fn pkcs8(&self) -> &[u8] {
        &self.pkcs8
    }

    /// A certificate request (PKCS#10, DER). It names nobody: the identity comes from who asks.
    pub fn csr(&self) -> Result<Vec<u8>, KeyError> {
        let request = CertificateParams::default().serialize_request(&self.pair()?);
        Ok(request.map_err(key_error("sign with"))?.der().to_vec())
    }

    /// A signature over a message: ECDSA with SHA-256, ASN.1.
    pub(super) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, KeyError> {
        self.pair()?.sign(message).map_err(key_error("sign with"))
    }

    fn pair(&self) -> Result<KeyPair, KeyError> {
        let der = PrivatePkcs8KeyDer::from(self.pkcs8.as_slice());
        KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ECDSA_P256_SHA256)
            .map_err(key_error("read"))
    }

    /// For rustls.
    pub(super) fn der(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.pkcs8.to_vec()))
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(…)")
    }
}
