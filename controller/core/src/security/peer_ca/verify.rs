//! Peer certificate verification. A peer's certificate is issued by the peer CA and names this
//! cluster, a controller and its data directory.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error};

use crate::security::pki::CertificateInfo;
use crate::security::{pki, tls};

const SCHEME: &str = "maille-peer://";

/// The identity in a peer certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerIdentity {
    pub cluster_id: String,
    /// The controller's name.
    pub name: String,
    /// The ID of the controller's data directory.
    pub directory: String,
}

impl PeerIdentity {
    pub(super) fn uri(&self) -> String {
        format!(
            "{SCHEME}{}/{}/{}",
            self.cluster_id, self.name, self.directory
        )
    }

    /// Extracts the identity. Returns `None` for other certificates, such as an administrator's.
    pub fn from_certificate(info: &CertificateInfo) -> Option<Self> {
        let [uri] = info.uris.as_slice() else {
            return None;
        };
        let mut parts = uri.strip_prefix(SCHEME)?.split('/').map(str::to_owned);
        let identity = Self {
            cluster_id: parts.next()?,
            name: parts.next()?,
            directory: parts.next()?,
        };
        parts.next().is_none().then_some(identity)
    }
}

/// Which certificates to accept among those that chain to the peer CA.
#[derive(Debug, Clone)]
pub(super) enum AcceptPolicy {
    /// Controllers of this cluster.
    Peers(String),
    /// Any certificate. Each RPC is authorized by the caller's identity.
    AnyIdentity,
}

/// A certificate verifier whose roots can be replaced while it is in use.
#[derive(Debug)]
pub(super) struct PeerVerifier {
    policy: AcceptPolicy,
    roots: ArcSwap<RootVerifiers>,
}

#[derive(Debug)]
struct RootVerifiers {
    clients: Arc<dyn ClientCertVerifier>,
    servers: Arc<WebPkiServerVerifier>,
}

impl RootVerifiers {
    fn new(certificates: &[CertificateDer<'static>]) -> Result<Self, String> {
        let store = tls::root_store(certificates)?;
        let clients = tls::client_verifier(Arc::clone(&store))?;
        let servers = WebPkiServerVerifier::builder_with_provider(store, tls::provider()).build();
        Ok(Self {
            clients,
            servers: servers.map_err(|error| error.to_string())?,
        })
    }
}

impl PeerVerifier {
    pub(super) fn new(
        roots: &[CertificateDer<'static>],
        policy: AcceptPolicy,
    ) -> Result<Arc<Self>, String> {
        Ok(Arc::new(Self {
            policy,
            roots: ArcSwap::from_pointee(RootVerifiers::new(roots)?),
        }))
    }

    pub(super) fn replace_roots(&self, roots: &[CertificateDer<'static>]) -> Result<(), String> {
        self.roots.store(Arc::new(RootVerifiers::new(roots)?));
        Ok(())
    }

    fn check_identity(&self, leaf: &CertificateDer<'_>) -> Result<(), Error> {
        let AcceptPolicy::Peers(cluster_id) = &self.policy else {
            return Ok(());
        };
        let info = pki::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
        match PeerIdentity::from_certificate(&info) {
            Some(peer) if peer.cluster_id == *cluster_id => Ok(()),
            _ => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }
}

impl ClientCertVerifier for PeerVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let clients = &self.roots.load().clients;
        let verified = clients.verify_client_cert(leaf, intermediates, now)?;
        self.check_identity(leaf)?;
        Ok(verified)
    }

    tls::signature_methods!();
}

impl ServerCertVerifier for PeerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let servers = &self.roots.load().servers;
        let verified = servers.verify_server_cert(leaf, intermediates, name, ocsp, now)?;
        self.check_identity(leaf)?;
        Ok(verified)
    }

    tls::signature_methods!();
}
