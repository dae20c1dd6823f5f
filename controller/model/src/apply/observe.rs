//! Applies batches of Kubernetes changes, and protects the synced objects from other writers.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::{
    AnyObject, ApplyResult, Instance, Kind, Mesh, Name, ObjectKey, Rejection, RejectionCode, State,
    command::{PutObject, WriteObjects},
    in_namespace,
    k8s_sync::{K8sSource, ManagedBy, Observe, ObservedObject},
    limits::MAX_OBJECT_BYTES,
};

use super::instances::validate_instance;

impl State {
    pub(super) fn observe(
        &mut self,
        command: &Observe,
        author: &Arc<str>,
    ) -> Result<ApplyResult, Rejection> {
        if command.term < self.observed_term {
            let message = format!(
                "a controller has already synced Kubernetes in term {}; term {} is stale",
                self.observed_term, command.term
            );
            return Err(Rejection::new(RejectionCode::Superseded, message));
        }
        let mut next = BatchApplier {
            state: self,
            author,
            services: BTreeSet::new(),
            settings_changed: false,
            changed: false,
            skipped: 0,
        };
        next.state.observed_term = command.term;
        next.state.pod_checkpoint = command.pod_checkpoint.or(next.state.pod_checkpoint);
        next.apply_batch(command);
        let (services, settings_changed) = (next.services, next.settings_changed);
        let (changed, skipped) = (next.changed, next.skipped);
        let services: Vec<Name> = services.into_iter().collect();
        // If the range is exhausted, a Service gets no virtual IP rather than blocking the batch.
        self.vip_pool
            .reconcile(&mut self.mesh, &services, settings_changed, self.log_index)
            .ok();
        if changed {
            self.touch_mesh();
        }
        Ok(ApplyResult {
            skipped,
            ..ApplyResult::default()
        })
    }

    /// Whether these `MeshSettings` (JSON) leave no more Services without a virtual IP than the
    /// current ones. Other settings are not accepted, because a Service would lose its address.
    pub fn has_enough_vips(&self, json: &str) -> bool {
        let Ok(object) = AnyObject::from_json(Kind::MeshSettings, json) else {
            return false;
        };
        let unaddressed = |mut mesh: Mesh| {
            let mut pool = self.vip_pool.clone();
            pool.reconcile(&mut mesh, &[], true, self.log_index).ok();
            mesh.unaddressed_count()
        };
        let mut next = self.mesh.clone();
        next.put(object, json, self.log_index, &Arc::from(""));
        unaddressed(next) <= unaddressed(self.mesh.clone())
    }

    /// Rejects a user's write to objects that Kubernetes manages.
    pub(super) fn check_not_k8s_managed(&self, write: &WriteObjects) -> Result<(), Rejection> {
        let puts = write.puts.iter().map(|PutObject { key, .. }| key);
        let mut keys = puts.chain(write.deletes.iter().map(|delete| &delete.key));
        let is_k8s_managed = |key: &&ObjectKey| self.manager_of(key) == Some(ManagedBy::Kubernetes);
        keys.find(is_k8s_managed).map_or(Ok(()), |key| {
            let (kind, Name { namespace, name }) = (key.kind(), &key.name);
            let message = match kind {
                Kind::Service => format!(
                    "the namespace `{namespace}` is managed by Kubernetes; change {kind} `{name}` with kubectl"
                ),
                _ if kind.is_cluster_scoped() => format!("{kind} `{name}` is managed by Kubernetes; change it with kubectl"),
                _ => format!(
                    "every {kind} in the namespace `{namespace}` is managed by Kubernetes; apply `{name}` with kubectl"
                ),
            };
            Err(Rejection::new(RejectionCode::Conflict, message))
        })
    }
}

/// The state while one batch is applied to it.
struct BatchApplier<'a> {
    state: &'a mut State,
    author: &'a Arc<str>,
    /// Services that were added, removed or changed.
    services: BTreeSet<Name>,
    /// Whether `MeshSettings` or a Peering changed, which may affect any virtual IP.
    settings_changed: bool,
    changed: bool,
    skipped: u32,
}

impl BatchApplier<'_> {
    fn apply_batch(&mut self, command: &Observe) {
        for namespace in &command.namespaces {
            self.claim_namespace(namespace);
        }
        for object in &command.objects {
            let applied = self.put(object);
            self.count(applied);
        }
        for key in &command.deleted_objects {
            let applied = self.remove(key);
            self.count(applied);
        }
        for pod in &command.pods {
            let applied = self.put_pod(pod);
            self.count(applied);
        }
        for name in &command.deleted_pods {
            let applied = self.remove_pod(name);
            self.count(applied);
        }
        for namespace in &command.deleted_namespaces {
            self.release_namespace(namespace);
        }
    }

    fn count(&mut self, applied: Option<()>) {
        match applied {
            Some(()) => self.changed = true,
            None => self.skipped += 1,
        }
    }

    /// Marks a namespace as managed by Kubernetes, unless users have applied Services to it.
    fn claim_namespace(&mut self, namespace: &str) {
        let mesh = &mut self.state.mesh;
        if mesh.is_k8s_namespace(namespace) {
            return;
        }
        if mesh.first_in_namespace(Kind::Service, namespace).is_some() {
            self.skipped += 1;
        } else {
            mesh.k8s_namespaces.insert(namespace.to_owned());
            self.changed = true;
        }
    }

    fn release_namespace(&mut self, namespace: &str) {
        if self.state.mesh.k8s_namespaces.remove(namespace).is_none() {
            self.skipped += 1;
            return;
        }
        self.changed = true;
        let observed = self.state.observed.keys();
        let objects = observed
            .filter(|key| key.name.namespace == namespace && !key.kind().is_cluster_scoped());
        for key in objects.cloned().collect::<Vec<_>>() {
            self.remove(&key);
        }
        let instances = in_namespace(&self.state.mesh.instances, namespace);
        for name in instances.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.remove_pod(&name);
        }
    }

    fn put(&mut self, observed: &ObservedObject) -> Option<()> {
        let ObservedObject {
            key, json, source, ..
        } = observed;
        self.state.may_sync(key).then_some(())?;
        if is_stale(source, self.state.observed.get(key))
            || json.len() > MAX_OBJECT_BYTES
            || self.state.too_new(key.kind(), json).is_some()
        {
            return None;
        }
        let object = AnyObject::from_json(key.kind(), json).ok()?;
        let metadata = object.metadata();
        let named = Name::new(metadata.namespace.as_str(), metadata.name.as_str());
        (named == key.name).then_some(())?;
        if key.kind() == Kind::MeshSettings && !self.state.has_enough_vips(json) {
            return None;
        }
        let index = self.state.log_index;
        self.state.mesh.put(object, json, index, self.author);
        self.state.observed.insert(key.clone(), source.clone());
        self.touch(key);
        Some(())
    }

    fn remove(&mut self, key: &ObjectKey) -> Option<()> {
        self.state.observed.remove(key)?;
        self.state.mesh.remove(key);
        self.touch(key);
        Some(())
    }

    fn touch(&mut self, key: &ObjectKey) {
        match key.kind() {
            Kind::Service | Kind::ServiceExport => drop(self.services.insert(key.name.clone())),
            Kind::MeshSettings | Kind::Peering => self.settings_changed = true,
            _ => {}
        }
    }

    /// Stores a pod, unless a host's proxy registered the name first.
    fn put_pod(&mut self, pod: &Instance) -> Option<()> {
        let source = pod.source.as_ref()?;
        let mesh = &mut self.state.mesh;
        mesh.is_k8s_namespace(&pod.name.namespace).then_some(())?;
        let existing = mesh.instances.get(&pod.name);
        if let Some(existing) = existing {
            let existing_source = existing.instance.source.as_ref()?;
            (!is_stale(source, Some(existing_source))).then_some(())?;
        }
        validate_instance(pod).ok()?;
        mesh.put_instance(pod.clone(), self.state.log_index);
        Some(())
    }

    fn remove_pod(&mut self, name: &Name) -> Option<()> {
        let existing = self.state.mesh.instances.get(name)?;
        existing.instance.source.as_ref()?;
        self.state.mesh.remove_instance(name);
        Some(())
    }
}

/// Whether a newer version of the same object is stored.
fn is_stale(source: &K8sSource, existing: Option<&K8sSource>) -> bool {
    existing.is_some_and(|existing| existing.uid == source.uid && existing.version > source.version)
}
