//! Certificate rotation for running servers and clients.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;

use crate::security::pki::P256Key;

/// The certificate for new handshakes. Established connections are not affected.
#[derive(Debug, Default)]
pub struct RotatingCertificate {
    current: ArcSwapOption<CertifiedKey>,
}

impl RotatingCertificate {
    /// Creates a resolver without a certificate. Handshakes fail until one is set.
    pub fn empty() -> Arc<Self> {
        Arc::new(Self::default())
    }

    /// Replaces the certificate. `chain` starts with the leaf and omits the root.
    pub(crate) fn set(&self, chain: Vec<CertificateDer<'static>>, key: P256Key) {
        self.replace(Arc::new(CertifiedKey::new(chain, Arc::new(key))));
    }

    /// Replaces the certificate with one that may be shared.
    pub(crate) fn replace(&self, certified: Arc<CertifiedKey>) {
        self.current.store(Some(certified));
    }

    /// Whether there is a certificate.
    pub(crate) fn is_set(&self) -> bool {
        self.current.load().is_some()
    }
}

impl ResolvesServerCert for RotatingCertificate {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current.load_full()
    }
}

impl ResolvesClientCert for RotatingCertificate {
    fn resolve(&self, _hints: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.current.load_full()
    }

    fn has_certs(&self) -> bool {
        self.is_set()
    }
}
