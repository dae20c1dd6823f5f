//! Whether a backend is only another version of a policy's servers, such as a canary.
//!
//! The mesh does not know which Services an application calls, so this is judged by the routes.

use std::collections::BTreeSet;

use controller_capabilities::servers::ServerCache;
use controller_model::Mesh;
use controller_model::policies::hops::{Hop, ServicePortName};
use controller_model::policies::server_policy::ServerPolicy;

/// The servers that a policy protects by its own target or selector.
pub(crate) struct Originals<'a, 'm> {
    pub(crate) mesh: &'m Mesh,
    pub(crate) servers: &'a ServerCache<'m>,
    pub(crate) policy: &'a ServerPolicy<'a>,
}

impl Originals<'_, '_> {
    /// Returns whether the backend of a hop is another version of these servers.
    pub(crate) fn has_version(&self, hop: &Hop) -> bool {
        // Clients call a route's parent by its own name.
        if hop.parents.contains(&hop.backend) {
            return false;
        }
        let Some(rule) = hop.rule else {
            return true;
        };
        if self.is_only_mirror(hop) && self.has_other_identity(hop) {
            return false;
        }
        let takes_protected_traffic = self.policy.route_target().is_some()
            || hop.parents.iter().any(|parent| self.serve(parent));
        if takes_protected_traffic {
            // A backend with paths or methods of its own is another application.
            self.mesh.rule_requests(&hop.via, rule).has_every_target()
                || hop.siblings.iter().any(|sibling| self.serve(sibling))
        } else {
            self.are_stable_version(hop, rule)
        }
    }

    fn serve(&self, port: &ServicePortName) -> bool {
        let servers = self.servers.get(port);
        servers.iter().any(|it| it.is_selected_by(self.policy))
    }

    /// Returns whether no rule of a hop's route uses the responses of its backend.
    fn is_only_mirror(&self, hop: &Hop) -> bool {
        let mut rules = 0..self.mesh.rules_of(&hop.via).len();
        !rules.any(|rule| {
            self.mesh
                .rule_backends(&hop.via, rule)
                .contains(&hop.backend)
        })
    }

    /// Returns whether a hop's backend runs as an identity that its running sources do not have.
    fn has_other_identity(&self, hop: &Hop) -> bool {
        let sources = hop.parents.iter().chain(&hop.siblings);
        let known = BTreeSet::from_iter(sources.flat_map(|port| self.identities(port)));
        !known.is_empty() && !self.identities(&hop.backend).is_subset(&known)
    }

    fn identities(&self, port: &ServicePortName) -> BTreeSet<String> {
        let servers = self.servers.get(port);
        let workloads = servers.iter().filter_map(|it| it.workload.as_ref());
        let instances = workloads.filter_map(|name| self.mesh.instance(name));
        instances.map(|it| it.identity.clone()).collect()
    }

    /// Returns whether these servers get the requests that no header or query diverts, or at least
    /// as much of the hop's own rule as its backend.
    fn are_stable_version(&self, hop: &Hop, rule: usize) -> bool {
        let mesh = self.mesh;
        let mut peers = mesh.peer_rules(&hop.via, rule).into_iter();
        let get_the_rest = peers.any(|(route, index)| {
            let is_own = route == hop.via && index == rule;
            let backends = mesh.rule_backends(&route, index);
            !is_own
                && !mesh.rule_requests(&route, index).is_conditional
                && backends.iter().any(|backend| self.serve(backend))
        });

        let mut original_weight = None;
        let mut backend_weight = None;
        let rules = mesh.rules_of(&hop.via);
        for backend in rules.get(rule).into_iter().flat_map(|it| it.backend_refs) {
            let port = (backend.service(&hop.via.name), backend.port);
            if port == hop.backend {
                backend_weight = backend_weight.max(Some(backend.weight));
            } else if self.serve(&port) {
                original_weight = original_weight.max(Some(backend.weight));
            }
        }
        get_the_rest || (original_weight.is_some() && original_weight >= backend_weight)
    }
}
