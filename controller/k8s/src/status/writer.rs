//! Status writer. The leader writes the `.status` of custom resources, debounced and only when it
//! differs.

use std::collections::BTreeMap;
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

use super::{GatewayContext, StatusContext, awaits_acks, desired_status};
use crate::client::timeout::with_request_timeout;
use crate::client::watch::{WatchedKind, api_resource};
use crate::excluded::ExcludedNamespaces;
use crate::gateways::deployed::DeployedGateways;
use crate::sync::resource_index::{ResourceEntries, ResourceEntry};
use controller_capabilities::{Audience, LimitedProxies, may_change_bypasses};
use controller_core::util::analysis;
use controller_core::util::telemetry::error_chain;
use controller_model::{Kind, Mesh, MeshChange, MeshMode, ObjectKey, State};

/// The field manager for server-side apply.
const FIELD_MANAGER: &str = "maille-status";
/// Minimum interval between rounds, so that one deployment causes one status update.
const DEBOUNCE: Duration = Duration::from_millis(500);
/// Interval for polling ACKs while a resource has not converged.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Limit on concurrent status writes.
const MAX_CONCURRENT: usize = 8;

/// Source of the clients' ACK state and versions.
pub trait AckSource: std::fmt::Debug + Send + Sync {
    /// Returns all connected and expected proxies.
    fn proxies(&self) -> BoxFuture<'_, Vec<Proxy>>;
    /// Returns at least the connected proxies that cannot enforce every policy.
    fn limited_proxies(&self) -> BoxFuture<'_, Vec<Proxy>> {
        self.proxies()
    }
    /// Returns whether all controllers limit their streams, so that running proxies may lack one.
    fn may_reject_proxies(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { false })
    }
}

/// A resource and its desired status.
type StatusUpdate = (ObjectKey, Arc<ResourceEntry>, Value);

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
    Failed,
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
        let mut no_ops = NoOpWrites::new();
        loop {
            let entries = self.entries.borrow_and_update().clone();
            let state = self.states.borrow_and_update().clone();
            self.deployed.mark_unchanged();
            self.limited.mark_unchanged();
            let needs_acks = entries
                .iter()
                .any(|(key, entry)| awaits_acks(key, entry, &state));
            let clients = if needs_acks {
                Some(self.acks.proxies().await)
            } else {
                None
            };
            let all_written = self
                .write_all(entries, Arc::clone(&state), clients, &mut no_ops)
                .await;
            tokio::time::sleep(DEBOUNCE).await;
            let needs_poll = needs_acks || !all_written;
            let poll_at = needs_poll.then(|| Instant::now() + POLL_INTERVAL);
            if self.wait(state, poll_at).await.is_err() {
                return;
            }
        }
    }

    /// Waits for a change that may affect a status, or until `poll_at`. Constant pod churn does not
    /// postpone the deadline, and each change is examined once.
    async fn wait(
        &mut self,
        mut previous: Arc<State>,
        poll_at: Option<Instant>,
    ) -> Result<(), RecvError> {
        loop {
            tokio::select! {
                changed = self.entries.changed() => return changed,
                Ok(()) = self.deployed.changed() => return Ok(()),
                Ok(()) = self.limited.changed() => return Ok(()),
                changed = self.states.changed() => {
                    changed?;
                    let state = self.states.borrow().clone();
                    let meshes = [previous.mesh(), state.mesh()];
                    let changes = previous.mesh().diff(state.mesh());
                    if changes.iter().any(|change| affects_status(change, meshes, &self.excluded)) {
                        return Ok(());
                    }
                    previous = state;
                }
                () = tokio::time::sleep_until(poll_at.unwrap_or_else(Instant::now)), if poll_at.is_some() => return Ok(()),
            }
        }
    }

    /// Writes all outdated statuses. Returns whether none failed.
    async fn write_all(
        &self,
        entries: ResourceEntries,
        state: Arc<State>,
        clients: Option<Vec<Proxy>>,
        no_ops: &mut NoOpWrites,
    ) -> bool {
        no_ops.retain(|key, (version, _)| {
            let entry = entries.get(key);
            entry.is_some_and(|entry| entry.metadata.resource_version == *version)
        });
        let deployed = self.deployed.borrow().clone();
        let limited = self.limited.borrow().clone();
        let excluded = self.excluded.clone();
        let task = analysis::run_in_background(move || {
            status_updates(
                &entries,
                &state,
                clients.as_deref(),
                &limited,
                deployed,
                &excluded,
            )
        });
        let Ok(mut updates) = task.await else {
            return false;
        };
        updates.retain(|(key, _, status)| {
            let no_op = no_ops.get(key);
            no_op.is_none_or(|(_, written)| {
                written.as_ref().is_some_and(|written| written != status)
            })
        });
        let writes = updates.into_iter().map(|update| self.write(update));
        let writes = futures_util::stream::iter(writes).buffer_unordered(MAX_CONCURRENT);
        let mut all_written = true;
        for result in writes.collect::<Vec<_>>().await {
            match result {
                PatchResult::Done => {}
                PatchResult::NoOp(key, version, status) => {
                    no_ops.insert(key, (version, status));
                }
                PatchResult::Failed => all_written = false,
            }
        }
        all_written
    }

    /// Writes a status, conditional on the resource version that was read: the API server treats a
    /// route's list of parents as atomic, and other controllers write to it too.
    async fn write(&self, (key, entry, status): StatusUpdate) -> PatchResult {
        let kind = key.kind();
        let types = entry.types.as_ref();
        let version = types.map_or(kind.api_version(), |types| &types.api_version);
        let resource = api_resource(WatchedKind::Objects(kind), version);
        let objects: Api<DynamicObject> = match (kind, &entry.metadata.namespace) {
            (Kind::MeshSettings, _) | (_, None) => Api::all_with(self.client.clone(), &resource),
            (_, Some(namespace)) => Api::namespaced_with(self.client.clone(), namespace, &resource),
        };
        let patch = json!({
            "apiVersion": resource.api_version,
            "kind": resource.kind,
            "metadata": {
                "name": entry.metadata.name,
                "namespace": entry.metadata.namespace,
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
                PatchResult::Failed
            }
        }
    }
}

/// Returns the resources whose status differs from the desired one.
fn status_updates(
    entries: &ResourceEntries,
    state: &State,
    clients: Option<&[Proxy]>,
    limited: &LimitedProxies,
    deployed: Option<DeployedGateways>,
    excluded: &ExcludedNamespaces,
) -> Vec<StatusUpdate> {
    let now = Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let context = StatusContext {
        state,
        now: &now,
        clients,
        audience: Audience::new(state.mesh()).with_proxies(limited),
        gateways: GatewayContext::new(state.mesh(), deployed),
        excluded: excluded.without_proxies(state.mesh()),
    };
    let updates = entries.iter().filter_map(|(key, entry)| {
        let status = desired_status(key, entry, &context)?;
        Some((key.clone(), Arc::clone(entry), status))
    });
    updates.collect()
}

/// Whether a change may affect a status: an object, a link, an import or the feature level changed;
/// or an Envoy or a proxyless gRPC app, which do not support every feature, a proxy in an excluded
/// namespace, or the only pods of a Service were added or removed.
fn affects_status(change: &MeshChange, meshes: [&Mesh; 2], excluded: &ExcludedNamespaces) -> bool {
    match change {
        MeshChange::Object(_) | MeshChange::Links | MeshChange::Level => true,
        MeshChange::Import(service) => {
            let [before, after] = meshes.map(|mesh| mesh.export_descriptions(service));
            before != after
        }
        MeshChange::Instance(name) => {
            let [before, after] = meshes.map(|mesh| {
                let mode = mesh.instances().get(name)?.instance.mesh();
                let matters = match mode {
                    MeshMode::Envoy | MeshMode::Grpc => true,
                    MeshMode::Native => excluded.contains(&name.namespace),
                    MeshMode::None => false,
                };
                matters.then_some(mode)
            });
            let [old, new] = meshes.map(|mesh| {
                let instance = mesh.instance(name)?;
                Some((instance.mesh(), &instance.labels))
            });
            before != after || (old != new && may_change_bypasses(meshes, name))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::sync::atomic::{AtomicUsize, Ordering};

    use http::StatusCode;

    use super::*;
    use crate::stub;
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
        let state = Arc::new(TestLog::new().state);
        let writer = StatusWriter {
            client,
            acks: Arc::new(NoClients),
            entries: watch::channel(ResourceEntries::new()).1,
            states: watch::channel(Arc::clone(&state)).1,
            deployed: watch::channel(None).1,
            limited: watch::channel(Arc::default()).1,
            excluded: ExcludedNamespaces::default(),
        };
        let mut no_ops = NoOpWrites::new();
        for version in versions {
            for _ in 0..2 {
                let state = Arc::clone(&state);
                let report = writer.write_all(entries(version), state, None, &mut no_ops);
                report.await;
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

    #[tokio::test]
    async fn poll_deadline_fires_despite_constant_changes() {
        let state = Arc::new(TestLog::new().state);
        let (entries, states) = (
            watch::Sender::default(),
            watch::Sender::new(Arc::clone(&state)),
        );
        let mut writer = idle_writer(&entries, &states);
        let start = Instant::now();
        let changing = async {
            while start.elapsed() < POLL_INTERVAL * 2 {
                states.send_replace(Arc::clone(&state));
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            result = writer.wait(Arc::clone(&state), Some(start)) => result.unwrap(),
            () = changing => panic!("the poll deadline never fired"),
        }
    }

    #[tokio::test]
    async fn irrelevant_change_is_examined_only_once() {
        let mut log = TestLog::new();
        log.run(Command::Observe(shop(1)));
        let first = Arc::new(log.state.clone());
        let (entries, states) = (
            watch::Sender::default(),
            watch::Sender::new(Arc::clone(&first)),
        );
        let mut writer = idle_writer(&entries, &states);
        let known = Arc::downgrade(&first);
        let mut waiting = std::pin::pin!(writer.wait(first, None));
        assert!(futures_util::poll!(&mut waiting).is_pending());
        log.run(Command::Observe(Observe {
            term: 1,
            pods: vec![pod("web-1", source("p1", 7))],
            ..Observe::default()
        }));
        states.send_replace(Arc::new(log.state.clone()));
        assert!(futures_util::poll!(&mut waiting).is_pending());
        // The next change is compared with this one.
        assert!(known.upgrade().is_none());
    }
}
