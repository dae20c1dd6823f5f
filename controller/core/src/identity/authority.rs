//! The running CA. Creates and rotates the root, obtains and renews this controller's issuing
//! certificate, and issues workload certificates.

mod certify;
mod application;
mod signer;
mod signer_access;
mod rotation;
mod external_renewal;
mod join;
mod reconcile;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::sync::watch;

use super::issuance_writer::IssuanceWriter;
use super::issue::IssuingCa;
use super::join_jwt::JoinKeys;
use super::refusals::Refusals;
use super::seal::Keyring;
use super::secret_keys::KeySealer;
use super::server_tls::ServerTls;
use super::service_account::TokenReviewer;
use crate::config::RootFiles;
use crate::consensus::{Consensus, ConsensusError};
use crate::util::rate_limit::RateLimiter;
use crate::util::supervise::Stage;
use crate::util::telemetry::Metrics;
use controller_model::{ApplyResult, Command, Mesh, Proposal};

pub use certify::CertifyInput;
pub(crate) use certify::IssuedCertificate;
pub use rotation::TrustProgress;
pub use signer::{ExternalCa, RootSigner, SignerError};

/// Lifetime of an issuing certificate in seconds. Several renewals can fail before it expires.
pub(super) const ISSUER_LIFETIME: i64 = 72 * 3600;
/// Age in seconds at which the issuing certificate is renewed.
pub(super) const ISSUER_RENEWAL: i64 = 24 * 3600;

/// Settings of the CA.
#[derive(Debug, Clone)]
pub struct AuthoritySettings {
    /// This controller's name.
    pub controller: String,
    /// Lifetime of a workload certificate.
    pub leaf_lifetime: Duration,
    /// Grace period in which an expired workload certificate can still be renewed.
    pub renew_expired_for: Duration,
    /// A user-supplied root, read when the mesh needs a root.
    pub root: Option<RootFiles>,
    /// The CA that signs the mesh's roots, unless that is done by hand or not at all.
    pub external_ca: Option<ExternalCa>,
    /// The polling interval of the SPIFFE bundle endpoint's clients, if there is that endpoint.
    pub bundle_refresh: Option<Duration>,
    /// DNS names by which clients outside the mesh reach this controller.
    pub dns_names: Vec<String>,
    /// Verifier of pod tokens. `None` without Kubernetes.
    pub token_reviewer: Option<Arc<dyn TokenReviewer>>,
}

/// Whether this controller can issue certificates, and if not, why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CaState {
    /// Waiting for the cluster's root.
    Waiting,
    /// The root key cannot be decrypted.
    Sealed(String),
    /// Ready to issue.
    Issuing,
}

/// This controller's certificate authority. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Authority {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    settings: AuthoritySettings,
    keyring: Arc<Keyring>,
    consensus: Arc<dyn Consensus>,
    issuance_writer: IssuanceWriter,
    rate_limiter: RateLimiter,
    refusals: Arc<Refusals>,
    join_keys: JoinKeys,
    server_tls: ServerTls,
    issuing: ArcSwapOption<IssuingCa>,
    state: watch::Sender<CaState>,
    /// Why this controller cannot use the external CA.
    access_failure: parking_lot::Mutex<Option<String>>,
}

impl Authority {
    /// Starts the CA's tasks, which supply `server_tls` with the roots and this controller's
    /// certificate.
    pub fn start(
        stage: &Stage,
        settings: AuthoritySettings,
        keyring: Keyring,
        consensus: Arc<dyn Consensus>,
        server_tls: ServerTls,
    ) -> Self {
        let issuance_writer =
            IssuanceWriter::start(stage, Arc::clone(&consensus), &settings.controller);
        let inner = Arc::new(Inner {
            settings,
            keyring: Arc::new(keyring),
            consensus,
            issuance_writer,
            rate_limiter: RateLimiter::new("certificates", certify::BURST),
            refusals: Arc::default(),
            join_keys: JoinKeys::default(),
            server_tls,
            issuing: ArcSwapOption::empty(),
            state: watch::Sender::new(CaState::Waiting),
            access_failure: parking_lot::Mutex::default(),
        });
        stage.spawn_critical(
            "authority",
            reconcile::run(Arc::clone(&inner), stage.stopping()),
        );
        Self { inner }
    }

    pub fn state(&self) -> watch::Receiver<CaState> {
        self.inner.state.subscribe()
    }

    /// Registers the counter of rate-limited certificate requests.
    pub fn register_metrics(&self, metrics: &Metrics) {
        self.inner.rate_limiter.register_metrics(metrics);
    }

    /// Returns when this controller's issuing certificate expires, in Unix seconds, if it has one.
    pub fn issuer_expiry(&self) -> Option<i64> {
        let issuing = self.inner.issuing.load_full()?;
        Some(issuing.validity.not_after)
    }

    /// Returns the leaf lifetime from `MeshSettings`, or else from this controller's configuration.
    pub fn leaf_lifetime(&self, mesh: &Mesh) -> Duration {
        self.inner.leaf_lifetime(mesh)
    }

    /// Returns the grace period in which an expired workload certificate can still be renewed.
    pub fn renew_expired_for(&self) -> Duration {
        self.inner.settings.renew_expired_for
    }

    /// Returns the proxies that this controller has recently refused.
    pub fn refusals(&self) -> &Arc<Refusals> {
        &self.inner.refusals
    }

    /// Returns the sealer for the keys of Secrets.
    pub fn key_sealer(&self) -> KeySealer {
        KeySealer {
            keyring: Arc::clone(&self.inner.keyring),
        }
    }

    /// Returns the consensus handle, for services that read the replicated state.
    pub fn consensus(&self) -> &Arc<dyn Consensus> {
        &self.inner.consensus
    }
}

impl Inner {
    /// Proposes a command with this controller as its author.
    async fn propose(&self, command: Command) -> Result<ApplyResult, ConsensusError> {
        let proposal = Proposal {
            author: format!("controller {}", self.settings.controller),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command,
        };
        self.consensus.propose(proposal).await
    }
}
