//! ECDSA P-256 keys. A key stays inside aws-lc and signs for rcgen and rustls without being encoded
//! as PEM in memory.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair};
use rcgen::PublicKeyData;
use rustls::sign::{Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};
use rustls_pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use xds_api::runtime::pem;
use zeroize::Zeroizing;

/// An error generating, parsing or using a key.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// The system could not provide randomness or memory.
    #[error("cannot generate a P-256 key; the system's random number generator failed")]
    Generate,
    #[error("not a PKCS#8 P-256 private key; convert it with `openssl pkcs8 -topk8 -nocrypt`")]
    Format,
    #[error(transparent)]
    Pem(#[from] pem::PemError),
}

/// A P-256 private key. aws-lc zeroizes it on drop.
#[derive(Clone)]
pub struct P256Key {
    pair: Arc<EcdsaKeyPair>,
    public: Arc<[u8]>,
    spki: Arc<[u8]>,
}

impl P256Key {
    pub fn generate() -> Result<Self, KeyError> {
        let pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING)
            .map_err(|_| KeyError::Generate)?;
        Self::from_pair(pair)
    }

    /// Parses a DER-encoded PKCS#8 key.
    pub fn from_pkcs8(der: &[u8]) -> Result<Self, KeyError> {
        let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, der)
            .map_err(|_| KeyError::Format)?;
        Self::from_pair(pair)
    }

    /// Parses a PEM-encoded PKCS#8 key.
    pub(crate) fn from_pem(pem: &[u8]) -> Result<Self, KeyError> {
        let PrivateKeyDer::Pkcs8(der) = pem::parse_private_key(pem)? else {
            return Err(KeyError::Format);
        };
        Self::from_pkcs8(der.secret_pkcs8_der())
    }

    fn from_pair(pair: EcdsaKeyPair) -> Result<Self, KeyError> {
        let public = Arc::from(pair.public_key().as_ref());
        let info = pair.public_key().as_der().map_err(|_| KeyError::Format)?;
        Ok(Self {
            public,
            spki: Arc::from(info.as_ref()),
            pair: Arc::new(pair),
        })
    }

    /// Exports the key as PKCS#8, to be sealed or written to an owner-only file.
    pub fn to_pkcs8(&self) -> Result<Zeroizing<Vec<u8>>, KeyError> {
        let document = self.pair.to_pkcs8v1().map_err(|_| KeyError::Format)?;
        Ok(Zeroizing::new(document.as_ref().to_vec()))
    }

    /// Like `to_pkcs8`, but PEM-encoded.
    pub(crate) fn to_pem(&self) -> Result<Zeroizing<String>, KeyError> {
        let key = self.to_pkcs8()?;
        Ok(Zeroizing::new(pem::private_key(&key)))
    }

    /// Returns the DER-encoded SubjectPublicKeyInfo.
    pub fn spki(&self) -> &[u8] {
        &self.spki
    }

    fn sign_message(&self, message: &[u8]) -> Option<Vec<u8>> {
        let signature = self.pair.sign(&SystemRandom::new(), message).ok()?;
        Some(signature.as_ref().to_vec())
    }
}

impl fmt::Debug for P256Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("P256Key")
    }
}

impl PublicKeyData for P256Key {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static rcgen::SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for P256Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.sign_message(message)
            .ok_or(rcgen::Error::RemoteKeyError)
    }
}

impl SigningKey for P256Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered
            .contains(&SignatureScheme::ECDSA_NISTP256_SHA256)
            .then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(SubjectPublicKeyInfoDer::from(self.spki()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P256Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        self.sign_message(message)
            .ok_or_else(|| rustls::Error::General("signing failed".to_owned()))
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP256_SHA256
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn key_round_trips_through_pem_and_is_redacted_in_debug() {
        let key = P256Key::generate().unwrap();
        let decoded = P256Key::from_pem(key.to_pem().unwrap().as_bytes()).unwrap();
        assert_eq!(key.spki(), decoded.spki());
        assert_eq!("P256Key", format!("{key:?}"));
        assert!(
            P256Key::from_pem(b"-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n")
                .is_err()
        );
    }
}
