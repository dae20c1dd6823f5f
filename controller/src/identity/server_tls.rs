//! TLS for the xDS and identity port. Presents the controller's mesh certificate, and accepts mesh
//! clients and anonymous clients.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};

use crate::tls::{self, ALPN_H2, RotatingCertificate};

/// The port's TLS state. Handshakes fail until the CA supplies a certificate.
#[derive(Debug, Clone)]
pub struct ServerTls {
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
    pub fn new() -> Self {
        let certificate = RotatingCertificate::empty();
        let client_verifier = Arc::new(MeshClientVerifier::new());
        let mut config = ServerConfig::builder_with_provider(tls::provider())
            .with_protocol_versions(tls::VERSIONS)
            .expect("aws-lc supports TLS 1.3")
            .with_client_cert_verifier(Arc::clone(&client_verifier) as _)
            .with_cert_resolver(Arc::clone(&certificate) as _);
        config.alpn_protocols = vec![ALPN_H2.to_vec()];
        // A resumed session could outlive its certificate or a root rotation.
        config.send_tls13_tickets = 0;
        Self {
            config: Arc::new(config),
            certificate,
            client_verifier,
        }
    }

    /// Returns the port's config. Its certificate and roots are updated without a restart.
    pub fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config)
    }

    /// Returns the admission webhook's config: the same certificate, no client authentication, and
    /// HTTP/1.1, which API servers use.
    pub fn webhook_config(&self) -> Arc<ServerConfig> {
        let mut config = ServerConfig::builder_with_provider(tls::provider())
            .with_protocol_versions(tls::VERSIONS)
            .expect("aws-lc supports TLS 1.3")
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&self.certificate) as _);
        config.alpn_protocols = vec![tls::ALPN_HTTP1.to_vec()];
        config.send_tls13_tickets = 0;
        Arc::new(config)
    }

    /// Returns the server certificate.
    pub(super) fn certificate(&self) -> &RotatingCertificate {
        &self.certificate
    }

    /// Whether handshakes can succeed.
    pub fn is_ready(&self) -> bool {
        self.certificate.is_set()
    }

    /// Replaces the roots against which clients are verified.
    pub(super) fn set_roots(&self, roots: &[CertificateDer<'static>]) -> Result<(), String> {
        let mut store = RootCertStore::empty();
        for root in roots {
            store.add(root.clone()).map_err(|error| error.to_string())?;
        }
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(store), tls::provider())
                .build()
                .map_err(|error| error.to_string())?;
        self.client_verifier
            .verifier
            .store(Some(Arc::new(verifier)));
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
#[derive(Debug)]
struct MeshClientVerifier {
    verifier: ArcSwapOption<Arc<dyn ClientCertVerifier>>,
    schemes: Vec<SignatureScheme>,
}

impl MeshClientVerifier {
    fn new() -> Self {
        let schemes = tls::provider()
            .signature_verification_algorithms
            .supported_schemes();
        Self {
            verifier: ArcSwapOption::empty(),
            schemes,
        }
    }

    fn verifier(&self) -> Result<Arc<dyn ClientCertVerifier>, Error> {
        match self.verifier.load().as_deref() {
            Some(verifier) => Ok(Arc::clone(verifier)),
            None => Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)),
        }
    }
}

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
        self.verifier()?
            .verify_client_cert(leaf, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier()?
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verifier()?
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.schemes.clone()
    }
}
