//! Status writer. The leader writes the `.status` of custom resources, debounced and only when it
//! differs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use kube::api::{DynamicObject, Patch, PatchParams};
use kube::{Api, Client};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::sync::watch::error::RecvError;
use tokio::time::Instant;
use tracing::{debug, warn};
use xds_api::maille::v1::Proxy;

use super::queue::StatusQueue;
use super::{GatewayContext, StatusContext, desired_status};
use crate::client::timeout::with_request_timeout;
use crate::client::watch::{WatchedKind, api_resource};
use crate::excluded::ExcludedNamespaces;
use crate::gateways::deployed::DeployedGateways;
use crate::sync::compact::CompactJson;
use crate::sync::resource_index::{ResourceEntries, ResourceEntry};
use crate::sync::resource_metadata::k8s_namespace;
use controller_capabilities::{Audience, LimitedProxies};
use controller_core::util::analysis::{self, AnalysisError};
use controller_core::util::backlog::BACKLOG;
use controller_core::util::telemetry::error_chain;
use controller_model::{Kind, Name, ObjectKey, State};

/// The field manager for server-side apply.
const FIELD_MANAGER: &str = "maille-status";
/// Minimum interval between rounds, so that one deployment causes one status update.
const DEBOUNCE: Duration = Duration::from_millis(500);
/// Interval for polling ACKs while a resource has not converged.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval doubles up to this, so that a hung proxy keeps no controller busy.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(16);
/// The time after which a change checks all statuses, because some also depend on the clock.
const RESYNC_INTERVAL: Duration = Duration::from_secs(600);
/// Limit on concurrent status writes.
const MAX_CONCURRENT: usize = 8;

/// Source of the clients' ACK state and versions.
pub trait AckSource: std::fmt::Debug + Send + Sync {
    /// Returns all connected and expected proxies.
    fn proxies(&self) -> BoxFuture<'_, Vec<Proxy>>;
    /// Like [`Self::proxies`], but may omit those of other workloads.
    fn proxies_of(&self, _workloads: BTreeSet<Name>) -> BoxFuture<'_, Vec<Proxy>> {
        self.proxies()
    }
    /// Returns at least the connected proxies that cannot enforce every policy.
    fn limited_proxies(&self) -> BoxFuture<'_, Vec<Proxy>> {
        self.proxies()
    }
    /// Returns whether all controllers limit their streams, so that running proxies may lack one.
    fn may_reject_proxies(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }
}

/// A resource and its desired status. One round may have an update for every resource.
type StatusUpdate = (ObjectKey, Arc<ResourceEntry>, CompactJson);

/// Writes that had no effect, by resource version: another controller owns conditions in the
/// status, or the API server rejected it (`None`). Retrying before the object changes would loop
/// forever.
type NoOpWrites = BTreeMap<ObjectKey, (Option<String>, Option<Value>)>;

/// The outcome of a status write.
enum PatchResult {
    /// The status was written, or the object has changed since.
    Done,
    NoOp(ObjectKey, Option<String>, Option<Value>),
    /// The write is retried.
    Failed(ObjectKey),
}

/// What one round leaves to the next.
struct Progress {
    queue: StatusQueue,
    no_ops: NoOpWrites,
    polled_at: Instant,
    poll_interval: Duration,
    resynced_at: Instant,
}

impl Progress {
    fn new() -> Self {
        Self {
            queue: StatusQueue::default(),
            no_ops: NoOpWrites::new(),
            polled_at: Instant::now(),
            poll_interval: POLL_INTERVAL,
            resynced_at: Instant::now(),
        }
    }

    /// Returns whether this round must list the proxies, and if so schedules the next poll.
    fn start_poll(&mut self, has_new_wait: bool) -> bool {
        if has_new_wait {
            self.poll_interval = POLL_INTERVAL;
        } else if self.polled_at.elapsed() >= self.poll_interval {
            self.poll_interval = MAX_POLL_INTERVAL.min(self.poll_interval * 2);
        } else {
            return false;
        }
        self.polled_at = Instant::now();
        true
    }
}

/// Status writer for one term.
pub(crate) struct StatusWriter {
    pub(crate) client: Client,
    pub(crate) acks: Arc<dyn AckSource>,
    pub(crate) entries: watch::Receiver<ResourceEntries>,
    pub(crate) states: watch::Receiver<Arc<State>>,
    /// The result of the provisioner's latest round.
    pub(crate) deployed: watch::Receiver<Option<DeployedGateways>>,
    pub(crate) limited: watch::Receiver<Arc<LimitedProxies>>,
    pub(crate) excluded: ExcludedNamespaces,
}

impl StatusWriter {
    /// Writes statuses until the future is dropped.
    pub(crate) async fn run(mut self) {
        self.client = with_request_timeout(&self.client);
        let mut progress = Progress::new();
        loop {
            BACKLOG.wait_for_turn().await;
            // A round that has panicked has lost its queue, so the next starts from nothing.
            let is_complete = self.run_round(&mut progress).await.is_ok();
            tokio::time::sleep(DEBOUNCE).await;
            let needs_poll = progress.queue.needs_poll() || !is_complete;
            let poll_at = needs_poll.then_some(progress.polled_at + progress.poll_interval);
            if self.wait(poll_at).await.is_err() {
                return;
            }
        }
    }

    /// Waits for a change, or until `poll_at`.
    async fn wait(&mut self, poll_at: Option<Instant>) -> Result<(), RecvError> {
        tokio::select! {
            changed = self.entries.changed() => changed?,
            changed = self.states.changed() => changed?,
            // The next round must see these as changed.
            Ok(()) = self.deployed.changed() => self.deployed.mark_changed(),
            Ok(()) = self.limited.changed() => self.limited.mark_changed(),
            () = tokio::time::sleep_until(poll_at.unwrap_or_else(Instant::now)), if poll_at.is_some() => {}
        }
        Ok(())
    }

    /// Writes the statuses that the changes since the last round have outdated.
    async fn run_round(&mut self, progress: &mut Progress) -> Result<(), AnalysisError> {
        let entries = self.entries.borrow_and_update().clone();
        let state = self.states.borrow_and_update().clone();
        let has_new_inputs = [self.deployed.has_changed(), self.limited.has_changed()]
            .into_iter()
            .any(|changed| changed.unwrap_or(false));
        let deployed = self.deployed.borrow_and_update().clone();
        let limited = self.limited.borrow_and_update().clone();
        let excluded = self.excluded.without_proxies(state.mesh());

        let mut queue = std::mem::take(&mut progress.queue);
        if has_new_inputs
            || excluded != self.excluded.without_proxies(queue.state.mesh())
            || progress.resynced_at.elapsed() >= RESYNC_INTERVAL
        {
            queue.mark_all_dirty();
            progress.resynced_at = Instant::now();
        }
        let advancing = analysis::run_in_background(move || {
            queue.advance(entries, state);
            (queue.awaited_workloads(), queue)
        });
        let (awaited, mut queue) = advancing.await?;

        let clients = match awaited {
            _ if !progress.start_poll(queue.has_new_wait()) => None,
            Some(workloads) if workloads.is_empty() => Some(Vec::new()),
            Some(workloads) => Some(self.acks.proxies_of(workloads).await),
            None => Some(self.acks.proxies().await),
        };
        let computing = analysis::run_in_background(move || {
            (
                status_updates(&mut queue, clients.as_deref(), &limited, deployed, excluded),
                queue,
            )
        });
        let (updates, queue) = computing.await?;
        progress.queue = queue;
        self.write_all(updates, progress).await;
        Ok(())
    }

    /// Writes some statuses, and queues those that fail again.
    async fn write_all(&self, mut updates: Vec<StatusUpdate>, progress: &mut Progress) {
        let no_ops = &mut progress.no_ops;
        no_ops.retain(|key, (version, _)| {
            let entry = progress.queue.entries.get(key);
            entry.is_some_and(|entry| entry.metadata.resource_version == *version)
        });
        updates.retain(|(key, _, status)| {
            let no_op = no_ops.get(key);
            no_op.is_none_or(|(_, written)| {
                written
                    .as_ref()
                    .is_some_and(|written| *written != status.to_value())
            })
        });
        let writes = updates.into_iter().map(|update| self.write(update));
        let writes = futures_util::stream::iter(writes).buffer_unordered(MAX_CONCURRENT);
        for result in writes.collect::<Vec<_>>().await {
            match result {
                PatchResult::Done => {}
                PatchResult::NoOp(key, version, status) => {
                    no_ops.insert(key, (version, status));
                }
                PatchResult::Failed(key) => {
                    progress.queue.mark_dirty(key);
                    progress.poll_interval = POLL_INTERVAL;
                }
            }
        }
    }

    /// Writes a status, conditional on the resource version that was read: the API server treats a
    /// route's list of parents as atomic, and other controllers write to it too.
    async fn write(&self, (key, entry, status): StatusUpdate) -> PatchResult {
        let kind = key.kind();
        let status = status.to_value();
        let version = entry.api_version.as_deref().unwrap_or(kind.api_version());
        let namespace = k8s_namespace(&key);
        let resource = api_resource(WatchedKind::Objects(kind), version);
        let objects: Api<DynamicObject> = match namespace {
            None => Api::all_with(self.client.clone(), &resource),
            Some(namespace) => Api::namespaced_with(self.client.clone(), namespace, &resource),
        };
        let patch = json!({
            "apiVersion": resource.api_version,
            "kind": resource.kind,
            "metadata": {
                "name": key.name.name,
                "namespace": namespace,
                "resourceVersion": entry.metadata.resource_version,
            },
            "status": status,
        });
        // Unlike server-side apply, a merge patch tolerates fields that an older CRD lacks.
        let (params, patch) = match kind {
            Kind::GatewayClass | Kind::Gateway | Kind::ListenerSet => {
                (PatchParams::apply(FIELD_MANAGER), Patch::Merge(patch))
            }
            _ => (
                PatchParams::apply(FIELD_MANAGER).force(),
                Patch::Apply(patch),
            ),
        };
        let read_version = entry.metadata.resource_version.clone();
        match objects.patch_status(&key.name.name, &params, &patch).await {
            Ok(patched) if patched.metadata.resource_version == read_version => {
                PatchResult::NoOp(key, read_version, Some(status))
            }
            Ok(_) => {
                debug!(%key, "status updated");
                PatchResult::Done
            }
            // Deleted or modified since. The watch will report it.
            Err(kube::Error::Api(response)) if matches!(response.code, 404 | 409) => {
                PatchResult::Done
            }
            Err(kube::Error::Api(response)) if response.code == 422 => {
                let error = &response.message;
                warn!(%key, %error, "the API server rejected a status update; retrying when the object changes");
                PatchResult::NoOp(key, read_version, None)
            }
            Err(error) => {
                let error = error_chain(&error);
                warn!(%key, %error, "cannot update the status; retrying");
                PatchResult::Failed(key)
            }
        }
    }
}

/// Returns the queued resources whose status differs from the desired one.
fn status_updates(
    queue: &mut StatusQueue,
    clients: Option<&[Proxy]>,
    limited: &LimitedProxies,
    deployed: Option<DeployedGateways>,
    excluded: ExcludedNamespaces,
) -> Vec<StatusUpdate> {
    let keys = queue.take(clients);
    let state = &*queue.state;
    let now = Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let context = StatusContext {
        state,
        now: &now,
        clients,
        audience: Audience::new(state.mesh()).with_proxies(limited),
        gateways: GatewayContext::new(state.mesh(), deployed),
        excluded,
    };
    let updates = keys.iter().filter_map(|key| {
        let entry = queue.entries.get(key)?;
        let status = desired_status(key, entry, &context)?;
        Some((key.clone(), Arc::clone(entry), CompactJson::new(&status)))
    });
    updates.collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::atomic::{AtomicUsize, Ordering};

    use http::StatusCode;

    use super::*;
    use crate::stub;
    use crate::sync::pending::ObservedItem;
    use crate::sync::resource_index::ResourceIndex;
    use controller_model::testing::TestLog;
    use controller_model::testing::observe::{pod, shop, source};
    use controller_model::{Command, Observe};

    #[derive(Debug)]
    struct NoClients;

    impl AckSource for NoClients {
        fn proxies(&self) -> BoxFuture<'_, Vec<Proxy>> {
            Box::pin(async { Vec::new() })
        }
    }

    /// Returns a rejected policy that also has a condition from another controller.
    fn entries(version: &str) -> ResourceEntries {
        let conditions = json!([
            {"type": "Reviewed", "status": "True"},
            {"type": "Accepted", "status": "False", "lastTransitionTime": "2026-12-18T12:00:00Z"},
        ]);
        let object = json!({
            "metadata": {"name": "one", "namespace": "shop", "uid": "u", "resourceVersion": version},
            "spec": {"timeout": "soon"},
            "status": {"conditions": conditions},
        });
        let object = serde_json::from_value(object).unwrap();
        let mut index = ResourceIndex::default();
        index.put(Kind::TrafficPolicy, object).unwrap();
        index.entries().clone()
    }

    /// Counts the writes in two rounds per resource version, given the API server's response
    /// status.
    async fn count_writes(versions: [&str; 2], status: StatusCode) -> usize {
        let count = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&count);
        let client = stub::client(move |_, sent| {
            counted.fetch_add(1, Ordering::Relaxed);
            let rejection = json!({"status": "Failure", "message": "no", "reason": "Invalid", "code": status.as_u16()});
            (status, if status.is_success() { sent } else { rejection })
        });
        let (published, states) = (
            watch::Sender::default(),
            watch::Sender::new(Arc::new(TestLog::new().state)),
        );
        let mut writer = StatusWriter {
            client,
            ..idle_writer(&published, &states)
        };
        let mut progress = Progress::new();
        for version in versions {
            for _ in 0..2 {
                published.send_replace(entries(version));
                writer.run_round(&mut progress).await.unwrap();
            }
        }
        count.load(Ordering::Relaxed)
    }

    #[tokio::test]
    async fn ineffective_write_is_attempted_once_per_resource_version() {
        for status in [StatusCode::OK, StatusCode::UNPROCESSABLE_ENTITY] {
            assert_eq!(count_writes(["5", "5"], status).await, 1, "{status}");
            assert_eq!(count_writes(["5", "6"], status).await, 2, "{status}");
        }
        let failing = StatusCode::INTERNAL_SERVER_ERROR;
        assert_eq!(count_writes(["5", "5"], failing).await, 4);
    }

    /// Creates a writer that has nothing to write.
    fn idle_writer(
        entries: &watch::Sender<ResourceEntries>,
        states: &watch::Sender<Arc<State>>,
    ) -> StatusWriter {
        StatusWriter {
            client: stub::client(|path, _| unreachable!("{path}")),
            acks: Arc::new(NoClients),
            entries: entries.subscribe(),
            states: states.subscribe(),
            deployed: watch::channel(None).1,
            limited: watch::channel(Arc::default()).1,
            excluded: ExcludedNamespaces::default(),
        }
    }

    #[test]
    fn polls_back_off_and_no_change_postpones_them() {
        let mut progress = Progress::new();
        for seconds in [2, 4, 8, 16, 16] {
            progress.polled_at -= Duration::from_secs(seconds / 2);
            assert!(!progress.start_poll(false));
            progress.polled_at -= Duration::from_secs(seconds / 2);
            assert!(progress.start_poll(false));
        }
        assert!(progress.start_poll(true));
        assert_eq!(progress.poll_interval, POLL_INTERVAL);
    }

    #[test]
    fn a_policy_is_queued_only_by_its_own_changes_and_servers() {
        let mut log = TestLog::new();
        log.run(Command::Observe(shop(1)));
        let policy = json!({
            "metadata": {"name": "one", "namespace": "shop", "uid": "u", "resourceVersion": "5"},
            "spec": {"selector": {"matchLabels": {"app": "vault"}}, "rules": [{}]},
        });
        let mut index = ResourceIndex::default();
        let Ok(ObservedItem::Object(policy)) = index.put(
            Kind::AuthorizationPolicy,
            serde_json::from_value(policy).unwrap(),
        ) else {
            unreachable!();
        };
        let key = policy.key.clone();
        let mut queue = StatusQueue::default();
        let mut is_queued = |objects, pods, lagging: &str| {
            log.run(Command::Observe(Observe {
                term: 1,
                objects,
                pods,
                ..Observe::default()
            }));
            queue.advance(index.entries().clone(), Arc::new(log.state.clone()));
            let lagging = Proxy {
                node: lagging.to_owned(),
                ..Proxy::default()
            };
            queue.take(Some(&[lagging])).contains(&key)
        };
        let mut vault = pod("vault", source("p0", 6));
        vault.labels.insert("app".to_owned(), "vault".to_owned());
        assert!(is_queued(vec![policy], vec![vault], "shop/vault"));
        assert!(!is_queued(
            vec![],
            vec![pod("web-1", source("p1", 7))],
            "shop/vault"
        ));
        assert!(is_queued(vec![], vec![], "shop/web-1"));
        assert!(!queue.needs_poll());
    }
}
