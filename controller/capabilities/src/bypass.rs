//! Detection of routes, failover and exports that lead a policy's traffic past the policy.
//!
//! For example, a `JWTPolicy` targets the Service `api`, and a route sends a tenth of that
//! Service's requests to another namespace, whose sidecars ask for no token. This module finds the
//! hops and the policies to compare, and `causes` compares them.

mod rewrites;
mod report;
mod gateway_rules;
mod failover;
mod causes;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use crate::servers::ServerCache;
use controller_model::kinds::WorkloadSelection;
use controller_model::peering::import_name;
use controller_model::policies::hops::Hop;
use controller_model::policies::server_policy::ServerPolicy;
use controller_model::{Kind, Mesh, Name, ObjectKey};
pub use report::Bypass;
use report::Cause;

/// After this many routes, searching whole Gateways is cheaper than ruling that out for each.
const MAX_SINGLE_ROUTES: usize = 16;

/// A part of a mesh that is searched as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Area {
    /// The hops near any Service of a namespace, for the policies that cover all of it.
    Namespace(String),
    /// The hops of a route or an export.
    Object(ObjectKey),
    /// The failover of a namespace.
    Failover(String),
    /// The overlaps between the rules of a Gateway.
    Gateway(Name),
}

/// Finds the bypasses of one mesh. Each area is searched at most once.
#[derive(Debug)]
pub struct BypassFinder<'a> {
    mesh: &'a Mesh,
    servers: ServerCache<'a>,
    found: RefCell<BTreeMap<Area, Vec<Bypass>>>,
    /// The number of gateways' routes that have been asked about.
    gateway_routes: Cell<usize>,
}

impl<'a> BypassFinder<'a> {
    pub const fn new(mesh: &'a Mesh) -> Self {
        Self {
            mesh,
            servers: ServerCache::new(mesh),
            found: RefCell::new(BTreeMap::new()),
            gateway_routes: Cell::new(0),
        }
    }

    /// Returns the bypasses whose policy, route or backend is in one of some namespaces.
    pub fn touching(&self, includes: impl Fn(&str) -> bool) -> Vec<Bypass> {
        let mesh = self.mesh;
        let exports = mesh
            .service_exports()
            .keys()
            .map(|name| ObjectKey::new(Kind::ServiceExport, name.clone()));
        let mut areas = BTreeSet::from_iter(mesh.routes().chain(exports).map(Area::Object));
        areas.extend(
            mesh.traffic_policies()
                .keys()
                .map(|name| Area::Failover(name.namespace.clone())),
        );
        areas.extend(mesh.gateways().keys().cloned().map(Area::Gateway));
        self.collect(areas, |bypass| bypass.touches(&includes))
    }

    /// Returns the bypasses of a policy, or those that an object causes.
    pub fn involving(&self, key: &ObjectKey) -> Vec<Bypass> {
        let mesh = self.mesh;
        let failover = Area::Failover(key.name.namespace.clone());
        let mut areas = BTreeSet::new();
        if let Some(policy) = mesh.server_policy(key) {
            if policy.covers_namespace() {
                areas.insert(Area::Namespace(key.name.namespace.clone()));
            } else {
                let objects = mesh.objects_diverting(&services_near(mesh, &policy));
                areas.extend(objects.into_iter().map(Area::Object));
            }
            areas.insert(failover);
        } else if key.kind() == Kind::TrafficPolicy {
            areas.insert(failover);
        } else if key.kind() == Kind::ServiceExport {
            areas.insert(Area::Object(key.clone()));
        }

        let route = mesh.target_of(key).unwrap_or_else(|| key.clone());
        let gateways = mesh.gateways_of(&route);
        if !gateways.is_empty() {
            areas.extend(
                mesh.conditional_routes_beside([&route])
                    .cloned()
                    .map(Area::Object),
            );
            if self.may_overlap(&route) {
                areas.extend(gateways.into_iter().map(Area::Gateway));
            }
        }
        if route.kind().is_route() {
            areas.insert(Area::Object(route));
        }
        self.collect(areas, |bypass| bypass.involves(key))
    }

    /// Returns the policies that are lost where an edit of a gateway's route has replaced a
    /// protected backend. The edited mesh alone does not show that.
    pub fn replaced(&self, before: &Mesh, route: &ObjectKey) -> Vec<Bypass> {
        let mut found = Vec::new();
        for hop in self.mesh.route_hops(route) {
            let Some(rule) = hop.rule.filter(|_| hop.is_inbound) else {
                continue;
            };
            let requests = self.mesh.rule_requests(route, rule);
            let mut former_backends = Vec::new();
            for former_rule in before.rules_named(route, None) {
                if before.rule_requests(route, former_rule).shares(&requests) {
                    former_backends.extend(before.rule_backends(route, former_rule));
                }
            }
            former_backends
                .retain(|backend| *backend != hop.backend && !hop.siblings.contains(backend));

            // The new backend is compared as if it were a canary beside the former ones.
            let hop = Hop {
                siblings: former_backends,
                parents: Vec::new(),
                ..hop
            };
            for policy in self.candidates(&hop) {
                if hop
                    .siblings
                    .iter()
                    .all(|(service, _)| service.namespace != policy.name.namespace)
                {
                    continue;
                }
                let cause = match self.cause(&policy, &hop) {
                    None | Some(Cause::Rewrite { .. } | Cause::ChangedHeader(_)) => continue,
                    Some(Cause::Closed { .. }) => Cause::Closed { can_extend: false },
                    Some(_) => Cause::Replacement,
                };
                found.push(Bypass::new(policy.key(), &hop, cause));
            }
        }
        found
    }

    /// Returns `false` if no route for the hosts of a gateway's route is protected.
    fn may_overlap(&self, route: &ObjectKey) -> bool {
        self.gateway_routes.update(|count| count + 1);
        self.gateway_routes.get() > MAX_SINGLE_ROUTES
            || self
                .mesh
                .routes_sharing_hosts([route])
                .iter()
                .any(|rival| self.mesh.is_restricted(rival))
    }

    /// Returns the selected bypasses of some areas, sorted, and each once.
    fn collect(&self, areas: BTreeSet<Area>, is_selected: impl Fn(&Bypass) -> bool) -> Vec<Bypass> {
        let mut searched = self.found.borrow_mut();
        let mut selected = Vec::new();
        for area in areas {
            let all = searched
                .entry(area)
                .or_insert_with_key(|area| self.search(area));
            selected.extend(all.iter().filter(|bypass| is_selected(bypass)).cloned());
        }
        selected.sort_by(|a, b| a.identity().cmp(&b.identity()));
        selected.dedup_by(|a, b| a.identity() == b.identity());
        selected
    }

    fn search(&self, area: &Area) -> Vec<Bypass> {
        let hops = match area {
            Area::Namespace(namespace) => {
                let objects = self
                    .mesh
                    .objects_diverting(&services_in(self.mesh, namespace));
                let hops = objects.iter().flat_map(|via| self.mesh.hops_of(via));
                hops.collect()
            }
            Area::Object(via) => self.mesh.hops_of(via),
            Area::Failover(namespace) => self.mesh.failover_hops(namespace),
            Area::Gateway(gateway) => return gateway_rules::find_overlaps(self.mesh, gateway),
        };
        let mut found = Vec::new();
        for hop in &hops {
            for policy in self.candidates(hop) {
                found.extend(
                    self.cause(&policy, hop)
                        .map(|cause| Bypass::new(policy.key(), hop, cause)),
                );
            }
            found.extend(gateway_rules::find(self.mesh, hop));
            found.extend(failover::past_default(self.mesh, &self.servers, hop));
        }
        found
    }

    /// Returns at least the policies that a hop leads traffic past.
    fn candidates(&self, hop: &Hop) -> Vec<ServerPolicy<'a>> {
        let mesh = self.mesh;
        let namespaces = BTreeSet::from_iter(
            hop.services()
                .chain([&hop.via.name])
                .map(|name| &name.namespace),
        );
        if !namespaces
            .iter()
            .any(|namespace| mesh.has_server_policies(namespace))
            || is_transparent(mesh, hop)
        {
            return Vec::new();
        }
        let mut keys = BTreeSet::new();
        for port in hop
            .parents
            .iter()
            .chain(&hop.siblings)
            .chain([&hop.backend])
        {
            for server in self.servers.get(port).iter() {
                keys.extend(server.policies().map(ServerPolicy::key));
                // Any policy may have selected the workloads that a Service has lost.
                if server.workload.is_none() && failover::source(hop).is_some() {
                    keys.extend(
                        mesh.server_policies(&port.0.namespace)
                            .iter()
                            .map(ServerPolicy::key),
                    );
                }
            }
            keys.extend(
                mesh.attached_routes(&port.0)
                    .flat_map(|route| mesh.policies_targeting(route))
                    .cloned(),
            );
        }
        let mut policies = mesh.server_policies_among(&keys);
        policies.retain(|policy| {
            !policy.is_audit() && !policy.is_exempt() && namespaces.contains(&policy.name.namespace)
        });
        policies
    }
}

/// Returns whether requests reach the Service that was called unchanged, and no policy depends on
/// their route. That is the case for a rule that only sets timeouts or retries.
fn is_transparent(mesh: &Mesh, hop: &Hop) -> bool {
    let service = &hop.backend.0;
    let rule = hop
        .rule
        .and_then(|index| mesh.rules_of(&hop.via).get(index).copied());
    matches!(&hop.parents[..], [parent] if *parent == hop.backend)
        && hop.siblings.is_empty()
        && mesh.services().contains_key(service)
        && rule.is_some_and(|rule| {
            rule.filters.is_empty()
                && rule
                    .backend_refs
                    .iter()
                    .all(|backend| backend.filters.is_empty())
        })
        && mesh
            .attached_routes(service)
            .all(|route| mesh.policies_targeting(route).is_empty())
}

/// Returns the Services that a policy guards, or whose present or future workloads enforce it.
fn services_near(mesh: &Mesh, policy: &ServerPolicy<'_>) -> BTreeSet<Name> {
    let mut services = BTreeSet::from_iter(mesh.services_guarded_by(policy));
    for (service, _) in mesh.services_under(policy) {
        services.extend(mesh.with_subsets(&service));
    }
    with_other_names(mesh, services, mesh.workloads_under(policy))
}

/// Like [`services_near`], for any policy that covers a whole namespace.
fn services_in(mesh: &Mesh, namespace: &str) -> BTreeSet<Name> {
    let services = BTreeSet::from_iter(mesh.services_within(namespace, &BTreeMap::new()));
    let workloads = mesh.matching_workloads(namespace, WorkloadSelection::default());
    with_other_names(mesh, services, workloads)
}

/// Adds the Services of some workloads, and the imports of all.
fn with_other_names(
    mesh: &Mesh,
    mut services: BTreeSet<Name>,
    workloads: impl IntoIterator<Item = Name>,
) -> BTreeSet<Name> {
    for workload in workloads {
        services.extend(mesh.services_of(&workload));
    }
    let imports = Vec::from_iter(services.iter().map(import_name));
    services.extend(imports);
    services
}

#[cfg(test)]
mod tests;
