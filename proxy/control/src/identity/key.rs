//! The workload's private key (ECDSA P-256). It is generated and stored locally, and never
//! disclosed.

use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, SigningKey};
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use std::fmt;
use zeroize::Zeroizing;

/// A private key that is wiped from memory when it is dropped.
#[derive(Clone)]
pub(crate) struct PrivateKey {
    pkcs8: Zeroizing<Vec<u8>>,
}

/// A failed operation on the private key.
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
    /// Generates a new key.
    pub(crate) fn generate() -> Result<Self, KeyError> {
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(key_error("generate"))?;
        Ok(Self::from_pkcs8(pair.serialize_der()))
    }

    /// Wraps a stored key.
    pub(crate) fn from_pkcs8(pkcs8: Vec<u8>) -> Self {
        Self {
            pkcs8: Zeroizing::new(pkcs8),
        }
    }

    /// Returns the PKCS#8 encoding for storage.
    pub(crate) fn pkcs8(&self) -> &[u8] {
        &self.pkcs8
    }

    /// Creates a CSR (PKCS#10, DER). It has no subject, because the identity is that of the
    /// authenticated caller.
    pub(crate) fn csr(&self) -> Result<Vec<u8>, KeyError> {
        let request = CertificateParams::default().serialize_request(&self.pair()?);
        Ok(request.map_err(key_error("sign with"))?.der().to_vec())
    }

    /// Signs a message with ECDSA and SHA-256. The signature is ASN.1-encoded.
    pub(super) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, KeyError> {
        self.pair()?.sign(message).map_err(key_error("sign with"))
    }

    fn pair(&self) -> Result<KeyPair, KeyError> {
        let der = PrivatePkcs8KeyDer::from(self.pkcs8.as_slice());
        KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ECDSA_P256_SHA256)
            .map_err(key_error("read"))
    }

    /// Returns the key in rustls's format.
    pub(super) fn der(&self) -> PrivateKeyDer<'static> {
        PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.pkcs8.to_vec()))
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(…)")
    }
}
