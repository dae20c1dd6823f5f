//! An index of the Services that have a port without a healthy endpoint.
//!
//! The index follows the mesh by its differences, so a query never has to visit every Service.
//!
//! On Kubernetes, such a Service may be outside the mesh, starting, or scaled to zero. It is
//! reported only while meshed calls to it fail.

use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tonic::Status;
use xds_api::maille::v1::UnhealthyServicesResponse;

use super::usage::RecentCalls;
use controller_core::util::analysis;
use controller_core::util::backlog::BACKLOG;
use controller_core::util::supervise::Stage;
use controller_model::peering::import_name;
use controller_model::{Health, Kind, Mesh, MeshChange, Name, ObjectKey, State};

/// Changes within this interval are indexed together. A query indexes the remainder itself.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// Services named in one response. An operator reads only the first few.
const MAX_NAMES: usize = 100;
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

    /// Lists the unhealthy Services in the namespaces that `includes` accepts.
    pub(super) async fn list(
        &self,
        includes: impl Fn(&str) -> bool + Send + 'static,
        calls: RecentCalls,
    ) -> Result<UnhealthyServicesResponse, Status> {
        let services = self.clone();
        Ok(analysis::run(move || services.updated().list(includes, &calls)).await?)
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
    /// The mesh that `by_namespace` describes.
    mesh: Mesh,
    by_namespace: BTreeMap<String, BTreeSet<String>>,
}

impl UnhealthyIndex {
    fn update(&mut self, mesh: &Mesh) {
        for service in affected_services(&self.mesh, mesh) {
            if is_unhealthy(mesh, &service) {
                let names = self.by_namespace.entry(service.namespace).or_default();
                names.insert(service.name);
            } else if let Some(names) = self.by_namespace.get_mut(&service.namespace) {
                names.remove(&service.name);
                if names.is_empty() {
                    self.by_namespace.remove(&service.namespace);
                }
            }
        }
        self.mesh = mesh.clone();
    }

    fn list(
        &self,
        includes: impl Fn(&str) -> bool,
        calls: &RecentCalls,
    ) -> UnhealthyServicesResponse {
        let mut response = UnhealthyServicesResponse::default();
        let namespaces = self.by_namespace.iter();
        for (namespace, names) in namespaces.filter(|(namespace, _)| includes(namespace)) {
            for name in names {
                let service = Name::new(namespace.as_str(), name.as_str());
                if self.mesh.is_k8s_namespace(namespace) && !calls.failing.contains(&service) {
                    continue;
                }
                response.count += 1;
                if response.services.len() < MAX_NAMES {
                    response.services.push(format!("{namespace}/{name}"));
                }
            }
        }
        response
    }
}

fn is_unhealthy(mesh: &Mesh, name: &Name) -> bool {
    let Some(spec) = mesh.service(name) else {
        return false;
    };
    // A Service that is only the parent of routes needs no endpoints: its backends have them.
    let selects_nothing = || mesh.select(&name.namespace, &spec.selector).is_empty();
    let is_only_a_parent = || {
        let mut routes = mesh.attached_routes(name).peekable();
        let is_routed = routes.peek().is_some();
        is_routed && selects_nothing() && !routes.any(|route| is_backend(mesh, route, name))
    };
    let lacks_endpoints = spec.ports.iter().any(|port| {
        let mut endpoints = mesh.endpoints(name, port.port).into_iter();
        !endpoints.any(|endpoint| endpoint.health == Health::Healthy)
            && !has_remote_endpoint(mesh, name, port.port)
    });
    lacks_endpoints && !is_only_a_parent()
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
