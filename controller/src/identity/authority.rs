//! The authority at work: it founds the root and changes it, gets itself an issuing certificate, renews it, and certifies who asks.

mod certify;
mod rotation;
mod reconcile;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::sync::watch;

use super::issuance_writer::IssuanceWriter;
use super::issue::IssuingCa;
use super::seal::Keyring;
use super::server_tls::ServerTls;
use super::token_review::TokenReviewer;
use crate::config::RootFiles;
use crate::consensus::{Consensus, ConsensusError};
use crate::model::{ApplyResult, Command, Mesh, Proposal};
use crate::rate_limit::RateLimiter;
use crate::supervise::Stage;
use crate::telemetry::Metrics;

pub use certify::{CertifyInput, IssuedCertificate};
pub use rotation::TrustProgress;

/// An issuing certificate's life, seconds: several renewals may fail before it ends.
pub(super) const ISSUER_LIFETIME: i64 = 72 * 3600;
/// After so long it is made anew, seconds.
pub(super) const ISSUER_RENEWAL: i64 = 24 * 3600;

/// How an authority is set up.
#[derive(Debug, Clone)]
pub struct AuthoritySettings {
    /// This controller's name.
    pub controller: String,
    /// How long a workload's leaf lives.
    pub leaf_lifetime: Duration,
    /// How long after its end a workload's leaf is still renewed.
    pub renew_expired_for: Duration,
    /// A root brought along; read where the mesh needs one.
    pub root: Option<RootFiles>,
    /// By which DNS names others than the mesh call this controller.
    pub dns_names: Vec<String>,
    /// Who knows pods' tokens; none where there is no Kubernetes.
    pub token_reviewer: Option<Arc<dyn TokenReviewer>>,
}

/// Whether this controller can issue, and if not, why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CaState {
    /// It waits for the cluster's root.
    Waiting,
    /// It cannot open the root key.
    Sealed(String),
    /// It issues.
    Issuing,
}

/// The certificate authority at this controller. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Authority {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    settings: AuthoritySettings,
    keyring: Keyring,
    consensus: Arc<dyn Consensus>,
    issuance_writer: IssuanceWriter,
    rate_limiter: RateLimiter,
    server_tls: ServerTls,
    issuing: ArcSwapOption<IssuingCa>,
    state: watch::Sender<CaState>,
}

impl Authority {
    /// Starts the authority's tasks. `server_tls` gets the mesh's roots and this controller's certificate from it.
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
            keyring,
            consensus,
            issuance_writer,
            rate_limiter: RateLimiter::new("certificates", certify::BURST),
            server_tls,
            issuing: ArcSwapOption::empty(),
            state: watch::Sender::new(CaState::Waiting),
        });
        stage.spawn_critical(
            "authority",
            reconcile::run(Arc::clone(&inner), stage.stopping()),
        );
        Self { inner }
    }

    /// Whether this controller can issue, as it changes.
    pub fn state(&self) -> watch::Receiver<CaState> {
        self.inner.state.subscribe()
    }

    /// Shows in these metrics how many certificates were refused to those who ask too often.
    pub fn register_metrics(&self, metrics: &Metrics) {
        self.inner.rate_limiter.register_metrics(metrics);
    }

    /// When this controller's issuing certificate ends, Unix seconds; `None`: it has none.
    pub fn issuer_expiry(&self) -> Option<i64> {
        let issuing = self.inner.issuing.load_full()?;
        Some(issuing.validity.not_after)
    }

    /// A workload leaf's life: as `MeshSettings` has it, or else this controller's configuration.
    pub fn leaf_lifetime(&self, mesh: &Mesh) -> Duration {
        self.inner.leaf_lifetime(mesh)
    }

    /// How long after its end a workload's leaf is still renewed.
    pub fn renew_expired_for(&self) -> Duration {
        self.inner.settings.renew_expired_for
    }

    /// The cluster, for those who answer from its state.
    pub fn consensus(&self) -> &Arc<dyn Consensus> {
        &self.inner.consensus
    }
}

impl Inner {
    /// Writes in this controller's own name.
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
