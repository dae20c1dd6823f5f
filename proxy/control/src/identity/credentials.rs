//! TLS credentials: a certificate with its private key and trust roots.

use super::key::{KeyError, PrivateKey};
use super::verify::{BootstrapVerifier, SpiffeVerifier};
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WantsClientCert};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use std::fmt;
use std::sync::{Arc, LazyLock};
use xds_api::expired_renewal::message_to_sign;
use xds_api::maille::v1::LapsedCertificate;
use xds_api::mesh_version::MeshVersion;

/// Controllers speak HTTP/2.
const ALPN: &[u8] = b"h2";

static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(xds_api::runtime::crypto::provider()));

/// The reason why a key, certificate and roots cannot form a TLS config.
#[derive(Debug, thiserror::Error)]
pub enum CredentialError {
    /// rustls rejected the certificate or the key.
    #[error("the certificate and its key cannot be used together")]
    Rejected(#[from] rustls::Error),
    /// No trust root is usable.
    #[error("there are no usable trust roots")]
    NoRoots,
}

/// The workload's certificate, key and trust roots, with a prebuilt TLS config. TLS 1.3 only.
pub struct Credentials {
    /// The workload's SPIFFE ID, under the original name of the trust domain.
    pub identity: Arc<str>,
    /// The original name of the trust domain, which the controllers' identity has.
    pub trust_domain: Arc<str>,
    /// The leaf first, then the issuing certificate.
    pub chain: Vec<CertificateDer<'static>>,
    /// The trust roots, in DER.
    pub roots: Vec<CertificateDer<'static>>,
    /// The mesh version at which the roots were read.
    pub(super) roots_version: MeshVersion,
    /// Start of validity, in Unix seconds.
    pub not_before: i64,
    /// End of validity, in Unix seconds.
    pub not_after: i64,
    /// Scheduled renewal time, in Unix seconds.
    pub renew_at: i64,
    key: PrivateKey,
    root_store: Arc<RootCertStore>,
    controller_tls: Arc<ClientConfig>,
}

/// The inputs of [`Credentials`].
#[derive(Debug, Clone)]
pub(super) struct CredentialParts {
    pub(super) identity: Arc<str>,
    pub(super) trust_domain: Arc<str>,
    pub(super) key: PrivateKey,
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) roots: Vec<CertificateDer<'static>>,
    pub(super) roots_version: MeshVersion,
    pub(super) not_before: i64,
    pub(super) not_after: i64,
    pub(super) renew_at: i64,
}

impl Credentials {
    pub(super) fn new(parts: CredentialParts) -> Result<Self, CredentialError> {
        let key = PROVIDER.key_provider.load_private_key(parts.key.der())?;
        let certified = CertifiedKey::new(parts.chain.clone(), key);
        certified.keys_match()?;
        let root_store = Arc::new(build_root_store(&parts.roots));
        if root_store.is_empty() {
            return Err(CredentialError::NoRoots);
        }
        let controller_tls = controller_config(certified, root_store.clone(), &parts.trust_domain);
        Ok(Self {
            identity: parts.identity,
            trust_domain: parts.trust_domain,
            chain: parts.chain,
            roots: parts.roots,
            roots_version: parts.roots_version,
            not_before: parts.not_before,
            not_after: parts.not_after,
            renew_at: parts.renew_at,
            key: parts.key,
            root_store,
            controller_tls: Arc::new(controller_tls),
        })
    }

    /// Builds credentials from a certificate that a test CA issued.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn for_test(
        identity: &str,
        trust_domain: &str,
        key: PrivateKey,
        leaf: &[u8],
        root: &CertificateDer<'static>,
    ) -> Self {
        let parts = CredentialParts {
            identity: identity.into(),
            trust_domain: trust_domain.into(),
            key,
            chain: vec![leaf.to_vec().into()],
            roots: vec![root.clone()],
            roots_version: MeshVersion::default(),
            not_before: 0,
            not_after: i64::MAX,
            renew_at: i64::MAX,
        };
        Self::new(parts).expect("the test CA issues valid credentials")
    }

    pub(super) fn to_parts(&self) -> CredentialParts {
        CredentialParts {
            identity: self.identity.clone(),
            trust_domain: self.trust_domain.clone(),
            key: self.key.clone(),
            chain: self.chain.clone(),
            roots: self.roots.clone(),
            roots_version: self.roots_version,
            not_before: self.not_before,
            not_after: self.not_after,
            renew_at: self.renew_at,
        }
    }

    /// Returns the SPIFFE ID in the certificate, which may have a later name of the trust domain.
    pub fn certified_identity(&self) -> &str {
        let found = self
            .chain
            .first()
            .and_then(|leaf| super::spiffe_id_of(leaf).ok());
        found.unwrap_or(&self.identity)
    }

    /// Returns the private key for building a TLS config. It must never be logged, and only
    /// an application's own key may be sent to it.
    pub fn key(&self) -> PrivateKeyDer<'static> {
        self.key.der()
    }

    /// Signs `csr` with this key, to authenticate a renewal after the certificate has expired.
    pub(super) fn sign_expired_renewal(&self, csr: &[u8]) -> Result<LapsedCertificate, KeyError> {
        Ok(LapsedCertificate {
            chain: self.chain.iter().map(|der| der.to_vec().into()).collect(),
            signature: self.key.sign(&message_to_sign(csr))?.into(),
        })
    }

    /// Returns the trust roots for certificate verifiers.
    pub fn root_store(&self) -> &Arc<RootCertStore> {
        &self.root_store
    }

    /// Returns the TLS config for connections to a controller of this trust domain.
    pub fn controller_tls(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.controller_tls)
    }

    /// Returns the TLS config for a health check of the workload's own proxyless gRPC server,
    /// which has the same identity.
    pub(crate) fn own_application_tls(&self) -> Arc<ClientConfig> {
        let expected = vec![self.certified_identity().into(), self.identity.clone()];
        let verifier = SpiffeVerifier::new(self.root_store.clone(), expected, &PROVIDER);
        let mut config = ClientConfig::clone(&self.controller_tls);
        config
            .dangerous()
            .set_certificate_verifier(Arc::new(verifier));
        config.resumption = Resumption::disabled();
        Arc::new(config)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("identity", &self.identity)
            .field("not_after", &self.not_after)
            .finish_non_exhaustive()
    }
}

fn build_root_store(roots: &[CertificateDer<'static>]) -> RootCertStore {
    let mut store = RootCertStore::empty();
    let (_, unusable) = store.add_parsable_certificates(roots.iter().cloned());
    if unusable > 0 {
        tracing::warn!(unusable, "ignoring trust roots that cannot be parsed");
    }
    store
}

fn controller_config(
    certified: CertifiedKey,
    root_store: Arc<RootCertStore>,
    trust_domain: &str,
) -> ClientConfig {
    let expected = vec![super::controller_id(trust_domain).into()];
    let verifier = SpiffeVerifier::new(root_store, expected, &PROVIDER);
    let mut config = client_builder(Arc::new(verifier))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    config.alpn_protocols = vec![ALPN.to_vec()];
    config
}

fn client_builder(
    verifier: Arc<dyn ServerCertVerifier>,
) -> rustls::ConfigBuilder<ClientConfig, WantsClientCert> {
    ClientConfig::builder_with_provider(PROVIDER.clone())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the provider has suites for TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(verifier)
}

/// Builds a TLS config for a workload without a valid certificate. It verifies the controller
/// against `roots`, and the request authenticates the workload.
pub(super) fn anonymous_config(
    roots: &[CertificateDer<'static>],
    trust_domain: &str,
) -> Arc<ClientConfig> {
    let expected = vec![super::controller_id(trust_domain).into()];
    let verifier = SpiffeVerifier::new(Arc::new(build_root_store(roots)), expected, &PROVIDER);
    without_client_auth(Arc::new(verifier))
}

/// Builds a TLS config that accepts any server, only for fetching the roots. The hash in the join
/// token authenticates them.
pub(super) fn bootstrap_config() -> Arc<ClientConfig> {
    without_client_auth(Arc::new(BootstrapVerifier::new(&PROVIDER)))
}

fn without_client_auth(verifier: Arc<dyn ServerCertVerifier>) -> Arc<ClientConfig> {
    let mut config = client_builder(verifier).with_no_client_auth();
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Arc::new(config)
}
