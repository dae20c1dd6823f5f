//! TLS for the xDS and identity port. Presents the controller's mesh certificate, and accepts mesh
//! clients and anonymous clients.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error, ServerConfig};

use crate::security::tls;
use crate::security::tls::{ALPN_H2, RotatingCertificate};

/// The port's TLS state. Handshakes fail until the CA supplies a certificate.
#[derive(Debug, Clone)]
pub(crate) struct ServerTls {
    config: Arc<ServerConfig>,
    certificate: Arc<RotatingCertificate>,
    client_verifier: Arc<MeshClientVerifier>,
}

impl Default for ServerTls {
    fn default() -> Self {
        Self::new()
    }
}

impl ServerTls {
    /// Creates the state without a certificate or roots.
    pub(crate) fn new() -> Self {
        let certificate = RotatingCertificate::empty();
        let client_verifier = Arc::new(MeshClientVerifier::default());
        let config = tls::server_config(client_verifier.clone(), certificate.clone(), ALPN_H2);
        Self {
            config,
            certificate,
            client_verifier,
        }
    }

    /// Returns the port's config. Its certificate and roots are updated without a restart.
    pub(crate) fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config)
    }

    /// Returns the admission webhook's config: the same certificate, no client authentication, and
    /// HTTP/1.1, which API servers use.
    pub(crate) fn webhook_config(&self) -> Arc<ServerConfig> {
        let clients = WebPkiClientVerifier::no_client_auth();
        tls::server_config(clients, self.certificate.clone(), tls::ALPN_HTTP1)
    }

    /// Returns the server certificate.
    pub(super) fn certificate(&self) -> &RotatingCertificate {
        &self.certificate
    }

    /// Whether handshakes can succeed.
    #[cfg(test)]
    pub(crate) fn is_ready(&self) -> bool {
        self.certificate.is_set()
    }

    /// Replaces the roots against which clients are verified.
    pub(super) fn set_roots(&self, roots: &[CertificateDer<'static>]) -> Result<(), String> {
        let verifier = tls::client_verifier(tls::root_store(roots)?)?;
        self.client_verifier.0.store(Some(Arc::new(verifier)));
        Ok(())
    }

    /// Verifies a client chain against the current roots, as of `time` in Unix seconds.
    pub(super) fn verify_at(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        time: i64,
    ) -> Result<(), Error> {
        let time = Duration::from_secs(time.max(0).unsigned_abs());
        let time = UnixTime::since_unix_epoch(time);
        self.client_verifier
            .verify_client_cert(leaf, issuers, time)
            .map(drop)
    }
}

/// Optional client authentication: a certificate, if presented, must chain to the mesh's roots.
#[derive(Debug, Default)]
struct MeshClientVerifier(ArcSwapOption<Arc<dyn ClientCertVerifier>>);

impl ClientCertVerifier for MeshClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verifier = self.0.load_full().ok_or(CertificateError::UnknownIssuer)?;
        verifier.verify_client_cert(leaf, intermediates, now)
    }

    tls::signature_methods!();
}
