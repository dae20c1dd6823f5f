//! Whether one hop leads traffic past one policy, and why.
//!
//! The *sources* are the servers that would get the traffic without the hop. For a route from `api`
//! to `api-canary`, they are the pods of `api`. Each server of the backend must treat a request as
//! they do.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::report::Cause;
use super::{BypassFinder, failover, rewrites};
use crate::servers::copies::has_same_effect;
use crate::servers::{Server, equivalence};
use controller_model::kinds::policy_target::RoutedBackends;
use controller_model::peering::imported_name;
use controller_model::policies::egress::external_name;
use controller_model::policies::hops::Hop;
use controller_model::policies::policy_attachment::target_key;
use controller_model::policies::server_policy::ServerPolicy;
use controller_model::{Kind, Mesh, ObjectKey};

impl<'a> BypassFinder<'a> {
    /// Returns how a hop leads traffic past a policy, unless the policy accepts that.
    pub(super) fn cause(&self, policy: &ServerPolicy<'a>, hop: &Hop) -> Option<Cause> {
        if policy.has_authorizer(&hop.backend) {
            return None;
        }
        let sources = self.sources(policy, hop);
        let at_backend = match &sources {
            Some(sources) if !self.is_enforced_before(policy, hop) => {
                self.backend_cause(policy, hop, sources)
            }
            _ => None,
        };
        let at_backend = at_backend
            .or_else(|| failover::absent_workloads(self.mesh, &self.servers, policy, hop));
        let at_backend = at_backend.filter(|cause| {
            let is_within_reach = matches!(cause, Cause::NoSidecar | Cause::OtherPolicy);
            is_within_reach
                || policy.routed_backends() != Some(RoutedBackends::EnforceWherePossible)
        });
        if at_backend.is_some() {
            return at_backend;
        }

        // The backend lets nothing through by itself, but a filter may hide a request from it.
        let servers = self.servers.get(&hop.backend);
        if sources.is_none() && !servers.iter().any(|server| server.enforces(policy)) {
            return None;
        }
        rewrites::find(self.mesh, policy, hop).or_else(|| self.denial(policy, hop, &sources?))
    }

    /// Returns `None` unless a hop takes traffic that a policy protects. A route's policy has no
    /// servers apart from the route, so its sources are empty.
    fn sources(&self, policy: &ServerPolicy<'a>, hop: &Hop) -> Option<Rc<[Server<'a>]>> {
        if self.mesh.takes_route_traffic(policy, hop) {
            return Some(Rc::from([]));
        }
        for port in policy
            .sources(hop)
            .filter(|(service, _)| service.namespace == policy.name.namespace)
        {
            let servers = self.servers.get(port);
            let is_protected = if failover::source(hop).is_some() {
                // Failover takes the traffic of each replica, however it got there.
                servers
                    .iter()
                    .any(|server| server.has_sidecar && server.enforces(policy))
            } else {
                policy.route_target().is_none()
                    && servers.iter().any(|server| server.has_sidecar)
                    && servers.iter().all(|server| server.is_selected_by(policy))
            };
            if is_protected {
                return Some(servers);
            }
        }
        None
    }

    /// Returns whether an equal policy covers the hop's own route, or all its gateways. A bypass of
    /// that policy is reported for it.
    fn is_enforced_before(&self, policy: &ServerPolicy<'_>, hop: &Hop) -> bool {
        let mesh = self.mesh;
        // Two policies of one route must not excuse each other.
        if self.covers_hop(policy, hop) {
            return false;
        }
        let mut earlier = mesh.policies_targeting(&hop.via);
        for gateway in mesh.gateways_of(&hop.via) {
            earlier.extend(mesh.policies_targeting(&ObjectKey::new(Kind::Gateway, gateway)));
        }
        mesh.server_policies_among(earlier).iter().any(|other| {
            other.name.namespace == policy.name.namespace
                && !other.is_audit()
                && self.covers_hop(other, hop)
                && has_same_effect(policy, other)
        })
    }

    fn covers_hop(&self, policy: &ServerPolicy<'_>, hop: &Hop) -> bool {
        let Some(target) = policy.target() else {
            return false;
        };
        let object = target_key(policy.name, target);
        if object.kind() != Kind::Gateway {
            return self.mesh.is_targeted(policy.name, target, hop);
        }
        target.section_name.is_none()
            && hop.parents.is_empty()
            && self.mesh.gateways_of(&hop.via) == BTreeSet::from([object.name])
    }

    /// Returns why the backend of a hop does not protect its traffic as `sources` do.
    fn backend_cause(
        &self,
        policy: &ServerPolicy<'_>,
        hop: &Hop,
        sources: &[Server<'_>],
    ) -> Option<Cause> {
        let mesh = self.mesh;
        let (backend, port) = &hop.backend;
        if !sources.is_empty()
            && !sources
                .iter()
                .any(|source| equivalence::restricts(policy, source))
        {
            return None;
        }
        if imported_name(backend).is_some() {
            return Some(Cause::PeeredMesh);
        }
        if external_name(backend).is_some() {
            return Some(Cause::OutsideMesh);
        }

        let servers = self.servers.get(&hop.backend);
        if servers.is_empty() {
            let is_new = !mesh.services().contains_key(backend);
            let is_local = backend.namespace == policy.name.namespace;
            let is_covered = is_local && (mesh.is_extended(policy) || policy.covers_namespace());
            return (is_new && !is_covered).then_some(Cause::Unknown);
        }
        let mut others = servers
            .iter()
            .filter(|server| !sources.iter().any(|source| source.is(server)));
        if others.clone().any(|server| !server.has_sidecar) {
            return Some(Cause::NoSidecar);
        }
        let open =
            others.find(|server| !equivalence::is_protected(mesh, policy, sources, server))?;

        let may_select = policy
            .selection()
            .zip(mesh.service_port(backend, *port))
            .is_some_and(|(selection, port)| {
                !selection.is_everything() && selection.has_port(&port.target()) != Some(false)
            });
        Some(if open.workload.is_none() && may_select {
            // The labels and port names of its future workloads may match.
            Cause::Unknown
        } else if !mesh.can_extend(policy, hop) {
            Cause::OutOfReach
        } else if would_extension_help(mesh, policy, sources, &servers) {
            Cause::NotExtended
        } else {
            Cause::OtherPolicy
        })
    }

    /// Returns a cause if a running backend denies the clients that a policy admits at `sources`.
    fn denial(
        &self,
        policy: &ServerPolicy<'_>,
        hop: &Hop,
        sources: &[Server<'_>],
    ) -> Option<Cause> {
        let servers = self.servers.get(&hop.backend);
        let denies = |server: &Server<'_>| {
            let denies_clients =
                |source| equivalence::denies_clients(self.mesh, policy, source, server);
            // Only a gateway takes a hop without parents, and any `Allow` policy may be the one for
            // it.
            let is_certain =
                !hop.parents.is_empty() || equivalence::admits_nothing(self.mesh, server);
            server.workload.is_some() && is_certain && sources.iter().all(denies_clients)
        };
        (policy.is_allow() && servers.iter().any(denies)).then(|| Cause::Closed {
            can_extend: self.mesh.can_extend(policy, hop)
                && would_extension_help(self.mesh, policy, sources, &servers),
        })
    }
}

/// Returns whether `routedBackends: Enforce` would make the servers treat requests as `sources` do.
/// That is possible only until the upgrade is finalized, which makes that value the default.
fn would_extension_help(
    mesh: &Mesh,
    policy: &ServerPolicy<'_>,
    sources: &[Server<'_>],
    servers: &[Server<'_>],
) -> bool {
    !mesh.is_extended(policy)
        && servers.iter().all(|server| {
            let is_blocked = !server.enforces(policy)
                && server.policies().any(|own| own.blocks_extension(policy));
            // An EndpointSlice may list the pod of another namespace.
            let is_local = server
                .workload
                .as_ref()
                .is_none_or(|name| name.namespace == policy.name.namespace);
            is_local
                && !is_blocked
                && sources
                    .iter()
                    .all(|source| equivalence::has_same_rules(policy, source.port, server.port))
        })
}
