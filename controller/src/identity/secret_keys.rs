//! Sealing of the private keys and headers of Secrets, which are stored within their objects.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use zeroize::Zeroizing;

use super::seal::{Keyring, SealError};
use crate::model::kinds::{SecretSpec, secret::PrivateKey};
use crate::model::{Name, State};

/// Encrypts and decrypts the keys of Secrets with the cluster's data key. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct KeySealer {
    pub(super) keyring: Arc<Keyring>,
}

impl KeySealer {
    /// Creates a sealer with its own keyring.
    #[cfg(test)]
    pub(crate) fn new(keyring: Keyring) -> Self {
        Self {
            keyring: Arc::new(keyring),
        }
    }

    /// Seals a key into its Secret's spec, or headers if that has no certificate. The same input
    /// always gives the same spec. Fails until the CA has created the data key.
    pub(crate) fn seal(
        &self,
        state: &State,
        secret: &Name,
        spec: &mut SecretSpec,
        key: &PrivateKey,
    ) -> Result<(), SealError> {
        let data_key = self.keyring.data_key(state)?;
        let blob = data_key.seal_inline(&label(secret, spec), key.der())?;
        let field = if spec.certificate.is_empty() {
            &mut spec.sealed_headers
        } else {
            &mut spec.sealed_key
        };
        *field = STANDARD.encode(blob);
        Ok(())
    }

    /// Returns the key of a Secret in DER, or its headers.
    pub(crate) fn unseal(
        &self,
        state: &State,
        secret: &Name,
        spec: &SecretSpec,
    ) -> Result<Zeroizing<Vec<u8>>, SealError> {
        let label = label(secret, spec);
        let sealed = if spec.certificate.is_empty() {
            &spec.sealed_headers
        } else {
            &spec.sealed_key
        };
        let Ok(blob) = STANDARD.decode(sealed) else {
            return Err(SealError::Decrypt(label));
        };
        let data_key = self.keyring.data_key(state)?;
        data_key.unseal_inline(label, blob.into())
    }
}

/// Returns the authenticated name of a key, so that it decrypts only in its own Secret.
fn label(secret: &Name, spec: &SecretSpec) -> String {
    format!("secret/{secret}/{}", spec.key_id)
}
