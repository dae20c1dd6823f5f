//! Which resources a change of the mesh may touch. Too many is harmless (versions are hashes), too few would be a bug.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::OnceLock;

use xds_api::type_url::TypeUrl;

use super::names::{self, ListenerName};
use super::scope::Dialect;
use crate::model::{Change, Kind, Mesh, Name, ObjectKey, Rollout};

/// Resources that have their inputs in common.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Unit {
    /// A service's clusters, its `host/…` and its listeners by name.
    Service(Name),
    /// The listeners at a virtual address.
    Address(IpAddr),
    /// What is called by a pod's own address; the pod is of this namespace.
    Pod(String, IpAddr),
    /// A service's routes.
    Routes(Name),
    /// A service's endpoints.
    Endpoints(Name),
    /// A workload's `in/…`, and what else is an Envoy's or a gRPC program's own.
    Workload(Name),
    /// The trust roots.
    Roots,
}

/// How the names of a unit's resources of one type are found.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Names {
    One(String),
    Prefix(String),
}

impl Unit {
    /// The names of its resources in a dialect, by type.
    pub(crate) fn names(&self, dialect: Dialect) -> Vec<(TypeUrl, Names)> {
        match self {
            Self::Service(service) => {
                let host = ListenerName::Host(service.clone()).resource();
                vec![
                    (
                        TypeUrl::Cluster,
                        Names::Prefix(names::service_prefix(service)),
                    ),
                    (TypeUrl::Listener, Names::One(host.to_string())),
                    (
                        TypeUrl::Listener,
                        Names::Prefix(names::port_prefix(service)),
                    ),
                    (
                        TypeUrl::Listener,
                        Names::Prefix(names::target_prefix(service)),
                    ),
                ]
            }
            Self::Address(address) => {
                vec![(
                    TypeUrl::Listener,
                    Names::Prefix(names::address_prefix(*address)),
                )]
            }
            Self::Pod(namespace, address) => {
                let own = || Names::Prefix(names::pod_prefix(namespace, *address));
                vec![
                    (
                        TypeUrl::Listener,
                        Names::Prefix(names::address_prefix(*address)),
                    ),
                    (TypeUrl::Route, own()),
                    (TypeUrl::Cluster, own()),
                    (TypeUrl::Endpoints, own()),
                ]
            }
            Self::Routes(service) => {
                vec![
                    (
                        TypeUrl::Route,
                        Names::Prefix(names::service_prefix(service)),
                    ),
                    (
                        TypeUrl::Extension,
                        Names::Prefix(names::split_prefix(service)),
                    ),
                ]
            }
            Self::Endpoints(service) => {
                let ports = || Names::Prefix(names::service_prefix(service));
                let peers = match dialect {
                    // Whom to expect behind a service stands in its clusters.
                    Dialect::Grpc => (TypeUrl::Cluster, ports()),
                    _ => {
                        let peers = names::peers(service);
                        (TypeUrl::Secret, Names::One(peers.to_string()))
                    }
                };
                vec![(TypeUrl::Endpoints, ports()), peers]
            }
            Self::Workload(workload) => {
                let inbound = ListenerName::Inbound(workload.clone()).resource();
                let outbound = ListenerName::Outbound(workload.clone()).resource();
                vec![
                    (TypeUrl::Listener, Names::One(inbound.to_string())),
                    (TypeUrl::Listener, Names::One(outbound.to_string())),
                    (TypeUrl::Listener, Names::Prefix(format!("up/{workload}/"))),
                    (
                        TypeUrl::Listener,
                        Names::Prefix(format!("serve/{workload}/")),
                    ),
                    (TypeUrl::Cluster, Names::Prefix(format!("app/{workload}:"))),
                    (
                        TypeUrl::Extension,
                        Names::Prefix(format!("authz/{workload}:")),
                    ),
                    (
                        TypeUrl::Secret,
                        Names::Prefix(format!("callers/{workload}:")),
                    ),
                ]
            }
            Self::Roots => vec![
                (TypeUrl::Secret, Names::Prefix(names::roots("").to_string())),
                (TypeUrl::Secret, Names::Prefix("peers/".to_owned())),
                (TypeUrl::Secret, Names::Prefix("callers/".to_owned())),
            ],
        }
    }
}

/// What may be touched.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Touched {
    /// Anything.
    All,
    /// Only this.
    Units(BTreeSet<Unit>),
}

impl Touched {
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Units(mut units), Self::Units(more)) => {
                units.extend(more);
                Self::Units(units)
            }
            _ => Self::All,
        }
    }

    /// Whether it may have moved where Envoys begin (`roots`): at services' addresses, and at those of the pods behind headless ones. `mesh` is the newer one.
    pub(crate) fn moves_roots(&self, mesh: &Mesh) -> bool {
        let Self::Units(units) = self else {
            return true;
        };
        let is_headless = |service: &Name| {
            [mesh, ahead(mesh)].iter().any(|mesh| {
                let entry = mesh.services().get(service);
                entry.is_some_and(|entry| mesh.is_headless(&service.namespace, &entry.object.spec))
            })
        };
        units.iter().any(|unit| match unit {
            Unit::Service(_) | Unit::Address(_) => true,
            Unit::Endpoints(service) => is_headless(service),
            Unit::Pod(..) | Unit::Routes(_) | Unit::Workload(_) | Unit::Roots => false,
        })
    }
}

/// Names by type.
type ByType = Vec<(TypeUrl, Names)>;

/// What one change may have touched, as streams look for it: by name. Every stream asks for the same names, so they are made once.
#[derive(Debug)]
pub(crate) struct Trace {
    touched: Touched,
    names: [OnceLock<Concerns>; Dialect::ALL.len()],
}

/// Whom the names of a change concern.
#[derive(Debug, Default)]
struct Concerns {
    everybody: ByType,
    /// What is one workload's own is served nobody else: of ten thousand clients one has to look for it, and makes the names for itself.
    own: BTreeSet<Name>,
}

/// What of a change may concern one client.
#[derive(Debug)]
pub(crate) struct Concern<'a> {
    everybody: &'a [(TypeUrl, Names)],
    own: ByType,
}

impl Concern<'_> {
    /// Whether it is about the client's own workload.
    pub(crate) fn is_own(&self) -> bool {
        !self.own.is_empty()
    }

    /// The names, by type.
    pub(crate) fn names(&self) -> impl Iterator<Item = &(TypeUrl, Names)> {
        self.everybody.iter().chain(&self.own)
    }
}

impl Trace {
    pub(crate) fn new(touched: Touched) -> Self {
        Self {
            touched,
            names: Default::default(),
        }
    }

    pub(crate) fn touched(&self) -> &Touched {
        &self.touched
    }

    /// How much it has to remember.
    pub(crate) fn units(&self) -> usize {
        match &self.touched {
            Touched::All => 0,
            Touched::Units(units) => units.len(),
        }
    }

    /// What of it may concern the client that is this workload; `None`: it may be anything.
    pub(crate) fn concern(&self, dialect: Dialect, workload: &Name) -> Option<Concern<'_>> {
        let Touched::Units(units) = &self.touched else {
            return None;
        };
        let concerns = self.names[dialect as usize].get_or_init(|| {
            let mut concerns = Concerns::default();
            for unit in units {
                match unit {
                    Unit::Workload(owner) => drop(concerns.own.insert(owner.clone())),
                    _ => concerns.everybody.extend(unit.names(dialect)),
                }
            }
            concerns
        });
        let own = concerns.own.get(workload).cloned().map(Unit::Workload);
        Some(Concern {
            everybody: &concerns.everybody,
            own: own.map(|own| own.names(dialect)).unwrap_or_default(),
        })
    }
}

/// What may differ between the resources of two states of the mesh, whoever looks: a client may also pass from what everybody sees to what is rolled
/// out, or back.
pub(crate) fn touched(older: &Mesh, newer: &Mesh) -> Touched {
    let mut all = between(older, newer);
    let (before, after) = (older.rollout(), newer.rollout());
    if before.is_some() || after.is_some() {
        all = all.and(between(ahead(older), ahead(newer)));
    }
    let stage = |rollout: &Rollout| (rollout.id(), rollout.through());
    if before.map(stage) != after.map(stage) {
        all = all.and(between(older, ahead(older)));
        all = all.and(between(newer, ahead(newer)));
    }
    all
}

fn ahead(mesh: &Mesh) -> &Mesh {
    mesh.rollout().map_or(mesh, Rollout::mesh)
}

fn between(older: &Mesh, newer: &Mesh) -> Touched {
    let mut units = BTreeSet::new();
    // What refers to services is looked for once all of them are known: each look goes through the whole mesh.
    let (mut changed, mut routed) = (BTreeSet::new(), BTreeSet::new());
    let meshes = [older, newer];
    for change in older.diff(newer) {
        match change {
            Change::Incarnation | Change::Level => return Touched::All,
            // It stands in the trust of all, in every Envoy's rules, and among endpoints.
            Change::Revocations => return Touched::All,
            Change::Object(key) if key.kind() == Kind::MeshSettings => return Touched::All,
            Change::Roots => {
                units.insert(Unit::Roots);
                if older.trust_domain() != newer.trust_domain() {
                    return Touched::All;
                }
            }
            Change::Object(key) if key.kind() == Kind::Service => drop(changed.insert(key.name)),
            Change::Object(key) if key.kind().is_route() => {
                routed.extend(meshes.iter().flat_map(|mesh| mesh.services_routed_by(&key)));
            }
            Change::Object(key) => object(&meshes, &key, &mut units),
            Change::Instance(name) => workload(&meshes, &name, &mut units),
            Change::Vip(service) => addressed(&meshes, &service, &mut units),
        }
    }
    services(&meshes, changed, routed, &mut units);
    Touched::Units(units)
}

fn object(meshes: &[&Mesh; 2], key: &ObjectKey, units: &mut BTreeSet<Unit>) {
    let name = &key.name;
    match key.kind() {
        Kind::TrafficPolicy => {
            let policies = meshes
                .iter()
                .filter_map(|mesh| mesh.traffic_policies().get(name));
            for policy in policies {
                let target = &policy.object.spec.target_ref.name;
                let target = Name::new(name.namespace.as_str(), target.as_str());
                units.extend([
                    Unit::Service(target.clone()),
                    Unit::Routes(target.clone()),
                    // Whether near ones come first depends on how it is balanced.
                    Unit::Endpoints(target.clone()),
                ]);
                headless(meshes, &target, units);
            }
        }
        Kind::AuthorizationPolicy => namespace_workloads(meshes, &name.namespace, units),
        Kind::Workload => workload(meshes, name, units),
        // `between` sees to the others.
        _ => {}
    }
}

/// Services that have changed: all of their own, the routes that send to them, and the workloads behind them where they say something else
/// of their ports. And those whose routes have: what these decide on.
fn services(
    meshes: &[&Mesh; 2],
    changed: BTreeSet<Name>,
    mut routed: BTreeSet<Name>,
    units: &mut BTreeSet<Unit>,
) {
    for name in &changed {
        headless(meshes, name, units);
        behind(meshes, name, units);
        units.extend([Unit::Routes(name.clone()), Unit::Endpoints(name.clone())]);
    }
    if !changed.is_empty() {
        for mesh in meshes {
            let routes = mesh.routes();
            let routes = routes.filter(|route| sends_to(mesh, route, &changed));
            routed.extend(routes.flat_map(|route| mesh.services_routed_by(&route)));
        }
    }
    // A TCPRoute or TLSRoute makes ports opaque for the workloads in its namespace.
    let namespaces: BTreeSet<&str> = changed
        .union(&routed)
        .filter(|service| meshes.iter().any(|mesh| mesh.routes_connections(service)))
        .map(|service| service.namespace.as_str())
        .collect();
    for namespace in namespaces {
        namespace_workloads(meshes, namespace, units);
    }
    let mut listening = changed;
    // An Envoy's listeners have a filter for it, where it is asked for.
    let have_filters = |service: &&Name| {
        let [before, after] = meshes.map(|mesh| mesh.telling_browsers(service));
        before != after || meshes.iter().any(|mesh| mesh.routes_connections(service))
    };
    listening.extend(routed.iter().filter(have_filters).cloned());
    listeners(meshes, &listening, units);
    units.extend(routed.into_iter().map(Unit::Routes));
}

/// Services' listeners, explicit ones too.
fn listeners(meshes: &[&Mesh; 2], services: &BTreeSet<Name>, units: &mut BTreeSet<Unit>) {
    if services.is_empty() {
        return;
    }
    for service in services {
        addressed(meshes, service, units);
    }
    for mesh in meshes {
        let callers = mesh.workloads().iter().filter(|(name, entry)| {
            let mut upstreams = entry.object.spec.upstreams.iter();
            upstreams.any(|one| {
                let namespace = one.service.namespace.as_ref();
                let namespace = namespace.unwrap_or(&name.namespace).as_str();
                services.contains(&Name::new(namespace, one.service.name.as_str()))
            })
        });
        units.extend(callers.map(|(name, _)| Unit::Workload(name.clone())));
    }
}

fn addressed(meshes: &[&Mesh; 2], service: &Name, units: &mut BTreeSet<Unit>) {
    units.insert(Unit::Service(service.clone()));
    for mesh in meshes {
        let addresses = mesh.addresses_of(service).into_iter();
        units.extend(
            addresses
                .chain(mesh.exposed_ips(service))
                .map(Unit::Address),
        );
    }
}

/// The pods of a headless service are called by their own addresses, and how is said by the service.
fn headless(meshes: &[&Mesh; 2], service: &Name, units: &mut BTreeSet<Unit>) {
    for mesh in meshes {
        let pods = mesh.headless_pods(service);
        pods.iter().for_each(|pod| pod_addresses(mesh, pod, units));
    }
}

/// Whoever else was seen with an address has it now, or has it no more.
fn pod_addresses(mesh: &Mesh, name: &Name, units: &mut BTreeSet<Unit>) {
    let entry = mesh.instances().get(name);
    let pod = entry.filter(|entry| entry.instance.source.is_some());
    let addresses = pod
        .into_iter()
        .flat_map(|entry| entry.instance.ip_addresses());
    for address in addresses {
        for pod in mesh.pods_at(&address) {
            units.insert(Unit::Pod(pod.namespace.clone(), address));
            // A pod decides how an EndpointSlice endpoint at its address is called, and that
            // endpoint's Service can declare the protocol of the pod's port.
            if pod != name {
                endpoints(mesh, pod, units);
                units.insert(Unit::Workload(pod.clone()));
            }
        }
    }
}

/// Adds the endpoints of every Service that selects a workload, or lists it in an EndpointSlice.
fn endpoints(mesh: &Mesh, name: &Name, units: &mut BTreeSet<Unit>) {
    let labels = mesh.merged_labels(name);
    let services = mesh.services_selecting(&name.namespace, &labels);
    units.extend(services.into_iter().cloned().map(Unit::Endpoints));
    let entry = mesh.instances().get(name);
    let listing = entry.and_then(|entry| entry.instance.slice_service());
    units.extend(listing.map(Unit::Endpoints));
}

fn sends_to(mesh: &Mesh, route: &ObjectKey, services: &BTreeSet<Name>) -> bool {
    let backends = mesh.backends_of(route);
    backends
        .into_iter()
        .any(|(_, _, backend)| services.contains(&backend.service(&route.name)))
}

/// The workloads behind a service are told what it declares of their ports, and what policies say that target it.
fn behind(meshes: &[&Mesh; 2], service: &Name, units: &mut BTreeSet<Unit>) {
    let said = meshes.map(|mesh| {
        let spec = &mesh.services().get(service)?.object.spec;
        Some((&spec.selector, &spec.ports))
    });
    if said[0] == said[1] {
        return;
    }
    for (mesh, said) in meshes.iter().zip(said) {
        let behind = said.map(|(selector, _)| mesh.select(&service.namespace, selector));
        let behind = behind.into_iter().flatten();
        units.extend(
            behind
                .chain(mesh.pods_in_slices(service))
                .map(Unit::Workload),
        );
    }
}

/// A workload or its sidecar: its own resource, and the endpoints of every service that did or does select it.
fn workload(meshes: &[&Mesh; 2], name: &Name, units: &mut BTreeSet<Unit>) {
    units.insert(Unit::Workload(name.clone()));
    for mesh in meshes {
        endpoints(mesh, name, units);
        pod_addresses(mesh, name, units);
    }
    // A node's ports are known from its first pod to its last.
    let entries = meshes.iter().filter_map(|mesh| mesh.instances().get(name));
    let nodes = entries.flat_map(|entry| entry.instance.node_ips());
    let changed = nodes.filter(|ip| meshes[0].is_node(ip) != meshes[1].is_node(ip));
    units.extend(changed.map(Unit::Address));
}

fn namespace_workloads(meshes: &[&Mesh; 2], namespace: &str, units: &mut BTreeSet<Unit>) {
    let first = Name::new(namespace, "");
    for mesh in meshes {
        let workloads = mesh
            .workloads()
            .range(first.clone()..)
            .map(|(name, _)| name);
        let workloads = workloads.take_while(|name| name.namespace == namespace);
        let instances = mesh
            .instances()
            .range(first.clone()..)
            .map(|(name, _)| name);
        let instances = instances.take_while(|name| name.namespace == namespace);
        units.extend(workloads.chain(instances).cloned().map(Unit::Workload));
    }
}
