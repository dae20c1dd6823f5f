//! The objects that Gateways own: a cache of them, and writes that never touch the objects of
//! others.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams, Preconditions};
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, ResourceExt};
use serde_json::Value;
use tracing::warn;

use super::MANAGER;
use super::objects::{GATEWAY_LABEL, LiveReplicas, OwnedKind};
use crate::client::timeout::with_request_timeout;
use crate::client::watch::list_and_watch;
use crate::translate;
use controller_core::util::telemetry::error_chain;
use controller_model::Name;

type OwnedKey = (OwnedKind, Name);
pub(super) type OwnedEvent = (OwnedKind, watcher::Result<Event<DynamicObject>>);

/// Watches the objects of all Gateways.
pub(super) fn watch_owned(client: &Client) -> BoxStream<'static, OwnedEvent> {
    let watches = OwnedKind::ALL.map(|kind| {
        let api = Api::<DynamicObject>::all_with(client.clone(), &kind.resource());
        let events = list_and_watch(api, watcher::Config::default().labels(GATEWAY_LABEL));
        events.map(move |event| (kind, event)).boxed()
    });
    stream::select_all(watches).boxed()
}

/// The objects of all Gateways.
pub(super) struct OwnedObjects {
    client: Client,
    live: BTreeMap<OwnedKey, DynamicObject>,
    /// The pages of lists that are not complete yet.
    listing: BTreeMap<OwnedKind, Vec<DynamicObject>>,
    listed: BTreeSet<OwnedKind>,
    failing: BTreeSet<OwnedKind>,
    /// The last object that was applied, and the resource version that resulted.
    applied: BTreeMap<OwnedKey, (Value, u64)>,
}

impl OwnedObjects {
    pub(super) fn new(client: &Client) -> Self {
        Self {
            client: with_request_timeout(client),
            live: BTreeMap::new(),
            listing: BTreeMap::new(),
            listed: BTreeSet::new(),
            failing: BTreeSet::new(),
            applied: BTreeMap::new(),
        }
    }

    /// Whether every kind has been listed.
    pub(super) fn is_synced(&self) -> bool {
        self.listed.len() == OwnedKind::ALL.len()
    }

    pub(super) fn handle_event(&mut self, (kind, event): OwnedEvent) {
        let event = match event {
            Ok(event) => event,
            Err(error) => {
                if self.failing.insert(kind) {
                    let error = error_chain(&error);
                    warn!(?kind, %error, "cannot watch the objects of Gateways; retrying");
                }
                return;
            }
        };
        self.failing.remove(&kind);
        match event {
            Event::Init => drop(self.listing.remove(&kind)),
            Event::InitApply(object) => self.listing.entry(kind).or_default().push(object),
            Event::InitDone => {
                self.live.retain(|(other, _), _| *other != kind);
                for object in self.listing.remove(&kind).unwrap_or_default() {
                    self.store(kind, object);
                }
                self.applied.retain(|key, _| self.live.contains_key(key));
                self.listed.insert(kind);
            }
            Event::Apply(object) => self.store(kind, object),
            Event::Delete(object) => {
                if let Some(name) = translate::name(&object.metadata) {
                    self.evict(&(kind, name));
                }
            }
        }
    }

    /// Caches an object, unless the response to a write has already delivered a newer version.
    fn store(&mut self, kind: OwnedKind, mut object: DynamicObject) {
        let Some(name) = translate::name(&object.metadata) else {
            return;
        };
        let key = (kind, name);
        let cached = self.live.get(&key);
        if cached.is_none_or(|cached| version(cached) <= version(&object)) {
            // The entries are large, and only the manager of `replicas` is of interest.
            if let Some(entries) = &mut object.metadata.managed_fields {
                entries.retain_mut(|entry| {
                    let fields = entry.fields_v1.take();
                    fields.is_some_and(|it| it.0["f:spec"].get("f:replicas").is_some())
                });
            }
            self.live.insert(key, object);
        }
    }

    fn evict(&mut self, key: &OwnedKey) {
        self.live.remove(key);
        self.applied.remove(key);
    }

    /// Returns an object if the Gateway with the UID `owner` owns it.
    pub(super) fn get(&self, kind: OwnedKind, name: &Name, owner: &str) -> Option<&DynamicObject> {
        let object = self.live.get(&(kind, name.clone()));
        object.filter(|object| is_owned_by(object, owner))
    }

    /// Returns the size of a Gateway's Deployment.
    pub(super) fn replicas(&self, name: &Name, owner: &str) -> Option<LiveReplicas> {
        let deployment = self.get(OwnedKind::Deployment, name, owner)?;
        let mut managers = deployment.managed_fields().iter();
        Some(LiveReplicas {
            count: u32::try_from(deployment.data["spec"]["replicas"].as_u64()?).ok()?,
            is_ours: managers.any(|entry| entry.manager.as_deref() == Some(MANAGER)),
        })
    }

    /// Applies an object, unless neither it nor the live object has changed since the last time.
    /// Fails if an object of that name exists that the Gateway does not own.
    pub(super) async fn apply(
        &mut self,
        kind: OwnedKind,
        name: &Name,
        owner: &str,
        desired: Value,
    ) -> Result<(), String> {
        let key = (kind, name.clone());
        let live = self.get(kind, name, owner).map(version);
        let applied = self.applied.get(&key);
        if applied.is_some_and(|(object, version)| *object == desired && live == Some(*version)) {
            return Ok(());
        }
        let api = self.api(kind, name);
        let failed = |error: kube::Error| write_error("apply", kind, name, &error);
        // The cache lacks the objects that have no label.
        let existing = match self.get(kind, name, owner).cloned() {
            Some(cached) => Some(cached),
            None => api.get_opt(&name.name).await.map_err(failed)?,
        };
        let mut patch = desired.clone();
        if let Some(existing) = existing {
            if !is_owned_by(&existing, owner) {
                return Err(format!(
                    "{kind:?} {name} exists and does not belong to this Gateway; delete it, or \
                     rename the Gateway"
                ));
            }
            // The write fails if the object has been replaced since.
            patch["metadata"]["uid"] = Value::from(existing.metadata.uid);
        }
        let (params, patch) = (PatchParams::apply(MANAGER).force(), Patch::Apply(patch));
        let written = api.patch(&name.name, &params, &patch).await;
        let written = written.map_err(failed)?;
        self.applied.insert(key, (desired, version(&written)));
        self.store(kind, written);
        Ok(())
    }

    /// Deletes an object if the Gateway owns it.
    pub(super) async fn delete(
        &mut self,
        kind: OwnedKind,
        name: &Name,
        owner: &str,
    ) -> Result<(), String> {
        let Some(uid) = self.get(kind, name, owner).map(ResourceExt::uid) else {
            return Ok(());
        };
        let params = DeleteParams::background().preconditions(Preconditions {
            uid,
            resource_version: None,
        });
        let api = self.api(kind, name);
        match api.delete(&name.name, &params).await {
            Ok(_) => {}
            Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => {}
            Err(error) => return Err(write_error("delete", kind, name, &error)),
        }
        self.evict(&(kind, name.clone()));
        Ok(())
    }

    fn api(&self, kind: OwnedKind, name: &Name) -> Api<DynamicObject> {
        Api::namespaced_with(self.client.clone(), &name.namespace, &kind.resource())
    }
}

fn is_owned_by(object: &DynamicObject, owner: &str) -> bool {
    let mut references = object.owner_references().iter();
    references.any(|reference| reference.uid == owner)
}

fn version(object: &DynamicObject) -> u64 {
    translate::source(&object.metadata).map_or(0, |source| source.version)
}

fn write_error(verb: &str, kind: OwnedKind, name: &Name, error: &kube::Error) -> String {
    let cause = match error {
        kube::Error::Api(status) => status.message.clone(),
        other => error_chain(other),
    };
    format!("cannot {verb} {kind:?} {name}: {cause}")
}
