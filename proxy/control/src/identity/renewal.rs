//! Certificate renewal. Loads or obtains the workload's certificate, renews it before it expires,
//! tracks the trust roots, and publishes each change.

mod join;
mod new_token;
mod readmission;

use self::new_token::NewToken;
use self::readmission::Readmission;
use super::bootstrap::JoinMethod;
use super::credentials::Credentials;
use super::issue::{self, JoinFailure};
use super::key::{KeyError, PrivateKey};
use super::lockout::Lockout;
use super::requested_id::{requested_id, validate_identity};
use super::store::{IdentityStore, StoreError};
use crate::controllers::Controllers;
use maille_process::logging::error_chain;
use proxy_core::util::supervise::Tasks;
use proxy_rules::snapshot::{Roots, Snapshot};
use rustls::pki_types::CertificateDer;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, timeout};
use tracing::{info, warn};
use xds_api::backoff::Backoff;
use xds_api::mesh_version::MeshVersion;

/// Backoff between renewal attempts. A due certificate has hours left, and an election takes a
/// second.
const RENEW_BACKOFF: Backoff = Backoff::jittered(Duration::from_secs(1), Duration::from_secs(60));
/// Backoff without a valid certificate, while the workload is waiting for one.
const JOIN_BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(100), Duration::from_secs(5));
/// Bounds a sleep, because timers stop while a host is suspended but certificates still expire.
pub(super) const MAX_SLEEP: Duration = Duration::from_secs(30);
/// Backoff between attempts to persist a certificate, mostly for a full disk.
const STORE_BACKOFF: Backoff = Backoff::jittered(Duration::from_secs(1), Duration::from_secs(60));
/// The delay before a renewal for a changed trust domain. It spreads the requests of a whole mesh.
const DOMAIN_CHANGE_DELAY: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(5);
/// How long to wait for the disk before using a new certificate anyway.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// The settings for obtaining the workload's identity.
#[derive(Debug)]
pub struct IdentitySettings {
    /// The controllers that issue certificates.
    pub controllers: Controllers,
    /// How to obtain the first certificate.
    pub join_method: JoinMethod,
    /// The file with the JWT that the join token requires.
    pub jwt_file: Option<PathBuf>,
    /// The required trust domain. `None` accepts that of the token or the stored certificate.
    pub trust_domain: Option<String>,
    /// The required namespace.
    pub namespace: String,
    /// The required service account. `None` accepts that of the token or the stored certificate.
    pub service_account: Option<String>,
    /// `<namespace>/<workload>`.
    pub workload: String,
    /// The directory that stores the identity. It must exist.
    pub directory: PathBuf,
}

/// The reason why the workload cannot obtain an identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// There is neither a stored certificate nor a join token.
    #[error(
        "there is no certificate in {directory} and no join token; create a token with `maille token create` and set joinToken or joinTokenFile"
    )]
    NoToken {
        /// The directory that was searched.
        directory: PathBuf,
    },
    /// The token or the certificate is for another identity.
    #[error("the {origin} is for {identity}, but the configuration requires {expected}")]
    Mismatch {
        /// `join token` or `stored certificate`.
        origin: &'static str,
        /// The identity that was found.
        identity: String,
        /// The identity that the configuration requires.
        expected: String,
    },
    /// The token cannot be read.
    #[error("there is no usable join token: {0}")]
    TokenUnreadable(String),
    /// The controllers rejected the join.
    #[error(transparent)]
    Join(#[from] JoinFailure),
    /// Generating the key failed.
    #[error(transparent)]
    Key(#[from] KeyError),
}

/// A handle to the workload's current identity. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Identity {
    credentials: watch::Receiver<Option<Arc<Credentials>>>,
    last_error: watch::Receiver<Option<String>>,
    /// The credentials that were on disk at startup, even if they had expired.
    stored: Weak<Credentials>,
    lockout: watch::Sender<Option<Lockout>>,
    has_rejoined: Arc<AtomicBool>,
    is_joining_again: watch::Receiver<bool>,
}

impl Identity {
    /// Creates an identity whose credentials a test controls.
    #[cfg(any(test, feature = "testing"))]
    pub fn for_test(credentials: watch::Receiver<Option<Arc<Credentials>>>) -> Self {
        let (_, last_error) = watch::channel(None);
        Self {
            credentials,
            last_error,
            stored: Weak::new(),
            lockout: watch::Sender::default(),
            has_rejoined: Arc::default(),
            is_joining_again: watch::channel(false).1,
        }
    }

    /// Subscribes to the credentials. The value is `None` while there is no valid certificate.
    pub fn credentials(&self) -> watch::Receiver<Option<Arc<Credentials>>> {
        self.credentials.clone()
    }

    /// Returns the current credentials.
    pub fn current(&self) -> Option<Arc<Credentials>> {
        self.credentials.borrow().clone()
    }

    /// Returns whether these are the credentials that were on disk at startup.
    pub fn is_stored(&self, credentials: &Arc<Credentials>) -> bool {
        self.stored.as_ptr() == Arc::as_ptr(credentials)
    }

    /// Reports that all controllers refuse the current certificate, or that one has accepted it.
    pub fn set_lockout(&self, lockout: Option<Lockout>) {
        self.lockout.send_replace(lockout);
    }

    /// Returns whether the workload has joined again since the last call. The mesh's versions may
    /// then be unrelated to those that it has seen.
    pub fn take_rejoined(&self) -> bool {
        self.has_rejoined.swap(false, Ordering::SeqCst)
    }

    /// Subscribes to the reason why there is no usable certificate, if that needs an operator.
    pub fn last_error(&self) -> watch::Receiver<Option<String>> {
        self.last_error.clone()
    }

    /// Waits until a new join token has been tried, which may change what the host can register.
    pub(crate) async fn wait_for_join(&mut self) {
        drop(
            self.is_joining_again
                .wait_for(|is_joining| !is_joining)
                .await,
        );
    }

    /// Waits for the first certificate.
    pub async fn wait_for_credentials(&mut self) -> Arc<Credentials> {
        loop {
            if let Some(credentials) = self.credentials.borrow_and_update().clone() {
                return credentials;
            }
            if self.credentials.changed().await.is_err() {
                // The task has exited, so the supervisor stops the process.
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Loads the stored identity and starts the renewal task. `snapshots` supplies trust root updates.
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
            info!(identity = valid.certified_identity(), not_after = %rfc3339(valid.not_after), "using the stored certificate");
        }
        (None, Some(expired)) => {
            info!(identity = %expired.identity, not_after = %rfc3339(expired.not_after), "the stored certificate has expired; a controller may still renew it");
        }
        (None, None) => {}
    }
    let stored = current.as_ref().map_or_else(Weak::new, Arc::downgrade);
    let (credentials_tx, credentials) = watch::channel(valid);
    let (error_tx, last_error) = watch::channel(None);
    let settings = Arc::new(settings);
    let new_token = NewToken::new(Arc::clone(&settings), current.as_deref());
    let identity = Identity {
        is_joining_again: new_token.pending(),
        credentials,
        last_error,
        stored,
        lockout: watch::Sender::default(),
        has_rejoined: Arc::default(),
    };
    let renewer = Renewer {
        settings,
        identity: identity.clone(),
        store,
        credentials_tx,
        error_tx,
        snapshots,
        ignored_roots: Weak::new(),
        throttled_until: Instant::now(),
        throttle: RENEW_BACKOFF,
        store_retry_at: None,
        store_backoff: STORE_BACKOFF,
        store_task: None,
        stopping: tasks.stopping(),
    };
    tasks.spawn_vital_fallible("identity", renewer.run(current, new_token));
    Ok(identity)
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
    // After a configuration change, the stored certificate may be another workload's.
    match validate_identity(&loaded.identity, "stored certificate", settings) {
        Ok(_) => Some(loaded),
        Err(error) => {
            warn!(%error, "ignoring the stored certificate");
            None
        }
    }
}

struct Renewer {
    settings: Arc<IdentitySettings>,
    identity: Identity,
    store: IdentityStore,
    credentials_tx: watch::Sender<Option<Arc<Credentials>>>,
    error_tx: watch::Sender<Option<String>>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    /// Roots that are unusable, or from before the workload joined again.
    ignored_roots: Weak<Roots>,
    /// The earliest time of the next renewal.
    throttled_until: Instant,
    throttle: Backoff,
    /// When to retry after a failure to persist the current credentials.
    store_retry_at: Option<Instant>,
    store_backoff: Backoff,
    /// The write in progress. It runs on a blocking thread, so that a stalled disk cannot block
    /// traffic.
    store_task: Option<JoinHandle<Result<(), StoreError>>>,
    stopping: tokio_util::sync::CancellationToken,
}

impl Renewer {
    async fn run(
        mut self,
        current: Option<Arc<Credentials>>,
        new_token: NewToken,
    ) -> Result<(), IdentityError> {
        let stopping = self.stopping.clone();
        tokio::select! {
            () = stopping.cancelled() => {
                // Finish the write, because the next process may have nothing else to start from.
                if let Some(store_task) = self.store_task {
                    store_task.await.ok();
                }
                Ok(())
            }
            result = self.renewal_loop(current, new_token) => result,
        }
    }

    async fn renewal_loop(
        &mut self,
        current: Option<Arc<Credentials>>,
        mut new_token: NewToken,
    ) -> Result<(), IdentityError> {
        let mut current = match current {
            Some(current) => current,
            None => {
                let joined = self.first_certificate().await?;
                self.install(joined).await
            }
        };
        let mut readmission = Readmission::new(
            self.settings.clone(),
            self.identity.lockout.subscribe(),
            self.error_tx.clone(),
        );
        loop {
            let update = async {
                match self.next_trigger(&current).await {
                    RenewalTrigger::Scheduled => self.renew_or_update_roots(&current).await,
                    RenewalTrigger::Roots(update) => Ok(self.update_roots(&current, update).await),
                }
            };
            current = tokio::select! {
                updated = update => updated?,
                joined = readmission.run(&current) => {
                    self.forget_history();
                    self.install(joined?).await
                }
                joined = new_token.run(&current) => {
                    self.forget_history();
                    let installed = self.install(joined?).await;
                    new_token.finish();
                    installed
                }
            };
        }
    }

    /// Keeps the configuration from before a join from overruling that of the joined mesh.
    fn forget_history(&mut self) {
        self.ignored_roots = self
            .snapshots
            .borrow()
            .roots
            .values()
            .next()
            .map_or_else(Weak::new, Arc::downgrade);
        self.identity.has_rejoined.store(true, Ordering::SeqCst);
    }

    /// Uses a certificate again that had only seemed expired, because the clock was ahead.
    fn reinstate_if_valid(&self, current: &Arc<Credentials>) {
        if self.credentials_tx.borrow().is_none() && now() < current.not_after {
            info!("the clock was set back, and the certificate is valid again");
            self.credentials_tx.send_replace(Some(Arc::clone(current)));
        }
    }

    /// Backs off if a new certificate is already due, as happens when the host's clock is ahead.
    /// The controllers store a record of every issuance.
    fn throttle_if_due(&mut self, renewed: &Credentials) {
        if renewed.renew_at > now() {
            self.throttle.reset();
        } else {
            self.throttled_until = Instant::now() + self.throttle.next_delay();
        }
    }

    /// Renews the certificate, unless new roots arrive first. Renewal may take long, and peers
    /// start to use new roots soon after they are announced.
    async fn renew_or_update_roots(
        &mut self,
        current: &Arc<Credentials>,
    ) -> Result<Arc<Credentials>, IdentityError> {
        let (mut snapshots, ignored) = (self.snapshots.clone(), self.ignored_roots.clone());
        let update = async {
            loop {
                if let Some(update) = newer_roots(&snapshots.borrow_and_update(), current, &ignored)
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

    /// Waits until renewal is due or the roots change.
    async fn next_trigger(&mut self, current: &Arc<Credentials>) -> RenewalTrigger {
        let mut renew_early_at = None;
        loop {
            self.reinstate_if_valid(current);

            let update = newer_roots(
                &self.snapshots.borrow_and_update(),
                current,
                &self.ignored_roots,
            );
            if let Some(update) = update {
                return RenewalTrigger::Roots(update);
            }
            if self.store_retry_at.is_some_and(|at| at <= Instant::now()) {
                self.persist(current).await;
            }
            let remaining = u64::try_from(current.renew_at - now()).unwrap_or(0);
            let until = |at: Instant| at.saturating_duration_since(Instant::now());
            let mut remaining = Duration::from_secs(remaining);
            if has_former_domain(&self.snapshots.borrow(), current) {
                let delayed = || Instant::now() + rand::random_range(DOMAIN_CHANGE_DELAY);
                remaining = remaining.min(until(*renew_early_at.get_or_insert_with(delayed)));
            }
            let remaining = remaining.max(until(self.throttled_until));
            if remaining.is_zero() {
                return RenewalTrigger::Scheduled;
            }
            let until_stored = self.store_retry_at.map_or(MAX_SLEEP, until);
            let sleep = remaining.min(MAX_SLEEP).min(until_stored);
            tokio::select! {
                () = tokio::time::sleep(sleep) => {}
                changed = self.snapshots.changed() => {
                    if changed.is_err() {
                        // No more root updates can arrive, so only the timer is left.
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
                let error = &error as &dyn std::error::Error;
                warn!(
                    error,
                    "cannot use the new trust roots; keeping the previous ones"
                );
                self.ignored_roots = update.source;
                Arc::clone(current)
            }
        }
    }

    /// Retries renewal at all controllers. If the certificate has expired, falls back to joining
    /// again where possible. A pod falls back as soon as its key fails to authenticate it.
    async fn renew(&mut self, current: &Arc<Credentials>) -> Result<Credentials, IdentityError> {
        let requested = requested_id(&self.settings, Some(current), None)?;
        // All attempts use one key. If a response is lost, the newer certificate on record is for
        // this key, and does not look like another holder's.
        let key = PrivateKey::generate()?;
        let mut backoff = RENEW_BACKOFF;
        let mut expired_backoff = JOIN_BACKOFF;
        loop {
            let is_expired = now() >= current.not_after;
            self.reinstate_if_valid(current);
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
                        if is_expired
                            && let Some(lockout) = Lockout::from_error(&error_chain(&error))
                        {
                            // Without a certificate, there is no xDS stream that would report it.
                            self.identity.set_lockout(Some(lockout));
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
            // A controller that does not know a pod treats its key as stolen, but the API server
            // can verify its token.
            let should_rejoin =
                unauthenticated && matches!(self.settings.join_method, JoinMethod::Pod(_));
            if is_expired || should_rejoin {
                let joined = self.rejoin(current, is_rejected && is_expired, &key);
                if let Some(joined) = joined.await? {
                    // A pod also joins again routinely, with no operator's consent to older state.
                    let is_pod = matches!(self.settings.join_method, JoinMethod::Pod(_));
                    if !is_pod || *self.identity.lockout.borrow() == Some(Lockout::OtherMesh) {
                        self.forget_history();
                    }
                    return Ok(joined);
                }
            }
            if is_rejected {
                // A rejection may clear with time (a restored revocation, a clock fix), but not
                // with fast retries.
                let token = self.settings.join_method.token().ok();
                self.wait_for_new_token(token).await;
            } else if is_expired {
                tokio::time::sleep(expired_backoff.next_delay()).await;
            } else {
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }

    /// Persists the credentials, and schedules a retry if the write fails or is slow. Controllers
    /// do not renew an expired certificate if its workload has a newer one, so the previous
    /// certificate may be useless after a restart.
    async fn persist(&mut self, credentials: &Arc<Credentials>) {
        // Writes are serialized. A write that is still pending may be of the previous certificate.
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
        self.identity.set_lockout(None);
        self.error_tx.send_replace(None);
        self.persist(&credentials).await;
        info!(
            identity = credentials.certified_identity(),
            not_after = %rfc3339(credentials.not_after),
            renew_at = %rfc3339(credentials.renew_at),
            "using a new certificate"
        );
        self.credentials_tx
            .send_replace(Some(Arc::clone(&credentials)));
        credentials
    }
}

/// The event that wakes the renewal task.
enum RenewalTrigger {
    Scheduled,
    Roots(TrustBundleUpdate),
}

/// Trust roots from the control plane, with their mesh version.
struct TrustBundleUpdate {
    roots: Vec<CertificateDer<'static>>,
    version: MeshVersion,
    source: Weak<Roots>,
}

/// Returns the snapshot's roots if they differ, and are newer than the current ones and not
/// ignored. The versions matter because a certificate also comes with roots, which may be from a
/// lagging controller, or newer than the cached snapshot.
///
/// Returns `None` once the certificate has expired, so that an update cannot interrupt a request
/// that carries a single-use join token.
fn newer_roots(
    snapshot: &Snapshot,
    current: &Credentials,
    ignored: &Weak<Roots>,
) -> Option<TrustBundleUpdate> {
    let version = MeshVersion {
        incarnation: snapshot.incarnation,
        index: snapshot.index,
    };
    let update = snapshot.roots.get(&current.trust_domain)?;
    let certificates = update.certificates.iter().cloned();
    let roots: Vec<_> = certificates.map(CertificateDer::from).collect();
    let differs = !roots.is_empty() && roots != current.roots;
    let is_newer = version > current.roots_version && ignored.as_ptr() != Arc::as_ptr(update);
    let is_valid = now() < current.not_after;
    (differs && is_newer && is_valid).then_some(TrustBundleUpdate {
        roots,
        version,
        source: Arc::downgrade(update),
    })
}

/// Returns whether the mesh has changed its trust domain since it issued a certificate.
fn has_former_domain(snapshot: &Snapshot, current: &Credentials) -> bool {
    let version = MeshVersion {
        incarnation: snapshot.incarnation,
        index: snapshot.index,
    };
    let roots = snapshot.roots.get(&current.trust_domain);
    let name = roots.and_then(|roots| roots.names.current.as_deref());
    let is_newer = version >= current.roots_version;
    name.is_some_and(|name| is_newer && name != super::trust_domain(current.certified_identity()))
}

/// Formats Unix seconds for the log. A time that is out of range stays a number.
pub(super) fn rfc3339(seconds: i64) -> String {
    jiff::Timestamp::from_second(seconds)
        .map_or_else(|_| seconds.to_string(), |time| time.to_string())
}

/// Returns the time in Unix seconds, the unit of certificate expiry.
pub fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
    })
}
