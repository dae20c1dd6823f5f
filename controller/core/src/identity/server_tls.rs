//! TLS for the xDS and identity port. Presents the controller's mesh certificate, and accepts mesh
//! clients, anonymous clients and the controllers of peered meshes.

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use xds_api::peering::CONTROLLER_SERVER_NAME;
use xds_api::spiffe::has_leaf_key_usage;

use arc_swap::{ArcSwap, ArcSwapOption};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error, ServerConfig};
use tokio::sync::watch;

use super::issue::APPLICATION_ORGANIZATION;
use crate::security::pki;
use crate::security::tls;
use crate::security::tls::{ALPN_H2, RotatingCertificate, TrustWatch};
use controller_model::Mesh;

/// The port's TLS state. Handshakes fail until the CA supplies a certificate.
#[derive(Debug, Clone)]
pub struct ServerTls {
    config: Arc<ServerConfig>,
    certificates: Arc<OwnCertificates>,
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
        let certificates = Arc::new(OwnCertificates::default());
        let client_verifier = Arc::new(MeshClientVerifier::default());
        let config = tls::server_config(client_verifier.clone(), certificates.clone(), ALPN_H2);
        Self {
            config,
            certificates,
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
        let clients = WebPkiClientVerifier::no_client_auth();
        tls::server_config(clients, self.certificates.local.clone(), tls::ALPN_HTTP1)
    }

    /// Returns the certificate that has the current trust domain, for outside clients.
    pub fn public_certificate(&self) -> Arc<dyn ResolvesServerCert> {
        self.certificates.peering.clone()
    }

    /// Replaces the certificates for this mesh's clients and for peered meshes.
    pub(super) fn set_certificates(&self, local: Arc<CertifiedKey>, peering: Arc<CertifiedKey>) {
        self.certificates.peering.replace(peering);
        self.certificates.local.replace(local);
    }

    /// Whether handshakes can succeed.
    pub fn is_ready(&self) -> bool {
        self.certificates.local.is_set()
    }

    /// Replaces the roots against which clients are verified.
    pub(super) fn set_roots(&self, mesh: &Mesh) -> Result<(), String> {
        let roots = mesh.roots().iter().map(|it| it.certificate[..].into());
        let roots: Vec<CertificateDer<'_>> = roots.collect();
        let verifier = tls::client_verifier(tls::root_store(&roots)?)?;
        let clients = &self.client_verifier;
        clients.local.store(Some(Arc::new(verifier)));
        if self.trusts_compromised_root() {
            clients.distrusted.send_replace(());
        }
        clients
            .has_compromised_root
            .store(mesh.has_compromised_root(), Ordering::SeqCst);
        Ok(())
    }

    /// Whether the port accepts the certificates of a compromised root. This lags behind the state.
    pub(super) fn trusts_compromised_root(&self) -> bool {
        self.client_verifier
            .has_compromised_root
            .load(Ordering::SeqCst)
    }

    /// Returns the watch that closes a compromised root's connections when that root is retired.
    pub fn trust_watch(&self) -> TrustWatch {
        let clients = &self.client_verifier;
        TrustWatch::new(clients.clone(), clients.distrusted.subscribe())
    }

    /// Replaces the roots of the peered meshes, each under the SPIFFE ID of its controllers.
    pub fn set_peered(&self, roots: impl Iterator<Item = (String, Arc<RootCertStore>)>) {
        // A mesh without a usable root is not trusted, and its link reports that.
        let verifiers =
            roots.filter_map(|(identity, it)| Some((identity, tls::client_verifier(it).ok()?)));
        let verifiers = Arc::new(verifiers.collect());
        self.client_verifier.peered.store(verifiers);
    }

    /// Returns the certificate with which this controller also calls peered meshes.
    pub fn client_certificate(&self) -> Arc<RotatingCertificate> {
        self.certificates.peering.clone()
    }

    /// Verifies a client chain against this mesh's roots or `retired`, as of `time` in Unix
    /// seconds.
    pub(super) fn verify_at(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        time: i64,
        retired: &[CertificateDer<'_>],
    ) -> Result<(), Error> {
        let time = Duration::from_secs(time.max(0).unsigned_abs());
        let time = UnixTime::since_unix_epoch(time);
        check_purpose(leaf)?;
        let verifier = self.client_verifier.local()?;
        match verifier.verify_client_cert(leaf, issuers, time) {
            Err(_) if !retired.is_empty() => {
                let verifier = tls::root_store(retired)
                    .and_then(tls::client_verifier)
                    .map_err(Error::General)?;
                verifier.verify_client_cert(leaf, issuers, time).map(drop)
            }
            result => result.map(drop),
        }
    }
}

/// Fails for a signing certificate, and for one from the Workload API, which gives no access to the
/// control plane.
fn check_purpose(leaf: &CertificateDer<'_>) -> Result<(), Error> {
    if !has_leaf_key_usage(leaf) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    let leaf = pki::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
    if leaf.organization == APPLICATION_ORGANIZATION {
        return Err(CertificateError::ApplicationVerificationFailure.into());
    }
    Ok(())
}

/// The controller's certificates, which differ after a change of the trust domain. Its own proxies
/// expect the original name, and peered meshes the current one.
#[derive(Debug, Default)]
struct OwnCertificates {
    local: Arc<RotatingCertificate>,
    peering: Arc<RotatingCertificate>,
}

impl ResolvesServerCert for OwnCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if hello.server_name() == Some(CONTROLLER_SERVER_NAME) {
            self.peering.resolve(hello)
        } else {
            self.local.resolve(hello)
        }
    }
}

/// Optional client authentication: a certificate, if presented, must chain to the mesh's roots.
/// That of a peered mesh's controller must chain to that mesh's.
#[derive(Debug, Default)]
struct MeshClientVerifier {
    local: ArcSwapOption<Arc<dyn ClientCertVerifier>>,
    has_compromised_root: AtomicBool,
    /// Signals that a compromised root may have been removed.
    distrusted: watch::Sender<()>,
    /// By SPIFFE ID.
    peered: ArcSwap<BTreeMap<String, Arc<dyn ClientCertVerifier>>>,
}

impl MeshClientVerifier {
    fn local(&self) -> Result<Arc<dyn ClientCertVerifier>, Error> {
        let verifier = self.local.load().as_deref().cloned();
        Ok(verifier.ok_or(CertificateError::UnknownIssuer)?)
    }

    fn peered(&self, leaf: &CertificateDer<'_>) -> Option<Arc<dyn ClientCertVerifier>> {
        let peered = Some(self.peered.load()).filter(|peered| !peered.is_empty())?;
        peered.get(pki::parse(leaf).ok()?.spiffe_id()?).cloned()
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
        check_purpose(leaf)?;
        let verifier = self.peered(leaf).map_or_else(|| self.local(), Ok)?;
        verifier.verify_client_cert(leaf, intermediates, now)
    }

    tls::signature_methods!();
}
