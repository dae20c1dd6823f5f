//! Keeps the committed keys current while this controller is the leader.
//!
//! Each source has a task of its own, so a failing issuer does not delay the others. A fetch is
//! committed only if its result differs from the state.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prometheus_client::metrics::counter::Counter;
use tokio::sync::{Notify, Semaphore};
use tokio::time::sleep;
use tokio_util::sync::DropGuard;
use tracing::{debug, info, warn};

use super::download::fetch_keys;
use crate::consensus::LeaderConsensus;
use crate::util::rate_limit::{Rate, TokenBucket};
use crate::util::supervise::Stage;
use crate::util::telemetry::Metrics;
use controller_model::kinds::jwt_policy::JwtSettings;
use controller_model::policies::key_sets::{KeySet, KeySource, UpdateKeySet, WITHDRAWN_KEYS};
use controller_model::{Command, Mesh, Proposal, State};
use xds_api::backoff::Backoff;

/// The limit on the fetches of one source that unknown key IDs cause. Any client can invent those.
const REFRESH_RATE: Rate = Rate::new(3, Duration::from_secs(10));
/// The delays after failed fetches.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// Bounds the sockets and the memory of fetches, which all start at once on a new leader.
const MAX_CONCURRENT_FETCHES: usize = 64;
/// The shortest time between two scans of the policies, because the state can change much faster.
const SCAN_INTERVAL: Duration = Duration::from_millis(50);
/// How long new keys may wait for the policy for which they were prefetched.
const UNUSED_GRACE: Duration = Duration::from_secs(30);
/// The limit on a committed error, which can quote a discovery document.
const MAX_ERROR_CHARS: usize = 1024;

/// The leader's fetcher of JWT keys.
#[derive(Debug)]
pub struct KeyRefresher {
    consensus: Arc<dyn LeaderConsensus>,
    author: String,
    /// Empty unless this controller is the leader.
    tasks: Mutex<BTreeMap<KeySource, SourceTask>>,
    permits: Semaphore,
    fetches: Counter,
    failures: Counter,
}

/// The handle of one source's task. Dropping it stops the task.
#[derive(Debug)]
struct SourceTask {
    plan: Arc<FetchPlan>,
    _cancel: DropGuard,
}

/// The inputs of one source's task.
#[derive(Debug)]
struct FetchPlan {
    source: KeySource,
    interval: Duration,
    settings: JwtSettings,
    requested: Notify,
}

impl KeyRefresher {
    /// Starts following the leadership and the policies.
    pub fn start(
        stage: &Stage,
        consensus: Arc<dyn LeaderConsensus>,
        controller: &str,
        metrics: &Metrics,
    ) -> Arc<Self> {
        let refresher = Arc::new(Self {
            consensus,
            author: format!("controller {controller}"),
            tasks: Mutex::default(),
            permits: Semaphore::new(MAX_CONCURRENT_FETCHES),
            fetches: Counter::default(),
            failures: Counter::default(),
        });
        metrics.register(|registry| {
            let (fetches, failures) = (refresher.fetches.clone(), refresher.failures.clone());
            registry.register("jwks_fetches", "Fetches of a JWT issuer's keys", fetches);
            registry.register("jwks_fetch_failures", "Failed fetches of keys", failures);
        });
        stage.spawn_until_stopped("JWT keys", Arc::clone(&refresher).run(stage.clone()));
        refresher
    }

    /// Returns this controller's applied state.
    pub fn state(&self) -> Arc<State> {
        self.consensus.state().borrow().clone()
    }

    /// Requests an early fetch of each source. Returns whether this controller is the leader.
    pub fn request(&self, sources: &[KeySource]) -> bool {
        let tasks = self.tasks();
        for task in sources.iter().filter_map(|source| tasks.get(source)) {
            task.plan.requested.notify_one();
        }
        *self.consensus.leader_watch().borrow()
    }

    fn tasks(&self) -> MutexGuard<'_, BTreeMap<KeySource, SourceTask>> {
        self.tasks.lock()
    }

    async fn run(self: Arc<Self>, stage: Stage) {
        let (mut states, mut leadership) = (self.consensus.state(), self.consensus.leader_watch());
        loop {
            let is_leader = *leadership.borrow_and_update();
            let state = states.borrow_and_update().clone();
            if is_leader {
                for source in self.reconcile(&stage, state.mesh()) {
                    let removal = UpdateKeySet {
                        source,
                        ..UpdateKeySet::default()
                    };
                    self.commit(removal).await;
                }
            } else {
                self.tasks().clear();
            }
            drop(state);
            sleep(SCAN_INTERVAL).await;
            tokio::select! {
                _ = states.changed(), if is_leader => {}
                _ = leadership.changed() => {}
                () = sleep(UNUSED_GRACE), if is_leader => {}
            }
        }
    }

    /// Runs one task for each source. Returns the stored sources that no policy uses.
    fn reconcile(self: &Arc<Self>, stage: &Stage, mesh: &Mesh) -> Vec<KeySource> {
        let (sources, defaults) = (mesh.key_sources(), JwtSettings::default());
        let settings = mesh
            .settings()
            .map_or(&defaults, |entry| &entry.object.spec.jwt);
        let mut tasks = self.tasks();
        tasks.retain(|source, task| {
            sources.get(source) == Some(&task.plan.interval) && task.plan.settings == *settings
        });
        for (source, interval) in &sources {
            if tasks.contains_key(source) {
                continue;
            }
            let plan = Arc::new(FetchPlan {
                source: source.clone(),
                interval: *interval,
                settings: settings.clone(),
                requested: Notify::new(),
            });
            tasks.insert(source.clone(), self.spawn(stage, plan));
        }
        let now = crate::security::pki::now();
        let is_unused = |set: &KeySet| {
            let age = now.abs_diff(set.changed_at.max(set.failing_since));
            set.source.carried_by.is_empty()
                && !sources.contains_key(&set.source)
                && age >= UNUSED_GRACE.as_secs()
        };
        let unused = mesh.key_sets().values().filter(|set| is_unused(set));
        unused.map(|set| set.source.clone()).collect()
    }

    fn spawn(self: &Arc<Self>, stage: &Stage, plan: Arc<FetchPlan>) -> SourceTask {
        let cancel = stage.stopping().child_token();
        let task = SourceTask {
            plan: Arc::clone(&plan),
            _cancel: cancel.clone().drop_guard(),
        };
        let refresher = Arc::clone(self);
        stage.spawn("JWT key source", async move {
            cancel.run_until_cancelled(refresher.follow(&plan)).await;
        });
        task
    }

    /// Fetches a source now, and again after each interval, failure or request.
    async fn follow(&self, plan: &FetchPlan) {
        let (mut backoff, mut requests) = (BACKOFF, TokenBucket::default());
        loop {
            let delay = if self.refresh(plan).await {
                backoff = BACKOFF;
                plan.interval
            } else {
                backoff.next_delay()
            };
            let requested = async {
                plan.requested.notified().await;
                while let Err(wait) = requests.try_acquire(REFRESH_RATE, Instant::now()) {
                    sleep(wait).await;
                }
            };
            tokio::select! {
                () = sleep(delay) => {}
                () = requested => {}
            }
        }
    }

    /// Fetches a source once. Returns whether the state now has its current keys.
    async fn refresh(&self, plan: &FetchPlan) -> bool {
        let permit = self.permits.acquire().await;
        let update = fetch_update(&plan.settings, &plan.source).await;
        drop(permit);
        let is_fetched = update.error.is_empty();
        self.fetches.inc();
        self.failures.inc_by(u64::from(!is_fetched));
        let stored = self.state().mesh().key_sets().get(&plan.source).cloned();
        let has_same_keys = |set: &KeySet| update.jwks.is_empty() || set.jwks == update.jwks;
        if stored.is_some_and(|set| set.error == update.error && has_same_keys(&set)) {
            return is_fetched;
        }
        if is_fetched {
            info!(url = %plan.source.url, "fetched the keys of a JWT issuer");
        } else {
            warn!(failure = ?update.error, "cannot refresh the keys of a JWT issuer");
        }
        self.commit(update).await && is_fetched
    }

    /// Returns whether the update was committed.
    async fn commit(&self, update: UpdateKeySet) -> bool {
        let proposal = proposal(&self.author, update);
        let result = self.consensus.propose_as_leader(proposal).await;
        if let Err(failure) = &result {
            debug!(%failure, "cannot commit the keys of a JWT issuer");
        }
        result.is_ok()
    }
}

/// Fetches a source, and returns the result as the state records it.
pub(super) async fn fetch_update(settings: &JwtSettings, source: &KeySource) -> UpdateKeySet {
    let (jwks, error) = match fetch_keys(settings, source).await {
        Ok(jwks) => (jwks, String::new()),
        Err(error) => {
            let jwks = if error.is_withdrawal() {
                WITHDRAWN_KEYS
            } else {
                ""
            };
            let text = error.to_string().chars().take(MAX_ERROR_CHARS).collect();
            (jwks.to_owned(), text)
        }
    };
    UpdateKeySet {
        source: source.clone(),
        jwks,
        error,
    }
}

pub(super) fn proposal(author: &str, update: UpdateKeySet) -> Proposal {
    Proposal {
        author: author.to_owned(),
        client: String::new(),
        sequence: 0,
        time_millis: 0,
        command: Command::UpdateKeySet(update),
    }
}
