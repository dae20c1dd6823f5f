//! Keeps the workload's certificate alive: loads it, joins, renews in time, follows the roots, and publishes each change.

mod join;

use super::bootstrap::Joining;
use super::credentials::{CredentialError, Credentials};
use super::issue::{self, JoinFailure};
use super::key::{KeyError, PrivateKey};
use super::requested_id::{check, wanted};
use super::store::{StoreError, Stored};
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
const RENEW_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// The same where there is no good certificate: somebody waits for it.
const JOIN_PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));
/// The longest sleep: timers stand still while a host sleeps, the certificate's end does not.
const LONGEST_SLEEP: Duration = Duration::from_secs(30);
/// Between attempts to store a certificate: a full disk, most of all.
const STORE_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// How long a certificate waits for the disk. Then it is in force all the same.
const STORE_LIMIT: Duration = Duration::from_secs(1);

/// What the identity is made from.
#[derive(Debug)]
pub struct Settings {
    /// Whom to ask.
    pub controllers: Controllers,
    /// For the first certificate.
    pub joining: Joining,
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
    #[error("the {what} is for {identity}, but the configuration requires {expected}")]
    Mismatch {
        /// `join token` or `stored certificate`.
        what: &'static str,
        /// What it names.
        identity: String,
        /// What the configuration says.
        expected: String,
    },
    /// The token cannot be read.
    #[error("there is no usable join token: {0}")]
    Token(String),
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
    trouble: watch::Receiver<Option<String>>,
}

impl Identity {
    /// What a test puts in force.
    #[cfg(test)]
    pub(crate) fn for_test(credentials: watch::Receiver<Option<Arc<Credentials>>>) -> Self {
        let (_, trouble) = watch::channel(None);
        Self {
            credentials,
            trouble,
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
    pub fn trouble(&self) -> watch::Receiver<Option<String>> {
        self.trouble.clone()
    }

    /// Waits for the first certificate.
    pub async fn first(&mut self) -> Arc<Credentials> {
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
    settings: Settings,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    tasks: &Tasks,
) -> Result<Identity, IdentityError> {
    let stored = Stored::new(&settings.directory);
    let current = load(&stored, &settings).map(Arc::new);
    if let Joining::Once(token) = &settings.joining {
        wanted(&settings, current.as_deref(), token.as_ref())?;
    }
    let valid = current.clone().filter(|current| now() < current.not_after);
    match (&valid, &current) {
        (Some(valid), _) => {
            info!(identity = %valid.identity, not_after = %rfc3339(valid.not_after), "using the stored certificate");
        }
        (None, Some(ended)) => {
            info!(identity = %ended.identity, not_after = %rfc3339(ended.not_after), "the stored certificate has expired; a controller may still renew it");
        }
        (None, None) => {}
    }
    let (publish, credentials) = watch::channel(valid);
    let (explain, trouble) = watch::channel(None);
    let keeper = Keeper {
        settings,
        stored,
        publish,
        explain,
        snapshots,
        unusable: MeshVersion::default(),
        rests_until: Instant::now(),
        rest: Backoff::new(RENEW_PAUSE.0, RENEW_PAUSE.1),
        store_at: None,
        store_pause: Backoff::new(STORE_PAUSE.0, STORE_PAUSE.1),
        storing: None,
        stopping: tasks.stopping(),
    };
    tasks.vital_or("identity", keeper.keep(current));
    Ok(Identity {
        credentials,
        trouble,
    })
}

fn load(stored: &Stored, settings: &Settings) -> Option<Credentials> {
    let loaded = match stored.load() {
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
    match check(&loaded.identity, "stored certificate", settings) {
        Ok(_) => Some(loaded),
        Err(error) => {
            warn!(%error, "ignoring the stored certificate");
            None
        }
    }
}

struct Keeper {
    settings: Settings,
    stored: Stored,
    publish: watch::Sender<Option<Arc<Credentials>>>,
    explain: watch::Sender<Option<String>>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
    /// The roots of this state of the mesh could not be used.
    unusable: MeshVersion,
    /// Until then nothing is renewed, and how long that is the next time.
    rests_until: Instant,
    rest: Backoff,
    /// When the disk is tried again, as it has refused what is in force, and how long that is the next time.
    store_at: Option<Instant>,
    store_pause: Backoff,
    /// What is being stored, beside the thread that serves: a disk that stands still would hold up all traffic.
    storing: Option<JoinHandle<Result<(), StoreError>>>,
    stopping: tokio_util::sync::CancellationToken,
}

impl Keeper {
    async fn keep(mut self, current: Option<Arc<Credentials>>) -> Result<(), IdentityError> {
        let stopping = self.stopping.clone();
        tokio::select! {
            () = stopping.cancelled() => {
                // What it stores may be all that the next process can begin with.
                if let Some(storing) = self.storing {
                    storing.await.ok();
                }
                Ok(())
            }
            end = self.work(current) => end,
        }
    }

    async fn work(&mut self, current: Option<Arc<Credentials>>) -> Result<(), IdentityError> {
        let mut current = match current {
            Some(current) => current,
            None => {
                let joined = self.first().await?;
                self.put_in_force(joined).await
            }
        };
        loop {
            current = match self.due(&current).await {
                Due::Renewal => self.renew_in_time(&current).await?,
                Due::Roots(told) => self.trust(&current, told).await,
            };
        }
    }

    /// Where this host's clock is ahead a certificate is due as soon as it comes, and so is the next. Each is a record that controllers keep.
    fn pace(&mut self, renewed: &Credentials) {
        match renewed.renew_at > now() {
            true => self.rest.reset(),
            false => self.rests_until = Instant::now() + self.rest.pause(),
        }
    }

    /// Renews the certificate. That may take long, and other roots do not wait for it: peers show them soon after they were told of.
    async fn renew_in_time(
        &mut self,
        current: &Arc<Credentials>,
    ) -> Result<Arc<Credentials>, IdentityError> {
        let (mut snapshots, unusable) = (self.snapshots.clone(), self.unusable);
        let told = async {
            loop {
                if let Some(told) = later_roots(&snapshots.borrow_and_update(), current, unusable) {
                    return told;
                }
                if snapshots.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        };
        let told = tokio::select! {
            renewed = self.renew(current) => {
                let renewed = renewed?;
                self.pace(&renewed);
                return Ok(self.put_in_force(renewed).await);
            }
            told = told => told,
        };
        Ok(self.trust(current, told).await)
    }

    /// Waits until the certificate is to be renewed or the roots have changed.
    async fn due(&mut self, current: &Arc<Credentials>) -> Due {
        loop {
            let told = later_roots(&self.snapshots.borrow_and_update(), current, self.unusable);
            if let Some(told) = told {
                return Due::Roots(told);
            }
            if self.store_at.is_some_and(|at| at <= Instant::now()) {
                self.store(current).await;
            }
            let left = u64::try_from(current.renew_at - now()).unwrap_or(0);
            let rest = self.rests_until.saturating_duration_since(Instant::now());
            let left = Duration::from_secs(left).max(rest);
            if left.is_zero() {
                return Due::Renewal;
            }
            let until_stored = self.store_at.map_or(LONGEST_SLEEP, |at| {
                at.saturating_duration_since(Instant::now())
            });
            let sleep = left.min(LONGEST_SLEEP).min(until_stored);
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

    async fn trust(&mut self, current: &Arc<Credentials>, told: Told) -> Arc<Credentials> {
        let mut parts = current.parts();
        (parts.roots, parts.roots_version) = (told.roots, told.version);
        match Credentials::new(parts) {
            Ok(changed) => {
                info!(roots = changed.roots.len(), "trust roots updated");
                self.put_in_force(changed).await
            }
            Err(error) => {
                self.report(&error);
                self.unusable = told.version;
                Arc::clone(current)
            }
        }
    }

    fn report(&self, error: &CredentialError) {
        warn!(
            error = error as &dyn std::error::Error,
            "cannot use the new trust roots; keeping the previous ones"
        );
    }

    /// Asks every controller again and again. A certificate that has ended and is renewed by nobody is replaced by joining, if there is a way to; a pod's
    /// as soon as its key is not enough.
    async fn renew(&self, current: &Credentials) -> Result<Credentials, IdentityError> {
        let wanted = wanted(&self.settings, Some(current), None)?;
        // One for all attempts: where an answer is lost, the newer certificate on record is for this key, and not somebody else's.
        let key = PrivateKey::generate()?;
        let mut backoff = Backoff::new(RENEW_PAUSE.0, RENEW_PAUSE.1);
        let mut after_the_end = Backoff::new(JOIN_PAUSE.0, JOIN_PAUSE.1);
        loop {
            let ended = now() >= current.not_after;
            let (mut refusal, mut unproved) = (None, false);
            for controller in self.settings.controllers.shuffled().await {
                match issue::renew(&controller, current, ended, &wanted, &key).await {
                    Ok(issued) => return Ok(issued),
                    Err(error) => {
                        let so_far = if ended { "expired " } else { "" };
                        warn!(
                            error = &error as &dyn std::error::Error,
                            not_after = %rfc3339(current.not_after),
                            "cannot renew the {so_far}certificate yet"
                        );
                        if error.refused() {
                            refusal = Some(error.to_string());
                        }
                        unproved |= error.unproved();
                    }
                }
            }
            let refused = refusal.is_some();
            if ended {
                self.publish.send_replace(None);
                if refused {
                    self.explain.send_replace(refusal);
                }
            }
            // A controller that does not know a pod takes its key for a stolen one; the API server knows better.
            let is_doubted = unproved && matches!(self.settings.joining, Joining::Pod(_));
            if ended || is_doubted {
                let joined = self.join_instead(current, refused && ended, &key);
                if let Some(joined) = joined.await? {
                    return Ok(joined);
                }
            }
            match refused {
                // Time may lift it (a restored revocation, a clock), haste will not.
                true => self.another_token(self.settings.joining.token().ok()).await,
                false if ended => tokio::time::sleep(after_the_end.pause()).await,
                false => tokio::time::sleep(backoff.pause()).await,
            }
        }
    }

    /// Tries again later where the disk refuses, or takes its time: controllers renew no certificate that has ended if its workload has a newer one, so
    /// that after a restart the one before may be of no use.
    async fn store(&mut self, credentials: &Arc<Credentials>) {
        // One after the other. What the disk has not taken so far may be the certificate before.
        let is_behind = self.storing.is_some();
        let storing = self.storing.get_or_insert_with(|| {
            let (stored, credentials) = (self.stored.clone(), Arc::clone(credentials));
            spawn_blocking(move || stored.save(&credentials))
        });
        let Ok(outcome) = timeout(STORE_LIMIT, storing).await else {
            self.store_at = Some(Instant::now() + self.store_pause.pause());
            return;
        };
        self.storing = None;
        self.store_at = match outcome.unwrap_or(Ok(())) {
            Ok(()) if is_behind => Some(Instant::now()),
            Ok(()) => {
                self.store_pause.reset();
                None
            }
            Err(error) => {
                warn!(
                    error = &error as &dyn std::error::Error,
                    "cannot save the certificate; a restart will need a reachable controller"
                );
                Some(Instant::now() + self.store_pause.pause())
            }
        };
    }

    async fn put_in_force(&mut self, credentials: Credentials) -> Arc<Credentials> {
        let credentials = Arc::new(credentials);
        self.explain.send_replace(None);
        self.store(&credentials).await;
        info!(
            identity = %credentials.identity,
            not_after = %rfc3339(credentials.not_after),
            renew_at = %rfc3339(credentials.renew_at),
            "using a new certificate"
        );
        self.publish.send_replace(Some(Arc::clone(&credentials)));
        credentials
    }
}

/// What is to be done.
enum Due {
    Renewal,
    Roots(Told),
}

/// Roots that the control plane has told of, and of which state of the mesh they are.
struct Told {
    roots: Vec<CertificateDer<'static>>,
    version: MeshVersion,
}

/// Other roots that were told of later than those in force, and than those that cannot be used. A certificate comes with roots, too: of a controller that
/// lags, or newer than what was stored here. Once the certificate has ended the next one comes first: a join token that is on its way is good once.
fn later_roots(snapshot: &Snapshot, current: &Credentials, unusable: MeshVersion) -> Option<Told> {
    let version = MeshVersion {
        incarnation: snapshot.incarnation,
        index: snapshot.index,
    };
    let told = snapshot.roots.get(&current.trust_domain)?;
    let roots = told.certificates.iter().cloned().map(CertificateDer::from);
    let roots: Vec<_> = roots.collect();
    let is_other = !roots.is_empty() && roots != current.roots;
    let is_later = version > current.roots_version.max(unusable);
    let is_good = now() < current.not_after;
    (is_other && is_later && is_good).then_some(Told { roots, version })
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
