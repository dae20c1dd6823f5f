//! Keeps the workload's certificate alive: loads it, joins, renews in time, follows the roots, and publishes each change.

mod join;

use super::bootstrap::JoinMethod;
use super::credentials::{CredentialError, Credentials};
use super::issue::{self, JoinFailure};
use super::key::{KeyError, PrivateKey};
use super::requested_id::{requested_id, validate_identity};
use super::store::{IdentityStore, StoreError};
use crate::control_plane::{Backoff, Controllers};
use crate::snapshot::Snapshot;
use crate::supervise::Tasks;
use rustls::pki_types::CertificateDer;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};
use xds_api::mesh_version::MeshVersion;

/// There are hours left when a renewal is due, and a leader's election is over in a second.
const RENEW_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The same where there is no good certificate: somebody waits for it.
const JOIN_BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// The longest sleep: timers stand still while a host sleeps, the certificate's end does not.
const MAX_SLEEP: Duration = Duration::from_secs(30);
/// Between attempts to store a certificate: a full disk, most of all.
const STORE_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// How long a certificate waits for the disk. Then it is in force all the same.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// What the identity is made from.
#[derive(Debug)]
pub struct IdentitySettings {
    /// Whom to ask.
    pub controllers: Controllers,
    /// For the first certificate.
    pub join_method: JoinMethod,
    /// What the trust domain must be. None: what the token or the stored certificate says.
    pub trust_domain: Option<String>,
    /// The namespace that the identity must be of.
    pub namespace: String,
    /// The service account that it must be of. None: whichever the token or the stored certificate names.
    pub service_account: Option<String>,
    /// `<namespace>/<workload>`.
    pub workload: String,
    /// Where it is stored; must exist.
    pub directory: PathBuf,
}

/// There is no way to an identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// Neither a stored certificate nor a token.
    #[error(
        "there is no certificate in {directory} and no join token; create a token with `maille token create` and set joinToken or joinTokenFile"
    )]
    NoToken {
        /// Where was looked.
        directory: PathBuf,
    },
    /// The token or the certificate names somebody else.
    #[error("the {origin} is for {identity}, but the configuration requires {expected}")]
    Mismatch {
        /// `join token` or `stored certificate`.
        origin: &'static str,
        /// What it names.
        identity: String,
        /// What the configuration says.
        expected: String,
    },
    /// The token cannot be read.
    #[error("there is no usable join token: {0}")]
    TokenUnreadable(String),
    /// The controllers refuse.
    #[error(transparent)]
    Join(#[from] JoinFailure),
    /// No key can be made.
    #[error(transparent)]
    Key(#[from] KeyError),
}

/// The workload's identity as it changes. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Identity {
    credentials: watch::Receiver<Option<Arc<Credentials>>>,
    last_error: watch::Receiver<Option<String>>,
}

impl Identity {
    /// What a test puts in force.
    #[cfg(test)]
    pub(crate) fn for_test(credentials: watch::Receiver<Option<Arc<Credentials>>>) -> Self {
        let (_, last_error) = watch::channel(None);
        Self {
            credentials,
            last_error,
        }
    }

    /// The certificate in force as it changes. None: there is none yet.
    pub fn credentials(&self) -> watch::Receiver<Option<Arc<Credentials>>> {
        self.credentials.clone()
    }

    /// The certificate in force.
    pub fn current(&self) -> Option<Arc<Credentials>> {
        self.credentials.borrow().clone()
    }

    /// Why there is no certificate, as it changes, where somebody has to do something about it.
    pub fn last_error(&self) -> watch::Receiver<Option<String>> {
        self.last_error.clone()
    }

    /// Waits for the first certificate.
    pub async fn wait_for_credentials(&mut self) -> Arc<Credentials> {
        loop {
            if let Some(credentials) = self.credentials.borrow_and_update().clone() {
                return credentials;
            }
            if self.credentials.changed().await.is_err() {
                // The task is gone; the supervisor ends the process.
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Loads what is stored and starts the task that keeps it alive. Roots are followed from `snapshots`.
pub fn start(
    settings: IdentitySettings,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    tasks: &Tasks,
) -> Result<Identity, IdentityError> {
    let store = IdentityStore::new(&settings.directory);
    let current = load(&store, &settings).map(Arc::new);
    if let JoinMethod::Token(token) = &settings.join_method {
        requested_id(&settings, current.as_deref(), token.as_ref())?;
    }
    let valid = current.clone().filter(|current| now() < current.not_after);
    match (&valid, &current) {
        (Some(valid), _) => {
            info!(identity = %valid.identity, not_after = %rfc3339(valid.not_after), "using the stored certificate");
        }
        (None, Some(expired)) => {
            info!(identity = %expired.identity, not_after = %rfc3339(expired.not_after), "the stored certificate has expired; a controller may still renew it");
        }
        (None, None) => {}
    }
    let (credentials_tx, credentials) = watch::channel(valid);
    let (error_tx, last_error) = watch::channel(None);
    let renewer = Renewer {
        settings,
        store,
        credentials_tx,
        error_tx,
        snapshots,
        rejected_version: MeshVersion::default(),
        throttled_until: Instant::now(),
        throttle: Backoff::new(RENEW_BACKOFF.0, RENEW_BACKOFF.1),
        store_retry_at: None,
        store_backoff: Backoff::new(STORE_BACKOFF.0, STORE_BACKOFF.1),
        store_task: None,
        stopping: tasks.stopping(),
    };
    tasks.spawn_vital_fallible("identity", renewer.run(current));
    Ok(Identity {
        credentials,
        last_error,
    })
}

fn load(store: &IdentityStore, settings: &IdentitySettings) -> Option<Credentials> {
    let loaded = match store.load() {
        Ok(loaded) => loaded?,
        Err(error) => {
            warn!(
                error = &error as &dyn std::error::Error,
                "cannot load the stored identity; ignoring it"
            );
            return None;
        }
    };
    // Another workload's certificate may lie here after a change of the configuration.
    match validate_identity(&loaded.identity, "stored certificate", settings) {
        Ok(_) => Some(loaded),
        Err(error) => {
            warn!(%error, "ignoring the stored certificate");
            None
        }
    }
}

struct Renewer {
    settings: IdentitySettings,
    store: IdentityStore,
    credentials_tx: watch::Sender<Option<Arc<Credentials>>>,
    error_tx: watch::Sender<Option<String>>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    /// The roots of this state of the mesh could not be used.
    rejected_version: MeshVersion,
    /// Until then nothing is renewed, and how long that is the next time.
    throttled_until: Instant,
    throttle: Backoff,
    /// When the disk is tried again, as it has refused what is in force, and how long that is the next time.
    store_retry_at: Option<Instant>,
    store_backoff: Backoff,
    /// What is being stored, beside the thread that serves: a disk that stands still would hold up all traffic.
    store_task: Option<JoinHandle<Result<(), StoreError>>>,
    stopping: tokio_util::sync::CancellationToken,
}

impl Renewer {
    async fn run(mut self, current: Option<Arc<Credentials>>) -> Result<(), IdentityError> {
        let stopping = self.stopping.clone();
        tokio::select! {
            () = stopping.cancelled() => {
                // What it stores may be all that the next process can begin with.
                if let Some(store_task) = self.store_task {
                    store_task.await.ok();
                }
                Ok(())
            }
            result = self.renewal_loop(current) => result,
        }
    }

    async fn renewal_loop(
        &mut self,
        current: Option<Arc<Credentials>>,
    ) -> Result<(), IdentityError> {
        let mut current = match current {
            Some(current) => current,
            None => {
                let joined = self.first_certificate().await?;
                self.install(joined).await
            }
        };
        loop {
            current = match self.next_trigger(&current).await {
                RenewalTrigger::Scheduled => self.renew_or_update_roots(&current).await?,
                RenewalTrigger::Roots(update) => self.update_roots(&current, update).await,
            };
        }
    }

    /// Where this host's clock is ahead a certificate is due as soon as it comes, and so is the next. Each is a record that controllers keep.
    fn throttle_if_due(&mut self, renewed: &Credentials) {
        match renewed.renew_at > now() {
            true => self.throttle.reset(),
            false => self.throttled_until = Instant::now() + self.throttle.next_delay(),
        }
    }

    /// Renews the certificate. That may take long, and other roots do not wait for it: peers show them soon after they were told of.
    async fn renew_or_update_roots(
        &mut self,
        current: &Arc<Credentials>,
    ) -> Result<Arc<Credentials>, IdentityError> {
        let (mut snapshots, rejected_version) = (self.snapshots.clone(), self.rejected_version);
        let update = async {
            loop {
                if let Some(update) =
                    newer_roots(&snapshots.borrow_and_update(), current, rejected_version)
                {
                    return update;
                }
                if snapshots.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        let update = tokio::select! {
            renewed = self.renew(current) => {
                let renewed = renewed?;
                self.throttle_if_due(&renewed);
                return Ok(self.install(renewed).await);
            }
            update = update => update,
        };
        Ok(self.update_roots(current, update).await)
    }

    /// Waits until the certificate is to be renewed or the roots have changed.
    async fn next_trigger(&mut self, current: &Arc<Credentials>) -> RenewalTrigger {
        loop {
            let update = newer_roots(
                &self.snapshots.borrow_and_update(),
                current,
                self.rejected_version,
            );
            if let Some(update) = update {
                return RenewalTrigger::Roots(update);
            }
            if self.store_retry_at.is_some_and(|at| at <= Instant::now()) {
                self.persist(current).await;
            }
            let remaining = u64::try_from(current.renew_at - now()).unwrap_or(0);
            let throttled_for = self
                .throttled_until
                .saturating_duration_since(Instant::now());
            let remaining = Duration::from_secs(remaining).max(throttled_for);
            if remaining.is_zero() {
                return RenewalTrigger::Scheduled;
            }
            let until_stored = self
                .store_retry_at
                .map_or(MAX_SLEEP, |at| at.saturating_duration_since(Instant::now()));
            let sleep = remaining.min(MAX_SLEEP).min(until_stored);
            tokio::select! {
                () = tokio::time::sleep(sleep) => {}
                changed = self.snapshots.changed() => {
                    if changed.is_err() {
                        // Nobody will tell of roots any more, only time is left.
                        tokio::time::sleep(sleep).await;
                    }
                }
            }
        }
    }

    async fn update_roots(
        &mut self,
        current: &Arc<Credentials>,
        update: TrustBundleUpdate,
    ) -> Arc<Credentials> {
        let mut parts = current.to_parts();
        (parts.roots, parts.roots_version) = (update.roots, update.version);
        match Credentials::new(parts) {
            Ok(changed) => {
                info!(roots = changed.roots.len(), "trust roots updated");
                self.install(changed).await
            }
            Err(error) => {
                self.log_rejected_roots(&error);
                self.rejected_version = update.version;
                Arc::clone(current)
            }
        }
    }

    fn log_rejected_roots(&self, error: &CredentialError) {
        warn!(
            error = error as &dyn std::error::Error,
            "cannot use the new trust roots; keeping the previous ones"
        );
    }

    /// Asks every controller again and again. A certificate that has ended and is renewed by nobody is replaced by joining, if there is a way to; a pod's
    /// as soon as its key is not enough.
    async fn renew(&self, current: &Credentials) -> Result<Credentials, IdentityError> {
        let requested = requested_id(&self.settings, Some(current), None)?;
        // One for all attempts: where an answer is lost, the newer certificate on record is for this key, and not somebody else's.
        let key = PrivateKey::generate()?;
        let mut backoff = Backoff::new(RENEW_BACKOFF.0, RENEW_BACKOFF.1);
        let mut expired_backoff = Backoff::new(JOIN_BACKOFF.0, JOIN_BACKOFF.1);
        loop {
            let is_expired = now() >= current.not_after;
            let (mut rejection, mut unauthenticated) = (None, false);
            for controller in self.settings.controllers.shuffled().await {
                match issue::renew(&controller, current, is_expired, &requested, &key).await {
                    Ok(issued) => return Ok(issued),
                    Err(error) => {
                        let qualifier = if is_expired { "expired " } else { "" };
                        warn!(
                            error = &error as &dyn std::error::Error,
                            not_after = %rfc3339(current.not_after),
                            "cannot renew the {qualifier}certificate yet"
                        );
                        if error.is_rejection() {
                            rejection = Some(error.to_string());
                        }
                        unauthenticated |= error.is_unauthenticated();
                    }
                }
            }
            let is_rejected = rejection.is_some();
            if is_expired {
                self.credentials_tx.send_replace(None);
                if is_rejected {
                    self.error_tx.send_replace(rejection);
                }
            }
            // A controller that does not know a pod takes its key for a stolen one; the API server knows better.
            let should_rejoin =
                unauthenticated && matches!(self.settings.join_method, JoinMethod::Pod(_));
            if is_expired || should_rejoin {
                let joined = self.rejoin(current, is_rejected && is_expired, &key);
                if let Some(joined) = joined.await? {
                    return Ok(joined);
                }
            }
            match is_rejected {
                // Time may lift it (a restored revocation, a clock), haste will not.
                true => {
                    self.wait_for_new_token(self.settings.join_method.token().ok())
                        .await
                }
                false if is_expired => tokio::time::sleep(expired_backoff.next_delay()).await,
                false => tokio::time::sleep(backoff.next_delay()).await,
            }
        }
    }

    /// Tries again later where the disk refuses, or takes its time: controllers renew no certificate that has ended if its workload has a newer one, so
    /// that after a restart the one before may be of no use.
    async fn persist(&mut self, credentials: &Arc<Credentials>) {
        // One after the other. What the disk has not taken so far may be the certificate before.
        let is_stale = self.store_task.is_some();
        let store_task = self.store_task.get_or_insert_with(|| {
            let (store, credentials) = (self.store.clone(), Arc::clone(credentials));
            spawn_blocking(move || store.save(&credentials))
        });
        let Ok(outcome) = timeout(STORE_TIMEOUT, store_task).await else {
            self.store_retry_at = Some(Instant::now() + self.store_backoff.next_delay());
            return;
        };
        self.store_task = None;
        self.store_retry_at = match outcome.unwrap_or(Ok(())) {
            Ok(()) if is_stale => Some(Instant::now()),
            Ok(()) => {
                self.store_backoff.reset();
                None
            }
            Err(error) => {
                warn!(
                    error = &error as &dyn std::error::Error,
                    "cannot save the certificate; a restart will need a reachable controller"
                );
                Some(Instant::now() + self.store_backoff.next_delay())
            }
        };
    }

    async fn install(&mut self, credentials: Credentials) -> Arc<Credentials> {
        let credentials = Arc::new(credentials);
        self.error_tx.send_replace(None);
        self.persist(&credentials).await;
        info!(
            identity = %credentials.identity,
            not_after = %rfc3339(credentials.not_after),
            renew_at = %rfc3339(credentials.renew_at),
            "using a new certificate"
        );
        self.credentials_tx
            .send_replace(Some(Arc::clone(&credentials)));
        credentials
    }
}

/// What is to be done.
enum RenewalTrigger {
    Scheduled,
    Roots(TrustBundleUpdate),
}

/// Roots that the control plane has told of, and of which state of the mesh they are.
struct TrustBundleUpdate {
    roots: Vec<CertificateDer<'static>>,
    version: MeshVersion,
}

/// Other roots that were told of later than those in force, and than those that cannot be used. A certificate comes with roots, too: of a controller that
/// lags, or newer than what was stored here. Once the certificate has ended the next one comes first: a join token that is on its way is good once.
fn newer_roots(
    snapshot: &Snapshot,
    current: &Credentials,
    rejected_version: MeshVersion,
) -> Option<TrustBundleUpdate> {
    let version = MeshVersion {
        incarnation: snapshot.incarnation,
        index: snapshot.index,
    };
    let update = snapshot.roots.get(&current.trust_domain)?;
    let roots = update
        .certificates
        .iter()
        .cloned()
        .map(CertificateDer::from);
    let roots: Vec<_> = roots.collect();
    let differs = !roots.is_empty() && roots != current.roots;
    let is_newer = version > current.roots_version.max(rejected_version);
    let is_valid = now() < current.not_after;
    (differs && is_newer && is_valid).then_some(TrustBundleUpdate { roots, version })
}

/// Formats Unix seconds for the log. A time that is out of range stays a number.
fn rfc3339(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds)
        .map_or_else(|_| seconds.to_string(), |time| time.to_string())
}

/// Seconds since the epoch, as certificates say when they end.
pub(crate) fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
    })
}
