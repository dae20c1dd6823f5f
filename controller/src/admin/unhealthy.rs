//! An index of the Services that have a port without a healthy endpoint.
//!
//! The index follows the mesh by its differences, so a query never has to visit every Service.

mod outages;

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tonic::Status;
use xds_api::maille::v1::UnhealthyServicesResponse;

use self::outages::idle_fault;
use super::usage::RecentCalls;
use controller_core::util::analysis;
use controller_core::util::backlog::BACKLOG;
use controller_core::util::supervise::Stage;
use controller_model::peering::import_name;
use controller_model::{Health, Kind, Mesh, MeshChange, Name, ObjectKey, State};

/// Changes within this interval are indexed together. A query indexes the remainder itself.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// Matching one label set takes a pass over the Services of its namespace. With more changed label
/// sets than this, evaluating all of those Services is cheaper.
const MAX_LABEL_SETS: usize = 32;

type Labels = BTreeMap<String, String>;

/// A handle to the index, which a background task keeps current.
#[derive(Debug, Clone)]
pub(super) struct UnhealthyServices {
    index: Arc<Mutex<UnhealthyIndex>>,
    states: watch::Receiver<Arc<State>>,
}

impl UnhealthyServices {
    pub(super) fn start(stage: &Stage, states: watch::Receiver<Arc<State>>) -> Self {
        let services = Self {
            index: Arc::default(),
            states,
        };
        let (follower, stopping) = (services.clone(), stage.stopping());
        stage.spawn("index of unhealthy Services", async move {
            stopping.run_until_cancelled(follower.follow()).await;
        });
        services
    }

    /// Lists the outages in the namespaces that `includes` accepts. `calls` are those of a short
    /// and of a long window.
    pub(super) async fn list(
        &self,
        includes: impl Fn(&str) -> bool + Send + 'static,
        calls: [RecentCalls; 2],
    ) -> Result<UnhealthyServicesResponse, Status> {
        let services = self.clone();
        Ok(analysis::run(move || outages::list(&services.updated(), &includes, &calls)).await?)
    }

    async fn follow(mut self) {
        loop {
            // The first update reads the whole mesh, so it must not precede reconnecting proxies.
            tokio::time::sleep(UPDATE_INTERVAL).await;
            BACKLOG.wait_for_turn().await;
            let services = self.clone();
            let updated = analysis::run_in_background(move || drop(services.updated())).await;
            if updated.is_err() || self.states.changed().await.is_err() {
                return;
            }
        }
    }

    /// Locks the index and brings it up to date. Blocks.
    fn updated(&self) -> MutexGuard<'_, UnhealthyIndex> {
        let mut index = self.index.lock();
        let state = self.states.borrow().clone();
        index.update(state.mesh());
        index
    }
}

#[derive(Debug, Default)]
struct UnhealthyIndex {
    /// The mesh that `services` describes.
    mesh: Mesh,
    services: BTreeSet<Name>,
    /// Those of `services` that have an [`idle_fault`]. The others may be scaled to zero, and a
    /// mesh can have thousands of them.
    faulty: BTreeSet<Name>,
}

impl UnhealthyIndex {
    fn update(&mut self, mesh: &Mesh) {
        for service in affected_services(&self.mesh, mesh) {
            self.faulty.remove(&service);
            if unhealthy_ports(mesh, &service).is_empty() {
                self.services.remove(&service);
                continue;
            }
            if idle_fault(mesh, &service).is_some() {
                self.faulty.insert(service.clone());
            }
            self.services.insert(service);
        }
        self.mesh = mesh.clone();
    }
}

/// Returns the ports of a Service that have no healthy endpoint.
fn unhealthy_ports(mesh: &Mesh, name: &Name) -> Vec<u16> {
    let Some(spec) = mesh.service(name) else {
        return Vec::new();
    };
    // A Service that is only the parent of routes needs no endpoints: its backends have them.
    let mut routes = mesh.attached_routes(name).peekable();
    let is_only_a_parent = routes.peek().is_some()
        && mesh.select(&name.namespace, &spec.selector).is_empty()
        && !routes.any(|route| is_backend(mesh, route, name));
    if is_only_a_parent {
        return Vec::new();
    }
    let lacks_endpoints = |port: &u16| {
        let mut endpoints = mesh.endpoints(name, *port).into_iter();
        !endpoints.any(|endpoint| endpoint.health == Health::Healthy)
            && !has_remote_endpoint(mesh, name, *port)
    };
    let ports = spec.ports.iter().map(|it| it.port);
    ports.filter(lacks_endpoints).collect()
}

/// Returns whether a peered mesh has a healthy endpoint that takes a port's traffic.
fn has_remote_endpoint(mesh: &Mesh, name: &Name, port: u16) -> bool {
    let ports = mesh.remote_ports(&(name.clone(), port));
    let mut endpoints = ports.iter().flat_map(|it| &it.export.endpoints);
    endpoints.any(|it| it.is_healthy)
}

fn is_backend(mesh: &Mesh, route: &ObjectKey, service: &Name) -> bool {
    let rules = mesh.rules_of(route).into_iter();
    let mut backends = rules.flat_map(|rule| rule.backend_refs);
    backends.any(|backend| backend.service(&route.name) == *service)
}

/// Returns the Services whose health may differ between two meshes.
fn affected_services(old: &Mesh, new: &Mesh) -> BTreeSet<Name> {
    let mut services = BTreeSet::new();
    let mut changed_labels = BTreeMap::<String, BTreeSet<Labels>>::new();
    let mut namespaces = BTreeSet::new();
    for change in old.diff(new) {
        if let MeshChange::Object(ObjectKey { name, .. }) | MeshChange::Import(name) = &change {
            namespaces.insert(name.namespace.clone());
        }
        match change {
            MeshChange::Object(key)
                if matches!(key.kind(), Kind::Service | Kind::ServiceExport) =>
            {
                services.insert(key.name);
            }
            MeshChange::Import(service) => {
                services.insert(service);
            }
            MeshChange::Object(key) if key.kind() == Kind::TrafficPolicy => {
                let policies = [old, new].map(|mesh| mesh.traffic_policies().get(&key.name));
                let targets = policies
                    .into_iter()
                    .flatten()
                    .map(|it| &it.object.spec.target_ref);
                services.extend(targets.map(|it| Name::new(&*key.name.namespace, &*it.name)));
            }
            MeshChange::Object(key) if key.kind().is_route() => {
                let parents = old.parents_of(&key).iter().chain(new.parents_of(&key));
                services.extend(parents.filter_map(|parent| parent.service(&key.name)));
            }
            MeshChange::Object(key) if key.kind() != Kind::Workload => {}
            MeshChange::Object(ObjectKey { name, .. }) | MeshChange::Instance(name) => {
                let labels = [old.merged_labels(&name), new.merged_labels(&name)];
                let sets = changed_labels.entry(name.namespace).or_default();
                sets.extend(labels);
            }
            // An instance with a revoked identity is not an endpoint, and the level gates failover.
            MeshChange::Revocations | MeshChange::Level => {
                services.extend(new.services().keys().cloned())
            }
            MeshChange::Handover(name) => {
                let versions = [old, new]
                    .into_iter()
                    .filter_map(|mesh| mesh.handovers().get(&name));
                for workload in versions.flat_map(|handover| handover.withheld_workloads()) {
                    services.extend(new.services_of(&workload));
                }
            }
            MeshChange::Vip(_)
            | MeshChange::Links
            | MeshChange::Roots
            | MeshChange::TrustDomain
            | MeshChange::Incarnation => {}
        }
    }
    for namespace in namespaces {
        let backends = [old, new].map(|it| it.failover_backends(&namespace));
        services.extend(backends.into_iter().flatten().map(|(service, _)| service));
    }
    for (namespace, sets) in changed_labels {
        if sets.len() > MAX_LABEL_SETS {
            let from = new.services().range(Name::new(namespace.as_str(), "")..);
            let names = from.map(|(name, _)| name);
            let local = names.take_while(|name| name.namespace == namespace);
            services.extend(local.cloned());
        } else {
            for labels in sets {
                let selecting = new.services_selecting(&namespace, &labels);
                services.extend(selecting.into_iter().cloned());
            }
        }
    }
    let is_imported = |import: &Name| [old, new].iter().any(|it| it.service(import).is_some());
    let imports: Vec<Name> = services
        .iter()
        .map(import_name)
        .filter(is_imported)
        .collect();
    services.extend(imports);
    services
}

#[cfg(test)]
mod tests;
