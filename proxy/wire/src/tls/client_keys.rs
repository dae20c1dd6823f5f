//! The private keys of the client certificates that the proxy presents to external services, the
//! headers with which it authenticates to the trace collector, and a gateway's htpasswd files.

use http::HeaderMap;
use proxy_rules::password::Users;
use proxy_rules::snapshot::OriginationCertificate;
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SigningKey};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::watch;

/// A secret of the proxy. Its `Debug` output has only an algorithm, header names or a count.
#[derive(Debug, Clone)]
pub enum ClientKey {
    /// The key of a certificate.
    Private(Arc<dyn SigningKey>),
    /// The headers of span exports.
    Headers(HeaderMap),
    /// The users of a `BasicAuthPolicy`.
    Users(Arc<Users>),
}

/// A workload's keys, by key ID. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct ClientKeys(watch::Sender<HashMap<String, ClientKey>>);

impl ClientKeys {
    /// Replaces all keys.
    pub fn replace(&self, keys: HashMap<String, ClientKey>) {
        self.0.send_replace(keys);
    }

    /// Returns the headers with this ID, once they have arrived.
    pub fn headers(&self, id: &str) -> Option<HeaderMap> {
        match self.0.borrow().get(id)? {
            ClientKey::Headers(headers) => Some(headers.clone()),
            ClientKey::Private(_) | ClientKey::Users(_) => None,
        }
    }

    /// Waits for an htpasswd file, which arrives just after its policy.
    pub async fn users(&self, id: &str) -> Arc<Users> {
        let mut keys = self.0.subscribe();
        loop {
            if let Some(ClientKey::Users(users)) = keys.borrow_and_update().get(id) {
                return users.clone();
            }
            keys.changed().await.ok();
        }
    }

    /// Waits for the key of a certificate, which arrives just after the certificate.
    pub(super) async fn certify(&self, certificate: &OriginationCertificate) -> CertifiedKey {
        let mut keys = self.0.subscribe();
        loop {
            if let Some(ClientKey::Private(key)) =
                keys.borrow_and_update().get(&*certificate.key_id)
            {
                let chain = certificate.chain.iter().cloned().map(CertificateDer::from);
                return CertifiedKey::new(chain.collect(), key.clone());
            }
            // `self` is the sender, so the channel stays open.
            keys.changed().await.ok();
        }
    }
}
