//! The mesh configuration, which is identical on all controllers. Cheap to clone and never locked.

mod affected;
mod diff;
mod prediction;
mod tables;

use super::security::trust_domain::AddedDomains;
use crate::apply::replay::OldRule;
use std::{net::IpAddr, sync::Arc};

use imbl::{OrdMap, OrdSet};

use super::peering::{ImportTable, PeeringLink, RemovedPeering};
use super::{
    AnyObject, Instance, Kind, Maintenance, MeshMode, Name, ObjectKey, Revocations, Root,
    RootPhase,
    attachment::AttachmentIndex,
    gateway::GatewayIndex,
    kinds::{
        MeshSettingsSpec, ServicePort, ServiceSpec, WorkloadSpec,
        mesh_settings::{SETTINGS_NAME, SETTINGS_NAMESPACE},
    },
    multimap::{self, MultiMap},
    policies::{
        egress::service_name,
        handover::Handover,
        index::PolicyIndex,
        key_sets::{KeySet, KeySource},
    },
    rollout::Rollout,
    security::acme::AcmeEntry,
    services::{
        exposure::ExposureIndex,
        labels::{LabelIndex, SelectorLabelIndex},
        selectors::SelectorIndex,
        vip::Vip,
    },
};

pub use affected::Affected;
pub use diff::MeshChange;
pub(crate) use tables::ObjectTable;
use tables::ObjectTables;
pub use tables::{ObjectEntry, StoredObject};

/// A stored instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceEntry {
    /// As registered, with its health as last reported.
    pub instance: Instance,
    /// The mesh index of its last change.
    pub changed_at: u64,
}

/// The configuration at one mesh index.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Mesh {
    pub(super) index: u64,
    pub(super) incarnation: u64,
    pub(super) level: u32,
    /// Whether `mtls.port` defaults to `Application`. Fixed when the mesh is founded, because
    /// firewalls depend on it.
    pub(super) defaults_to_application_ports: bool,
    /// In the result of [`Mesh::at_level`], the committed feature level. Otherwise 0.
    pub(super) committed_level: u32,
    pub(super) original_domain: Arc<str>,
    pub(super) added_domains: Option<Arc<AddedDomains>>,
    pub(super) roots: Arc<Vec<Root>>,
    pub(super) roots_changed_at: u64,
    pub(super) revocations: Revocations,
    pub(super) revoked_at: u64,
    pub(super) tables: ObjectTables,
    /// The keys that the leader has fetched for the JWT policies.
    pub(super) key_sets: OrdMap<KeySource, Arc<KeySet>>,
    /// The certificates that the leader has ordered for listeners, and its orders in progress.
    pub(super) acme_records: OrdMap<Name, Arc<AcmeEntry>>,
    /// Derived from the fault policies and the state's time: the latest `expiresAt` that has
    /// passed, in Unix seconds.
    pub(super) faults_expired_until: Option<i64>,
    /// Derived from `external_services`: the Services that routes and policies attach to.
    pub(super) external_specs: OrdMap<Name, Arc<ServiceSpec>>,
    /// The state of each Peering's link, by the name of the Peering.
    pub(super) links: OrdMap<String, Arc<PeeringLink>>,
    /// By trust domain.
    pub(super) removed_peerings: OrdMap<String, Arc<RemovedPeering>>,
    pub(super) imports: ImportTable,
    /// Derived from `imports` and the exported Services: the Services that stand for imports.
    pub(super) import_specs: OrdMap<Name, Arc<ServiceSpec>>,
    /// Derived from the routes and `listener_sets`.
    pub(super) gateway_index: GatewayIndex,
    pub(super) instances: OrdMap<Name, Arc<InstanceEntry>>,
    /// The `Workload`s whose sidecar is no longer registered.
    pub(super) stopped_hosts: OrdSet<Name>,
    pub(super) maintenance: OrdMap<Name, Arc<Maintenance>>,
    pub(super) vips: OrdMap<Name, Vip>,
    /// Derived from `vips`.
    pub(super) vip_owners: OrdMap<IpAddr, Name>,
    /// Derived from `services`: the Services with each cluster IP, by the mesh index of their last
    /// change. Kubernetes can reassign an address before the mesh has seen its last owner deleted.
    pub(super) cluster_ips: MultiMap<IpAddr, (u64, Name)>,
    /// Derived from `instances`: the pods with each address. A terminated pod may still be present
    /// when its address is reassigned.
    pub(super) pod_ips: MultiMap<IpAddr, Arc<Name>>,
    /// Derived from `instances`: the registered hosts with each address.
    pub(super) host_ips: MultiMap<IpAddr, Arc<Name>>,
    /// Derived from `services` and `instances`.
    pub(super) exposure: ExposureIndex,
    /// The namespaces that Kubernetes manages.
    pub(super) k8s_namespaces: OrdSet<String>,
    /// Derived from the routes.
    pub(super) attachments: AttachmentIndex,
    /// Derived from `instances` and `workloads`.
    pub(super) labels: LabelIndex,
    /// Derived from `services`, to find those that select a workload.
    pub(super) selectors: SelectorIndex<Name>,
    /// Derived from `services`, to find those whose selector has some labels.
    pub(super) selector_labels: SelectorLabelIndex,
    /// Derived from the policies, routes and `workloads`.
    pub(super) policy_index: PolicyIndex,
    /// Derived from `instances`: how many each namespace has in each mode.
    pub(super) modes: OrdMap<(MeshMode, String), usize>,
    /// The policies that servers enforce around a change that moves their traffic.
    pub(super) handovers: OrdMap<Name, Arc<Handover>>,
    /// The staged change that a share of the clients sees.
    pub(super) rollout: Option<Arc<Rollout>>,
}

impl Mesh {
    /// Returns the log index of the last configuration change. Versions, `--wait` and xDS use it.
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// Returns the id of the history that the index belongs to. It changes when a snapshot is
    /// restored.
    pub const fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Returns the feature level.
    pub const fn level(&self) -> u32 {
        self.level
    }

    /// Returns this mesh with another feature level, for a client that supports only that level.
    pub fn at_level(&self, level: u32) -> Self {
        Self {
            level,
            committed_level: self.policy_level(),
            ..self.clone()
        }
    }

    /// Returns the feature level that decides what policies mean. It is not lowered for an older
    /// client, which must not admit a request that the other proxies deny.
    pub(crate) fn policy_level(&self) -> u32 {
        self.level.max(self.committed_level)
    }

    /// Returns the trust roots, oldest first, so that the bundle does not depend on which one is
    /// active.
    pub fn roots(&self) -> &[Root] {
        &self.roots
    }

    /// Returns the root that signs.
    pub fn active_root(&self) -> Option<&Root> {
        let mut roots = self.roots.iter();
        roots.find(|root| root.phase() == RootPhase::Active)
    }

    /// Returns the mesh index of the roots' last change.
    pub const fn roots_changed_at(&self) -> u64 {
        self.roots_changed_at
    }

    /// Returns a Service's spec. See [`super::policies::egress`] and [`super::peering`] for the
    /// names of external services and imports.
    pub fn service(&self, name: &Name) -> Option<&ServiceSpec> {
        match self.services().get(name) {
            Some(entry) => Some(&entry.object.spec),
            None => {
                let external = self.external_specs.get(name);
                let derived = external.or_else(|| self.import_specs.get(name));
                derived.map(|spec| &**spec)
            }
        }
    }

    /// Returns a Service's port.
    pub fn service_port(&self, name: &Name, port: u16) -> Option<&ServicePort> {
        self.service(name)?.port(port)
    }

    /// Returns a `Workload`'s spec.
    pub fn workload(&self, name: &Name) -> Option<&WorkloadSpec> {
        Some(&self.workloads().get(name)?.object.spec)
    }

    /// Returns the `MeshSettings`, if they exist.
    pub fn settings(&self) -> Option<&Arc<ObjectEntry<MeshSettingsSpec>>> {
        self.mesh_settings().get(&settings_name())
    }

    /// Returns the Secret that the settings name for the headers of span exports.
    pub fn trace_headers_secret(&self) -> Option<Name> {
        self.settings()?
            .object
            .spec
            .tracing
            .as_ref()?
            .headers_secret()
    }

    /// Returns all registered instances.
    pub const fn instances(&self) -> &OrdMap<Name, Arc<InstanceEntry>> {
        &self.instances
    }

    /// Returns a registered instance.
    pub fn instance(&self, name: &Name) -> Option<&Instance> {
        Some(&self.instances.get(name)?.instance)
    }

    /// Returns the virtual IPs of all Services.
    pub const fn vips(&self) -> &OrdMap<Name, Vip> {
        &self.vips
    }

    /// Returns the number of Services without a virtual IP because the range is exhausted.
    pub fn unaddressed_count(&self) -> usize {
        (self.services().len() + self.import_specs.len()).saturating_sub(self.vips.len())
    }

    /// Returns the rollout in progress, if any.
    pub fn rollout(&self) -> Option<&Rollout> {
        self.rollout.as_deref()
    }

    /// Returns the Service with this virtual IP or cluster IP. If several have the cluster IP,
    /// returns the one that changed last.
    pub(crate) fn vip_owner(&self, address: &IpAddr) -> Option<&Name> {
        let owner = self.vip_owners.get(address);
        owner.or_else(|| {
            let (_, service) = self.cluster_ips.get(address)?.iter().last()?;
            Some(service)
        })
    }

    /// Returns a Service's virtual IPs, followed by its cluster IPs.
    pub fn addresses_of(&self, service: &Name) -> Vec<IpAddr> {
        let vips = self.vips.get(service).into_iter().flat_map(Vip::addresses);
        let spec = self.service(service).into_iter();
        let cluster_ips = spec.flat_map(|spec| &spec.cluster_ips);
        vips.chain(cluster_ips.copied()).collect()
    }

    /// Whether Kubernetes manages a namespace.
    pub fn is_k8s_namespace(&self, namespace: &str) -> bool {
        self.k8s_namespaces.contains(namespace)
    }

    /// Whether a host may register this name. In a Kubernetes namespace, that needs a `Workload`
    /// with a service account.
    pub fn accepts_host(&self, name: &Name) -> bool {
        let workload = self.workloads().get(name);
        !self.is_k8s_namespace(&name.namespace)
            || workload.is_some_and(|entry| entry.object.spec.service_account.is_some())
    }

    /// Whether a `Workload` admits all hosts of a service account, under any names.
    pub fn accepts_group(&self, namespace: &str, account: &str) -> bool {
        let mut specs =
            crate::in_namespace(self.workloads(), namespace).map(|(_, it)| &it.object.spec);
        specs.any(|spec| spec.group && spec.service_account.as_deref() == Some(account))
    }

    /// Returns the namespaces that Kubernetes manages.
    pub const fn k8s_namespaces(&self) -> &OrdSet<String> {
        &self.k8s_namespaces
    }

    /// Returns this mesh with an object that is not committed yet, without checking its references.
    pub fn with_object(&self, object: AnyObject) -> Self {
        let (mut mesh, json) = (self.clone(), object.to_json());
        mesh.put(object, &json, self.index + 1, &Arc::default());
        mesh
    }

    /// Stores a parsed object. Returns whether it already existed.
    pub(super) fn put(
        &mut self,
        object: AnyObject,
        json: &str,
        changed_at: u64,
        author: &Arc<str>,
    ) -> bool {
        let (kind, metadata) = (object.kind(), object.metadata());
        let name = Name::new(metadata.namespace.as_str(), metadata.name.as_str());
        let is_ordered = if kind.is_ranked_policy() {
            !self.follows(OldRule::PoliciesHaveNoAge)
        } else {
            (kind.is_route() || kind == Kind::ListenerSet)
                && !self.follows(OldRule::RoutesHaveNoAge)
        };
        let has_age = is_ordered && metadata.creation_timestamp.is_none();
        let key = ObjectKey::new(kind, name);
        let previous = self.stored(&key).map(|it| it.created_at);
        let stored = StoredObject {
            json: &json.into(),
            changed_at,
            created_at: previous.unwrap_or(if has_age { changed_at } else { 0 }),
            author,
        };
        self.end_assignments(&key, Some(&object));
        self.put_stored(key, object, stored)
    }

    /// Like [`Mesh::put`], with all that a snapshot has recorded.
    pub(super) fn put_stored(
        &mut self,
        key: ObjectKey,
        object: AnyObject,
        stored: StoredObject<'_>,
    ) -> bool {
        if let AnyObject::JwtPolicy(policy) = &object {
            self.carry_keys(&key.name, Some(&policy.spec));
        }
        let existed = self.write(&key, |tables| tables.put(object, stored));
        self.attach(&key);
        existed
    }

    /// Removes an object. Returns whether it existed.
    pub(super) fn remove(&mut self, key: &ObjectKey) -> bool {
        if key.kind() == Kind::JwtPolicy {
            self.carry_keys(&key.name, None);
        } else if key.kind() == Kind::Workload {
            self.stopped_hosts.remove(&key.name);
            if !self.instances.contains_key(&key.name) {
                self.maintenance.remove(&key.name);
            }
        }
        self.end_assignments(key, None);
        self.write(key, |tables| tables.remove(key))
    }

    /// Detaches an object, lets `change` store or remove it, and updates the other indexes.
    fn write(&mut self, key: &ObjectKey, change: impl FnOnce(&mut ObjectTables) -> bool) -> bool {
        let (kind, name) = (key.kind(), &key.name);
        self.detach(key);
        if kind == Kind::Service {
            self.unindex_service(name);
        }
        let labels = (kind == Kind::Workload).then(|| self.indexed_labels(name));
        let peering = (kind == Kind::Peering).then(|| self.clone());
        let existed = change(&mut self.tables);
        if let Some(before) = peering {
            if let Some(entry) = before.peerings().get(name) {
                self.follow_peering(name, &entry.object.spec);
            }
            self.carry_trust(&before);
        } else if matches!(kind, Kind::Service | Kind::ServiceExport) {
            self.derive_import(name);
        }
        if let Some(before) = labels {
            self.reindex_labels(name, before);
        } else if kind == Kind::Service {
            self.index_service(name);
        } else if kind == Kind::ExternalService {
            let entry = self.external_services().get(name);
            match entry.map(|entry| Arc::new(entry.object.spec.to_service())) {
                Some(spec) => self.external_specs.insert(service_name(name), spec),
                None => self.external_specs.remove(&service_name(name)),
            };
        }
        existed
    }

    /// Adds a Service's selector and Kubernetes addresses to the indexes.
    fn index_service(&mut self, service: &Name) {
        let Some(entry) = self.services().get(service).cloned() else {
            return;
        };
        let (spec, index_key) = (&entry.object.spec, (entry.changed_at, service.clone()));
        multimap::insert(&mut self.cluster_ips, spec.cluster_ips.clone(), &index_key);
        self.exposure.add_service(service, spec);
        if !spec.selector.is_empty() {
            self.selectors
                .insert(&service.namespace, &spec.selector, service);
        }
        self.selector_labels.insert(service, &spec.selector);
    }

    /// Removes a Service's selector and Kubernetes addresses from the indexes.
    fn unindex_service(&mut self, service: &Name) {
        let Some(entry) = self.services().get(service).cloned() else {
            return;
        };
        self.exposure.remove_service(service, &entry.object.spec);
        let selector = &entry.object.spec.selector;
        self.selectors.remove(&service.namespace, selector, service);
        self.selector_labels.remove(service, selector);
        let index_key = (entry.changed_at, service.clone());
        let addresses = entry.object.spec.cluster_ips.iter().copied();
        multimap::remove(&mut self.cluster_ips, addresses, &index_key);
    }

    /// Stores an instance and updates the indexes.
    pub(super) fn put_instance(&mut self, mut instance: Instance, changed_at: u64) {
        let name = Arc::new(instance.name.clone());
        let previous = self.instances.get(&instance.name).cloned();
        let reported = previous.as_ref().map(|it| it.instance.labels.clone());
        let mut indexed = self.with_workload_labels(&name, reported.unwrap_or_default());
        let merged = self.with_workload_labels(&name, instance.labels.clone());
        if merged != indexed {
            self.labels.remove(&name, indexed);
            indexed = self.labels.insert(&name, merged);
        }
        // Replicas share one copy.
        if instance.labels == indexed {
            instance.labels = indexed;
        }
        if let Some(previous) = previous {
            self.unindex_addresses(&name, &previous.instance);
            self.count_mode(&previous.instance, -1);
        }
        self.count_mode(&instance, 1);
        self.index_addresses(&name, &instance);
        instance.shrink_to_fit();
        let entry = InstanceEntry {
            instance,
            changed_at,
        };
        self.instances.insert(Name::clone(&name), Arc::new(entry));
    }

    /// Removes an instance and updates the indexes.
    pub(super) fn remove_instance(&mut self, name: &Name) {
        let before = self.indexed_labels(name);
        if let Some((key, entry)) = self.instances.remove_with_key(name) {
            self.unindex_addresses(&Arc::new(key), &entry.instance);
            self.count_mode(&entry.instance, -1);
        }
        self.reindex_labels(name, before);
    }

    fn count_mode(&mut self, instance: &Instance, change: isize) {
        let key = (instance.mesh(), instance.name.namespace.clone());
        let count = self.modes.get(&key).copied().unwrap_or_default();
        match count.saturating_add_signed(change) {
            0 => self.modes.remove(&key),
            count => self.modes.insert(key, count),
        };
    }

    /// Returns whether a namespace, or else the whole mesh, has an instance in this mode.
    pub fn has_mode(&self, mode: MeshMode, namespace: Option<&str>) -> bool {
        let first = self
            .modes
            .get_next(&(mode, namespace.unwrap_or_default().to_owned()));
        first.is_some_and(|((found, owner), _)| {
            *found == mode && namespace.is_none_or(|it| it == owner)
        })
    }
}

/// Returns the name of the single `MeshSettings`.
pub fn settings_name() -> Name {
    cluster_name(SETTINGS_NAME)
}

/// Returns the name under which a cluster-scoped object is stored.
pub fn cluster_name(name: &str) -> Name {
    Name::new(SETTINGS_NAMESPACE, name)
}
