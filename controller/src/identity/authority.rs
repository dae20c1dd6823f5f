//! The authority at work: it founds the root and changes it, gets itself an issuing certificate, renews it, and certifies who asks.

mod certify;
mod rotation;
mod reconcile;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tokio::sync::watch;

use super::issuance_writer::Ledger;
use super::issue::Issuing;
use super::seal::Keyring;
use super::server_tls::ServerTls;
use super::token_review::Accounts;
use crate::config::RootFiles;
use crate::consensus::{Agreement, AgreementError};
use crate::model::{Applied, Command, Mesh, Proposal};
use crate::rate_limit::Allowance;
use crate::supervise::Stage;
use crate::telemetry::Metrics;

pub use certify::{Asking, Certified};
pub use rotation::Witness;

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
    pub names: Vec<String>,
    /// Who knows pods' tokens; none where there is no Kubernetes.
    pub accounts: Option<Arc<dyn Accounts>>,
}

/// Whether this controller can issue, and if not, why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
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
    agreement: Arc<dyn Agreement>,
    ledger: Ledger,
    allowance: Allowance,
    server_tls: ServerTls,
    issuing: ArcSwapOption<Issuing>,
    standing: watch::Sender<Standing>,
}

impl Authority {
    /// Starts the authority's tasks. `server_tls` gets the mesh's roots and this controller's certificate from it.
    pub fn start(
        stage: &Stage,
        settings: AuthoritySettings,
        keyring: Keyring,
        agreement: Arc<dyn Agreement>,
        server_tls: ServerTls,
    ) -> Self {
        let ledger = Ledger::start(stage, Arc::clone(&agreement), &settings.controller);
        let inner = Arc::new(Inner {
            settings,
            keyring,
            agreement,
            ledger,
            allowance: Allowance::new("certificates", certify::BURST),
            server_tls,
            issuing: ArcSwapOption::empty(),
            standing: watch::Sender::new(Standing::Waiting),
        });
        stage.vital(
            "authority",
            reconcile::run(Arc::clone(&inner), stage.stopping()),
        );
        Self { inner }
    }

    /// Whether this controller can issue, as it changes.
    pub fn standing(&self) -> watch::Receiver<Standing> {
        self.inner.standing.subscribe()
    }

    /// Shows in these metrics how many certificates were refused to those who ask too often.
    pub fn count_in(&self, metrics: &Metrics) {
        self.inner.allowance.count_in(metrics);
    }

    /// When this controller's issuing certificate ends, Unix seconds; `None`: it has none.
    pub fn issues_until(&self) -> Option<i64> {
        let issuing = self.inner.issuing.load_full()?;
        Some(issuing.term.not_after)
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
    pub fn agreement(&self) -> &Arc<dyn Agreement> {
        &self.inner.agreement
    }
}

impl Inner {
    /// Writes in this controller's own name.
    async fn propose(&self, command: Command) -> Result<Applied, AgreementError> {
        let proposal = Proposal {
            author: format!("controller {}", self.settings.controller),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command,
        };
        self.agreement.propose(proposal).await
    }
}
