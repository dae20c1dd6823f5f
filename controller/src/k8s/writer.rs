//! Statuses are written by the controller that leads: only what differs, and not more often than people can read.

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

use super::pending::Watched;
use super::resource_index::{Entries, Entry};
use super::status::{self, Moment};
use super::timeout::bounded;
use super::watch::resource;
use crate::capabilities::Audience;
use crate::model::{Change, Kind, Mesh, MeshMode, ObjectKey, State};
use crate::telemetry::full_text;

/// Under which name the API server notes who wrote a status.
const MANAGER: &str = "maille-status";
/// Between two looks at what differs: what a deployment changes is told once.
const PACE: Duration = Duration::from_millis(500);
/// While something is not live yet, it is asked again so often.
const ASK_AGAIN: Duration = Duration::from_secs(2);
/// Statuses that are written at a time.
const AT_A_TIME: usize = 8;

/// Who knows what clients have acknowledged.
pub trait Acknowledgements: Send + Sync {
    /// Everybody who is there, or should be.
    fn all(&self) -> BoxFuture<'_, Vec<Proxy>>;
}

/// An object and the status that it shall have.
type Differing = (ObjectKey, Arc<Entry>, Value);

/// Writes that change nothing, by the version of the object that they were about: others have conditions there that are not ours to take away, or the API
/// server refuses the status (`None`). To repeat them before the object is another would be for ever.
type Futile = BTreeMap<ObjectKey, (Option<String>, Option<Value>)>;

/// What became of a write.
enum Written {
    /// The object has its status, or is another by now.
    Done,
    Futile(ObjectKey, Option<String>, Option<Value>),
    /// It is tried again.
    Failed,
}

/// Writes the statuses of one term.
pub(super) struct Reporter {
    pub(super) client: Client,
    pub(super) acknowledgements: Arc<dyn Acknowledgements>,
    pub(super) entries: watch::Receiver<Entries>,
    pub(super) states: watch::Receiver<Arc<State>>,
}

impl Reporter {
    /// Writes for as long as it is polled.
    pub(super) async fn run(mut self) {
        self.client = bounded(&self.client);
        let mut futile = Futile::new();
        loop {
            let entries = self.entries.borrow_and_update().clone();
            let state = self.states.borrow_and_update().clone();
            let awaited = entries
                .iter()
                .any(|(key, entry)| status::awaits_clients(key, entry, &state));
            let clients = match awaited {
                true => Some(self.acknowledgements.all().await),
                false => None,
            };
            let all_written = self
                .report(entries, Arc::clone(&state), clients, &mut futile)
                .await;
            tokio::time::sleep(PACE).await;
            let again = awaited || !all_written;
            let ask_at = again.then(|| Instant::now() + ASK_AGAIN);
            if self.wait(state, ask_at).await.is_err() {
                return;
            }
        }
    }

    /// Until something has changed that a status may speak of, or it is time to ask again. A large cluster's pods change all the time: that puts nothing off,
    /// and each change is looked at once.
    async fn wait(
        &mut self,
        mut seen: Arc<State>,
        ask_at: Option<Instant>,
    ) -> Result<(), RecvError> {
        loop {
            tokio::select! {
                changed = self.entries.changed() => return changed,
                changed = self.states.changed() => {
                    changed?;
                    let state = self.states.borrow().clone();
                    let meshes = [seen.mesh(), state.mesh()];
                    let changes = seen.mesh().diff(state.mesh());
                    if changes.iter().any(|change| speaks(change, meshes)) {
                        return Ok(());
                    }
                    seen = state;
                }
                () = tokio::time::sleep_until(ask_at.unwrap_or_else(Instant::now)), if ask_at.is_some() => return Ok(()),
            }
        }
    }

    /// Whether all that differs could be written.
    async fn report(
        &self,
        entries: Entries,
        state: Arc<State>,
        clients: Option<Vec<Proxy>>,
        futile: &mut Futile,
    ) -> bool {
        futile.retain(|key, (version, _)| {
            let entry = entries.get(key);
            entry.is_some_and(|entry| entry.metadata.resource_version == *version)
        });
        // How long it takes is up to whoever writes routes, and this task is the one that watches Kubernetes.
        let looking =
            tokio::task::spawn_blocking(move || differing(&entries, &state, clients.as_deref()));
        let Ok(mut differing) = looking.await else {
            return false;
        };
        differing.retain(|(key, _, status)| {
            let known = futile.get(key);
            known.is_none_or(|(_, told)| told.as_ref().is_some_and(|told| told != status))
        });
        let writes = differing.into_iter().map(|one| self.write(one));
        let writes = futures_util::stream::iter(writes).buffer_unordered(AT_A_TIME);
        let mut all_written = true;
        for written in writes.collect::<Vec<_>>().await {
            match written {
                Written::Done => {}
                Written::Futile(key, version, status) => {
                    futile.insert(key, (version, status));
                }
                Written::Failed => all_written = false,
            }
        }
        all_written
    }

    /// By the version that was looked at: a route's list of parents is one value to the API server, and others write there too.
    async fn write(&self, (key, entry, status): Differing) -> Written {
        let kind = key.kind();
        let types = entry.types.as_ref();
        let version = types.map_or(kind.api_version(), |types| &types.api_version);
        let resource = resource(Watched::Objects(kind), version);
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
        let by = PatchParams::apply(MANAGER).force();
        let patch = Patch::Apply(patch);
        let looked_at = entry.metadata.resource_version.clone();
        match objects.patch_status(&key.name.name, &by, &patch).await {
            Ok(now) if now.metadata.resource_version == looked_at => {
                Written::Futile(key, looked_at, Some(status))
            }
            Ok(_) => {
                debug!(%key, "status updated");
                Written::Done
            }
            // Gone or changed since: the watch says how.
            Err(kube::Error::Api(answer)) if matches!(answer.code, 404 | 409) => Written::Done,
            Err(kube::Error::Api(answer)) if answer.code == 422 => {
                let error = &answer.message;
                warn!(%key, %error, "the API server rejected a status update; retrying when the object changes");
                Written::Futile(key, looked_at, None)
            }
            Err(error) => {
                let error = full_text(&error);
                warn!(%key, %error, "cannot update the status; retrying");
                Written::Failed
            }
        }
    }
}

/// The objects whose status is not what it shall be.
fn differing(entries: &Entries, state: &State, clients: Option<&[Proxy]>) -> Vec<Differing> {
    let now = Timestamp::now().strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let moment = Moment {
        state,
        now: &now,
        clients,
        audience: Audience::of(state.mesh()),
    };
    let differing = entries.iter().filter_map(|(key, entry)| {
        let status = status::wanted(key, entry, &moment)?;
        Some((key.clone(), Arc::clone(entry), status))
    });
    differing.collect()
}

/// Whether a status may speak of what has changed: of an object, or of an Envoy or a gRPC program that came or went, for they do not keep everything.
fn speaks(change: &Change, meshes: [&Mesh; 2]) -> bool {
    match change {
        Change::Object(_) => true,
        Change::Instance(name) => {
            let [before, after] = meshes.map(|mesh| {
                let mode = mesh.instances().get(name)?.instance.mesh();
                matches!(mode, MeshMode::Envoy | MeshMode::Grpc).then_some(mode)
            });
            before != after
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
    use crate::k8s::resource_index::Catalogue;
    use crate::k8s::stub;
    use crate::model::tests::Log;
    use crate::model::tests::observe::{pod, shop, source};
    use crate::model::{Command, Observe};

    struct Nobody;

    impl Acknowledgements for Nobody {
        fn all(&self) -> BoxFuture<'_, Vec<Proxy>> {
            Box::pin(async { Vec::new() })
        }
    }

    /// A policy that is refused, with a condition of somebody else's beside the one that it shall have.
    fn entries(version: &str) -> Entries {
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
        let mut catalogue = Catalogue::default();
        catalogue.put(Kind::TrafficPolicy, object).unwrap();
        catalogue.entries().clone()
    }

    /// How often a status is written in two rounds for each of these versions of an object, where the API server answers so.
    async fn writes(versions: [&str; 2], status: StatusCode) -> usize {
        let count = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&count);
        let client = stub::client(move |_, sent| {
            counted.fetch_add(1, Ordering::Relaxed);
            let refusal = json!({"status": "Failure", "message": "no", "reason": "Invalid", "code": status.as_u16()});
            (status, if status.is_success() { sent } else { refusal })
        });
        let state = Arc::new(Log::new().state);
        let reporter = Reporter {
            client,
            acknowledgements: Arc::new(Nobody),
            entries: watch::channel(Entries::new()).1,
            states: watch::channel(Arc::clone(&state)).1,
        };
        let mut futile = Futile::new();
        for version in versions {
            for _ in 0..2 {
                let state = Arc::clone(&state);
                let report = reporter.report(entries(version), state, None, &mut futile);
                report.await;
            }
        }
        count.load(Ordering::Relaxed)
    }

    #[tokio::test]
    async fn a_status_that_cannot_be_as_it_shall_is_written_once_for_each_version_of_its_object() {
        for status in [StatusCode::OK, StatusCode::UNPROCESSABLE_ENTITY] {
            assert_eq!(writes(["5", "5"], status).await, 1, "{status}");
            assert_eq!(writes(["5", "6"], status).await, 2, "{status}");
        }
        let failing = StatusCode::INTERNAL_SERVER_ERROR;
        assert_eq!(writes(["5", "5"], failing).await, 4);
    }

    /// One that has nothing to write.
    fn idle(entries: &watch::Sender<Entries>, states: &watch::Sender<Arc<State>>) -> Reporter {
        Reporter {
            client: stub::client(|path, _| unreachable!("{path}")),
            acknowledgements: Arc::new(Nobody),
            entries: entries.subscribe(),
            states: states.subscribe(),
        }
    }

    #[tokio::test]
    async fn it_is_asked_again_however_often_the_mesh_changes_meanwhile() {
        let state = Arc::new(Log::new().state);
        let (entries, states) = (
            watch::Sender::default(),
            watch::Sender::new(Arc::clone(&state)),
        );
        let mut reporter = idle(&entries, &states);
        let begun = Instant::now();
        let changing = async {
            while begun.elapsed() < ASK_AGAIN * 2 {
                states.send_replace(Arc::clone(&state));
                tokio::task::yield_now().await;
            }
        };
        tokio::select! {
            asked = reporter.wait(Arc::clone(&state), Some(begun)) => asked.unwrap(),
            () = changing => panic!("nobody is asked again"),
        }
    }

    #[tokio::test]
    async fn a_change_that_no_status_speaks_of_is_looked_at_once() {
        let mut log = Log::new();
        log.run(Command::Observe(shop(1)));
        let first = Arc::new(log.state.clone());
        let (entries, states) = (
            watch::Sender::default(),
            watch::Sender::new(Arc::clone(&first)),
        );
        let mut reporter = idle(&entries, &states);
        let known = Arc::downgrade(&first);
        let mut waiting = std::pin::pin!(reporter.wait(first, None));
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
