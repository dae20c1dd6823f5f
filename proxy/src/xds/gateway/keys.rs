//! The private keys of a Gateway's certificates.

use proxy_rules::snapshot::{Gateway, GatewayCertificate};
use rustls::InconsistentKeys;
use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::sign::{CertifiedKey, SigningKey};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// A key ID with its key, which is `None` if the key cannot be parsed.
pub(in crate::xds) type LoadedKey = (Arc<str>, Option<Arc<dyn SigningKey>>);

/// Parses a private key in DER. This takes milliseconds for RSA.
pub(in crate::xds) fn load_key(id: &str, der: &[u8]) -> LoadedKey {
    let parsed = PrivateKeyDer::try_from(der).ok();
    let key = parsed.and_then(|parsed| any_supported_type(&parsed).ok());
    (id.into(), key)
}

/// The fetched keys, by key ID. Their `Debug` output has only the algorithms.
#[derive(Debug, Default)]
pub(super) struct KeyStore {
    keys: HashMap<Arc<str>, Option<Arc<dyn SigningKey>>>,
}

impl KeyStore {
    pub(super) fn extend(&mut self, keys: Vec<LoadedKey>) {
        self.keys.extend(keys);
    }

    /// Drops the keys that `gateway` does not use. Published certificates have their own handles.
    pub(super) fn retain_used(&mut self, gateway: Option<&Gateway>) {
        let certificates = gateway.into_iter().flat_map(|it| it.certificates());
        let used: HashSet<&str> = certificates.map(|it| &*it.key_id).collect();
        self.keys.retain(|id, _| used.contains(&**id));
    }

    /// Returns whether the key of a certificate has been fetched, even if it is unusable.
    pub(super) fn contains(&self, certificate: &GatewayCertificate) -> bool {
        self.keys.contains_key(&certificate.key_id)
    }

    /// Gives each certificate of `gateway` its key, and returns the problems. If a key is unusable,
    /// the Secret's certificate in `previous` stays in use, and the other listeners are unaffected.
    pub(super) fn attach(&self, gateway: &Gateway, previous: Option<&Gateway>) -> Option<String> {
        let mut problems = Vec::new();
        for certificate in gateway.certificates() {
            let secret = &certificate.secret;
            let key = match self.certify(certificate) {
                Ok(key) => Some(Arc::new(key)),
                Err(problem) => {
                    problems.push(format!("the private key of the Secret {secret} {problem}"));
                    let mut old = previous.into_iter().flat_map(|it| it.certificates());
                    let old = old.find(|old| old.secret == *secret);
                    old.and_then(|old| old.certified_key().cloned())
                }
            };
            if let Some(key) = key {
                // Listeners share certificates, so the key may be set already.
                certificate.key.get_or_init(|| key);
            }
        }
        problems.sort();
        problems.dedup();
        (!problems.is_empty()).then(|| problems.join("; "))
    }

    fn certify(&self, certificate: &GatewayCertificate) -> Result<CertifiedKey, &'static str> {
        let Some(Some(key)) = self.keys.get(&certificate.key_id) else {
            return Err("is not supported; use RSA with 2048 to 8192 bits, ECDSA or Ed25519");
        };
        let chain = certificate.chain.iter().cloned().map(CertificateDer::from);
        let certified = CertifiedKey::new(chain.collect(), Arc::clone(key));
        // Other errors mean that rustls cannot parse the certificate, though clients might.
        let mismatch = rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch);
        if certified.keys_match() == Err(mismatch) {
            return Err("does not match its certificate; apply the Secret again");
        }
        Ok(certified)
    }
}
