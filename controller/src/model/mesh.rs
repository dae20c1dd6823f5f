//! The mesh configuration, which is identical on all controllers. Cheap to clone and never locked.

mod diff;

use std::{net::IpAddr, sync::Arc};

use imbl::{OrdMap, OrdSet};

use super::{
    AnyObject, Instance, Kind, Name, ObjectKey, Revocations, Root, RootPhase,
    attachment::AttachmentIndex,
    egress::service_name,
    endpoint::{LabelIndex, selector_key},
    exposure::ExposureIndex,
    gateway::GatewayIndex,
    in_namespace,
    key_sets::{KeySet, KeySource},
    kinds::{
        AuthorizationPolicySpec, FaultPolicySpec, GrpcRouteSpec, HttpRouteSpec, MeshSettingsSpec,
        Object, RateLimitPolicySpec, ServicePort, ServiceSpec, Spec, TcpRouteSpec, TlsRouteSpec,
        TrafficPolicySpec, WorkloadSpec,
        backend_tls_policy::BackendTlsPolicySpec,
        external_service::ExternalServiceSpec,
        mesh_settings::{SETTINGS_NAME, SETTINGS_NAMESPACE},
    },
    kinds::{
        ConfigMapSpec, GatewayClassSpec, GatewayParametersSpec, GatewaySpec, JwtPolicySpec,
        ListenerSetSpec, NamespaceSpec, ReferenceGrantSpec, SecretSpec,
    },
    multimap::{self, MultiMap},
    rollout::Rollout,
    vip::Vip,
};

pub use diff::MeshChange;

/// A stored object.
#[derive(Clone, Debug)]
pub struct ObjectEntry<S> {
    /// The parsed object.
    pub object: Object<S>,
    /// The stored form: canonical JSON.
    pub json: Arc<str>,
    /// The mesh index of its last change.
    pub changed_at: u64,
    /// The author of its last change.
    pub author: Arc<str>,
}

impl<S> PartialEq for ObjectEntry<S> {
    fn eq(&self, other: &Self) -> bool {
        self.changed_at == other.changed_at
            && self.json == other.json
            && self.author == other.author
    }
}

impl<S> Eq for ObjectEntry<S> {}

/// All objects of one kind.
pub type ObjectTable<S> = OrdMap<Name, Arc<ObjectEntry<S>>>;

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
    /// The level before [`Mesh::at_level`] replaced it.
    pub(super) replaced_level: Option<u32>,
    pub(super) trust_domain: Arc<str>,
    pub(super) roots: Arc<Vec<Root>>,
    pub(super) roots_changed_at: u64,
    pub(super) revocations: Revocations,
    pub(super) revoked_at: u64,
    pub(super) services: ObjectTable<ServiceSpec>,
    pub(super) http_routes: ObjectTable<HttpRouteSpec>,
    pub(super) grpc_routes: ObjectTable<GrpcRouteSpec>,
    pub(super) tls_routes: ObjectTable<TlsRouteSpec>,
    pub(super) tcp_routes: ObjectTable<TcpRouteSpec>,
    pub(super) workloads: ObjectTable<WorkloadSpec>,
    pub(super) authorization_policies: ObjectTable<AuthorizationPolicySpec>,
    pub(super) jwt_policies: ObjectTable<JwtPolicySpec>,
    /// The keys that the leader has fetched for the JWT policies.
    pub(super) key_sets: OrdMap<KeySource, Arc<KeySet>>,
    pub(super) traffic_policies: ObjectTable<TrafficPolicySpec>,
    pub(super) fault_policies: ObjectTable<FaultPolicySpec>,
    /// Derived from the fault policies and the state's time: the latest `expiresAt` that has
    /// passed, in Unix seconds.
    pub(super) faults_expired_until: Option<i64>,
    pub(super) rate_limit_policies: ObjectTable<RateLimitPolicySpec>,
    pub(super) settings: ObjectTable<MeshSettingsSpec>,
    pub(super) external_services: ObjectTable<ExternalServiceSpec>,
    /// Derived from `external_services`: the Services that routes and policies attach to.
    pub(super) external_specs: OrdMap<Name, Arc<ServiceSpec>>,
    pub(super) backend_tls_policies: ObjectTable<BackendTlsPolicySpec>,
    pub(super) gateways: ObjectTable<GatewaySpec>,
    pub(super) listener_sets: ObjectTable<ListenerSetSpec>,
    pub(super) gateway_classes: ObjectTable<GatewayClassSpec>,
    pub(super) gateway_parameters: ObjectTable<GatewayParametersSpec>,
    pub(super) reference_grants: ObjectTable<ReferenceGrantSpec>,
    pub(super) secrets: ObjectTable<SecretSpec>,
    pub(super) config_maps: ObjectTable<ConfigMapSpec>,
    pub(super) namespaces: ObjectTable<NamespaceSpec>,
    /// Derived from the routes and `listener_sets`.
    pub(super) gateway_index: GatewayIndex,
    pub(super) instances: OrdMap<Name, Arc<InstanceEntry>>,
    pub(super) vips: OrdMap<Name, Vip>,
    /// Derived from `vips`.
    pub(super) vip_owners: OrdMap<IpAddr, Name>,
    /// Derived from `services`: the Services with each cluster IP, by the mesh index of their last
    /// change. Kubernetes can reassign an address before the mesh has seen its last owner deleted.
    pub(super) cluster_ips: MultiMap<IpAddr, (u64, Name)>,
    /// Derived from `instances`: the pods with each address. A terminated pod may still be present
    /// when its address is reassigned.
    pub(super) pod_ips: MultiMap<IpAddr, Name>,
    /// Derived from `services` and `instances`.
    pub(super) exposure: ExposureIndex,
    /// The namespaces that Kubernetes manages.
    pub(super) k8s_namespaces: OrdSet<String>,
    /// Derived from the routes.
    pub(super) attachments: AttachmentIndex,
    /// Derived from `instances` and `workloads`.
    pub(super) labels: LabelIndex,
    /// Derived from `services`: each Service under the first label of its selector.
    pub(super) selectors: LabelIndex,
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

    /// Returns the feature level of the controllers, also in the view of an older client.
    pub fn cluster_level(&self) -> u32 {
        self.replaced_level.unwrap_or(self.level)
    }

    /// Returns this mesh with another feature level, for a client that supports only that level.
    pub fn at_level(&self, level: u32) -> Self {
        Self {
            level,
            replaced_level: Some(self.cluster_level()),
            ..self.clone()
        }
    }

    /// Returns the trust domain, which is empty until the cluster is initialized.
    pub fn trust_domain(&self) -> &str {
        &self.trust_domain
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

    /// Returns all Services.
    pub const fn services(&self) -> &ObjectTable<ServiceSpec> {
        &self.services
    }

    /// Returns a Service's spec. See [`super::egress`] for the names of external services.
    pub fn service(&self, name: &Name) -> Option<&ServiceSpec> {
        match self.services.get(name) {
            Some(entry) => Some(&entry.object.spec),
            None => self.external_specs.get(name).map(|spec| &**spec),
        }
    }

    /// Returns all external services.
    pub const fn external_services(&self) -> &ObjectTable<ExternalServiceSpec> {
        &self.external_services
    }

    /// Returns all backend TLS policies.
    pub const fn backend_tls_policies(&self) -> &ObjectTable<BackendTlsPolicySpec> {
        &self.backend_tls_policies
    }

    /// Returns a Service's port.
    pub fn service_port(&self, name: &Name, port: u16) -> Option<&ServicePort> {
        self.service(name)?.port(port)
    }

    /// Returns all HTTP routes.
    pub const fn http_routes(&self) -> &ObjectTable<HttpRouteSpec> {
        &self.http_routes
    }

    /// Returns all gRPC routes.
    pub const fn grpc_routes(&self) -> &ObjectTable<GrpcRouteSpec> {
        &self.grpc_routes
    }

    /// Returns all TLS routes.
    pub const fn tls_routes(&self) -> &ObjectTable<TlsRouteSpec> {
        &self.tls_routes
    }

    /// Returns all TCP routes.
    pub const fn tcp_routes(&self) -> &ObjectTable<TcpRouteSpec> {
        &self.tcp_routes
    }

    /// Returns all `Workload` objects.
    pub const fn workloads(&self) -> &ObjectTable<WorkloadSpec> {
        &self.workloads
    }

    /// Returns a `Workload`'s spec.
    pub fn workload(&self, name: &Name) -> Option<&WorkloadSpec> {
        Some(&self.workloads.get(name)?.object.spec)
    }

    /// Returns all authorization policies.
    pub const fn authorization_policies(&self) -> &ObjectTable<AuthorizationPolicySpec> {
        &self.authorization_policies
    }

    /// Returns all JWT policies.
    pub const fn jwt_policies(&self) -> &ObjectTable<JwtPolicySpec> {
        &self.jwt_policies
    }

    /// Returns all traffic policies.
    pub const fn traffic_policies(&self) -> &ObjectTable<TrafficPolicySpec> {
        &self.traffic_policies
    }

    /// Returns all fault policies, including expired ones.
    pub const fn fault_policies(&self) -> &ObjectTable<FaultPolicySpec> {
        &self.fault_policies
    }

    /// Returns the `MeshSettings`, if they exist.
    pub fn settings(&self) -> Option<&Arc<ObjectEntry<MeshSettingsSpec>>> {
        self.settings.get(&settings_name())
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
        self.services.len().saturating_sub(self.vips.len())
    }

    /// Returns the rollout in progress, if any.
    pub fn rollout(&self) -> Option<&Rollout> {
        self.rollout.as_deref()
    }

    /// Returns the Service with this virtual IP or cluster IP. If several have the cluster IP,
    /// returns the one that changed last.
    pub fn vip_owner(&self, address: &IpAddr) -> Option<&Name> {
        let owner = self.vip_owners.get(address);
        owner.or_else(|| {
            let (_, service) = self.cluster_ips.get(address)?.get_max()?;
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
        let workload = self.workloads.get(name);
        !self.is_k8s_namespace(&name.namespace)
            || workload.is_some_and(|entry| entry.object.spec.service_account.is_some())
    }

    /// Returns the namespaces that Kubernetes manages.
    pub const fn k8s_namespaces(&self) -> &OrdSet<String> {
        &self.k8s_namespaces
    }

    /// Returns an object's stored JSON, with its `changed_at` and author.
    pub fn stored(&self, key: &ObjectKey) -> Option<StoredObject<'_>> {
        self.table(key.kind()).stored(&key.name)
    }

    /// Returns a copy of a stored object of any kind.
    pub fn parsed(&self, key: &ObjectKey) -> Option<AnyObject> {
        // Stored objects were validated before they were written.
        AnyObject::from_json(key.kind(), self.stored(key)?.json).ok()
    }

    /// Returns all objects of a kind, sorted by name.
    pub fn list_stored(&self, kind: Kind) -> Vec<(&Name, StoredObject<'_>)> {
        self.table(kind).list()
    }

    /// Returns the first name of a kind in a namespace.
    pub fn first_in_namespace(&self, kind: Kind, namespace: &str) -> Option<&Name> {
        self.table(kind).first_in(namespace)
    }

    /// Returns the number of objects of a kind.
    pub fn count(&self, kind: Kind) -> usize {
        self.table(kind).count()
    }

    fn table(&self, kind: Kind) -> &dyn AnyTable {
        match kind {
            Kind::Service => &self.services,
            Kind::HttpRoute => &self.http_routes,
            Kind::GrpcRoute => &self.grpc_routes,
            Kind::TlsRoute => &self.tls_routes,
            Kind::TcpRoute => &self.tcp_routes,
            Kind::Workload => &self.workloads,
            Kind::AuthorizationPolicy => &self.authorization_policies,
            Kind::JwtPolicy => &self.jwt_policies,
            Kind::TrafficPolicy => &self.traffic_policies,
            Kind::FaultPolicy => &self.fault_policies,
            Kind::RateLimitPolicy => &self.rate_limit_policies,
            Kind::MeshSettings => &self.settings,
            Kind::ExternalService => &self.external_services,
            Kind::BackendTlsPolicy => &self.backend_tls_policies,
            Kind::Gateway => &self.gateways,
            Kind::ListenerSet => &self.listener_sets,
            Kind::GatewayClass => &self.gateway_classes,
            Kind::GatewayParameters => &self.gateway_parameters,
            Kind::ReferenceGrant => &self.reference_grants,
            Kind::Secret => &self.secrets,
            Kind::ConfigMap => &self.config_maps,
            Kind::Namespace => &self.namespaces,
        }
    }

    /// Returns this mesh with an object that is not committed yet, without checking its references.
    pub fn with_object(&self, object: AnyObject) -> Self {
        let (mut mesh, json) = (self.clone(), object.to_json());
        mesh.put(object, &json, self.index, &Arc::default());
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
        let metadata = object.metadata();
        let name = Name::new(metadata.namespace.as_str(), metadata.name.as_str());
        let key = ObjectKey::new(object.kind(), name.clone());
        let meta = EntryMeta {
            name,
            json,
            changed_at,
            author,
        };
        self.detach(&key);
        let existed = match object {
            AnyObject::Service(object) => {
                self.unindex_service(&meta.name);
                let (addresses, owner) = (object.spec.cluster_ips.clone(), meta.name.clone());
                multimap::insert(&mut self.cluster_ips, addresses, &(changed_at, owner));
                self.exposure.add_service(&meta.name, &object.spec);
                let selector = selector_key(&meta.name, &object.spec);
                multimap::insert(&mut self.selectors, selector, &meta.name.name);
                meta.put(&mut self.services, object)
            }
            AnyObject::HttpRoute(object) => meta.put(&mut self.http_routes, object),
            AnyObject::GrpcRoute(object) => meta.put(&mut self.grpc_routes, object),
            AnyObject::TlsRoute(object) => meta.put(&mut self.tls_routes, object),
            AnyObject::TcpRoute(object) => meta.put(&mut self.tcp_routes, object),
            AnyObject::Workload(object) => {
                let name = meta.name.clone();
                let before = self.merged_labels(&name);
                let existed = meta.put(&mut self.workloads, object);
                self.reindex_labels(&name, before);
                existed
            }
            AnyObject::AuthorizationPolicy(object) => {
                meta.put(&mut self.authorization_policies, object)
            }
            AnyObject::JwtPolicy(object) => {
                self.carry_keys(&meta.name, Some(&object.spec));
                meta.put(&mut self.jwt_policies, object)
            }
            AnyObject::TrafficPolicy(object) => meta.put(&mut self.traffic_policies, object),
            AnyObject::FaultPolicy(object) => meta.put(&mut self.fault_policies, object),
            AnyObject::RateLimitPolicy(object) => meta.put(&mut self.rate_limit_policies, object),
            AnyObject::MeshSettings(object) => meta.put(&mut self.settings, object),
            AnyObject::ExternalService(object) => {
                let spec = Arc::new(object.spec.to_service());
                self.external_specs.insert(service_name(&meta.name), spec);
                meta.put(&mut self.external_services, object)
            }
            AnyObject::BackendTlsPolicy(object) => meta.put(&mut self.backend_tls_policies, object),
            AnyObject::Gateway(object) => meta.put(&mut self.gateways, object),
            AnyObject::ListenerSet(object) => meta.put(&mut self.listener_sets, object),
            AnyObject::GatewayClass(object) => meta.put(&mut self.gateway_classes, object),
            AnyObject::GatewayParameters(object) => meta.put(&mut self.gateway_parameters, object),
            AnyObject::ReferenceGrant(object) => meta.put(&mut self.reference_grants, object),
            AnyObject::Secret(object) => meta.put(&mut self.secrets, object),
            AnyObject::ConfigMap(object) => meta.put(&mut self.config_maps, object),
            AnyObject::Namespace(object) => meta.put(&mut self.namespaces, object),
        };
        self.attach(&key);
        existed
    }

    /// Removes an object. Returns whether it existed.
    pub(super) fn remove(&mut self, key: &ObjectKey) -> bool {
        self.detach(key);
        match key.kind() {
            Kind::Service => {
                self.unindex_service(&key.name);
                self.services.remove(&key.name).is_some()
            }
            Kind::HttpRoute => self.http_routes.remove(&key.name).is_some(),
            Kind::GrpcRoute => self.grpc_routes.remove(&key.name).is_some(),
            Kind::TlsRoute => self.tls_routes.remove(&key.name).is_some(),
            Kind::TcpRoute => self.tcp_routes.remove(&key.name).is_some(),
            Kind::Workload => {
                let before = self.merged_labels(&key.name);
                let existed = self.workloads.remove(&key.name).is_some();
                self.reindex_labels(&key.name, before);
                existed
            }
            Kind::AuthorizationPolicy => self.authorization_policies.remove(&key.name).is_some(),
            Kind::JwtPolicy => {
                self.carry_keys(&key.name, None);
                self.jwt_policies.remove(&key.name).is_some()
            }
            Kind::TrafficPolicy => self.traffic_policies.remove(&key.name).is_some(),
            Kind::FaultPolicy => self.fault_policies.remove(&key.name).is_some(),
            Kind::RateLimitPolicy => self.rate_limit_policies.remove(&key.name).is_some(),
            Kind::MeshSettings => self.settings.remove(&key.name).is_some(),
            Kind::ExternalService => {
                self.external_specs.remove(&service_name(&key.name));
                self.external_services.remove(&key.name).is_some()
            }
            Kind::BackendTlsPolicy => self.backend_tls_policies.remove(&key.name).is_some(),
            Kind::Gateway => self.gateways.remove(&key.name).is_some(),
            Kind::ListenerSet => self.listener_sets.remove(&key.name).is_some(),
            Kind::GatewayClass => self.gateway_classes.remove(&key.name).is_some(),
            Kind::GatewayParameters => self.gateway_parameters.remove(&key.name).is_some(),
            Kind::ReferenceGrant => self.reference_grants.remove(&key.name).is_some(),
            Kind::Secret => self.secrets.remove(&key.name).is_some(),
            Kind::ConfigMap => self.config_maps.remove(&key.name).is_some(),
            Kind::Namespace => self.namespaces.remove(&key.name).is_some(),
        }
    }

    /// Removes a Service's selector and Kubernetes addresses from the indexes.
    fn unindex_service(&mut self, service: &Name) {
        let Some(entry) = self.services.get(service) else {
            return;
        };
        self.exposure.remove_service(service, &entry.object.spec);
        let selector = selector_key(service, &entry.object.spec);
        multimap::remove(&mut self.selectors, selector, &service.name);
        let index_key = (entry.changed_at, service.clone());
        let addresses = entry.object.spec.cluster_ips.iter().copied();
        multimap::remove(&mut self.cluster_ips, addresses, &index_key);
    }

    /// Stores an instance and updates the indexes.
    pub(super) fn put_instance(&mut self, instance: Instance, changed_at: u64) {
        let name = instance.name.clone();
        let before = self.merged_labels(&name);
        self.unindex_pod(&name);
        self.index_pod(&instance);
        let entry = InstanceEntry {
            instance,
            changed_at,
        };
        self.instances.insert(name.clone(), Arc::new(entry));
        self.reindex_labels(&name, before);
    }

    /// Removes an instance and updates the indexes.
    pub(super) fn remove_instance(&mut self, name: &Name) {
        let before = self.merged_labels(name);
        self.unindex_pod(name);
        self.instances.remove(name);
        self.reindex_labels(name, before);
    }
}

/// The stored form of an object.
#[derive(Clone, Copy, Debug)]
pub struct StoredObject<'a> {
    /// Canonical JSON.
    pub json: &'a Arc<str>,
    /// The mesh index of its last change.
    pub changed_at: u64,
    /// The author of its last change.
    pub author: &'a Arc<str>,
}

/// The table of any kind.
trait AnyTable {
    fn stored(&self, name: &Name) -> Option<StoredObject<'_>>;
    fn list(&self) -> Vec<(&Name, StoredObject<'_>)>;
    fn first_in(&self, namespace: &str) -> Option<&Name>;
    fn count(&self) -> usize;
}

impl<S> AnyTable for ObjectTable<S> {
    fn stored(&self, name: &Name) -> Option<StoredObject<'_>> {
        self.get(name).map(|entry| stored(entry))
    }

    fn list(&self) -> Vec<(&Name, StoredObject<'_>)> {
        let entries = self.iter().map(|(name, entry)| (name, stored(entry)));
        entries.collect()
    }

    fn first_in(&self, namespace: &str) -> Option<&Name> {
        in_namespace(self, namespace).next().map(|(name, _)| name)
    }

    fn count(&self) -> usize {
        self.len()
    }
}

fn stored<S>(entry: &ObjectEntry<S>) -> StoredObject<'_> {
    StoredObject {
        json: &entry.json,
        changed_at: entry.changed_at,
        author: &entry.author,
    }
}

struct EntryMeta<'a> {
    name: Name,
    json: &'a str,
    changed_at: u64,
    author: &'a Arc<str>,
}

impl EntryMeta<'_> {
    fn put<S: Spec>(self, table: &mut ObjectTable<S>, object: Arc<Object<S>>) -> bool {
        let entry = ObjectEntry {
            object: Arc::unwrap_or_clone(object),
            json: self.json.into(),
            changed_at: self.changed_at,
            author: self.author.clone(),
        };
        table.insert(self.name, Arc::new(entry)).is_some()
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
