//! The extension of a policy to the backends that get its target's traffic (`routedBackends`).
//!
//! Only the objects of the policy's namespace extend it, and only to Services of that namespace.
//! The result does not depend on which workloads exist, so a canary stays protected while the
//! stable version has no replicas.

use std::collections::{BTreeMap, BTreeSet};

use super::hops::{Hop, ServicePortName};
use super::index::Relation;
use super::policy_attachment::target_key;
use super::server_policy::{ServerPolicy, ServerSpec};
use crate::kinds::fields::metadata::selects;
use crate::kinds::policy_target::PolicyTarget;
use crate::{Kind, Mesh, Name};

/// The ports of one workload to which policies are extended.
#[derive(Debug, Default)]
pub struct ExtendedPorts<'a>(BTreeMap<(Kind, &'a Name), BTreeSet<u16>>);

impl<'a> ExtendedPorts<'a> {
    pub(super) fn insert(&mut self, policy: &ServerPolicy<'a>, port: u16) {
        let ports = self.0.entry((policy.kind(), policy.name));
        ports.or_default().insert(port);
    }

    /// Returns the ports of one policy.
    pub fn of(&self, kind: Kind, policy: &Name) -> BTreeSet<u16> {
        self.0.get(&(kind, policy)).cloned().unwrap_or_default()
    }
}

/// The policies that may apply to one workload.
#[derive(Debug)]
pub struct WorkloadPolicies<'a> {
    mesh: &'a Mesh,
    workload: Name,
    /// At least those that apply to any port, by kind and then by name.
    pub candidates: Vec<ServerPolicy<'a>>,
    /// The ports on which they apply although their own target or selector lacks them.
    pub extended: ExtendedPorts<'a>,
}

impl<'a> WorkloadPolicies<'a> {
    /// Returns whether a policy reaches a port. Another may still take precedence there.
    pub fn covers(&self, policy: &ServerPolicy<'_>, port: u16) -> bool {
        self.mesh.selects_port(policy, &self.workload, port)
            || self.extended.of(policy.kind(), policy.name).contains(&port)
    }

    /// Returns the policies that reach a port.
    pub fn covering(&self, port: u16) -> Vec<ServerPolicy<'a>> {
        let candidates = self.candidates.iter().copied();
        candidates
            .filter(|policy| self.covers(policy, port))
            .collect()
    }

    /// Adds some ports to some policies.
    pub(super) fn extend(&mut self, ports: &[(ServerPolicy<'a>, u16)]) {
        if ports.is_empty() {
            return;
        }
        let mut keys = BTreeSet::from_iter(self.candidates.iter().map(ServerPolicy::key));
        for (policy, port) in ports {
            self.extended.insert(policy, *port);
            keys.insert(policy.key());
        }
        self.candidates = self.mesh.server_policies_among(&keys);
    }
}

impl Mesh {
    /// Returns a workload's own policies and those that are extended to it, without the blanket
    /// policies. Those neither extend nor block an extension.
    pub fn specific_policies_of(&self, workload: &Name) -> WorkloadPolicies<'_> {
        let own = self.server_policies_among(self.specific_policies_selecting(workload));
        let mut extended = Vec::new();
        for hop in self.extensible_hops_to(workload) {
            for policy in self.policies_extended_by(&hop) {
                for port in self.ports_behind(workload, [hop.backend.clone()]) {
                    let mut rivals = own.iter().filter(|own| own.blocks_extension(&policy));
                    if !rivals.any(|own| self.selects_port(own, workload, port)) {
                        extended.push((policy, port));
                    }
                }
            }
        }
        let mut policies = WorkloadPolicies {
            mesh: self,
            workload: workload.clone(),
            candidates: own,
            extended: ExtendedPorts::default(),
        };
        policies.extend(&extended);
        policies
    }

    /// Returns at least the policies that apply to a Service's endpoints by their target or by
    /// extension, and those without a selector. Omits the blanket policies.
    pub fn specific_policies_at(&self, service: &Name) -> Vec<ServerPolicy<'_>> {
        let mut keys = self.specific_policies_guarding(service);
        for route in self.related(&Relation::RoutesTo(service.clone())) {
            keys.extend(self.policies_targeting(route));
        }
        if self.has_extensible_policies(&service.namespace) {
            for hop in self.hops_to(service) {
                keys.extend(
                    hop.services()
                        .flat_map(|source| self.specific_policies_guarding(source)),
                );
            }
        }
        keys.retain(|key| key.name.namespace == service.namespace);
        self.server_policies_among(keys)
    }

    /// Returns the policies that a hop extends to its backend.
    fn policies_extended_by(&self, hop: &Hop) -> Vec<ServerPolicy<'_>> {
        let guarding = hop
            .services()
            .flat_map(|service| self.specific_policies_guarding(service));
        let mut policies = self.server_policies_among(guarding);
        policies.retain(|policy| self.is_extended(policy) && self.can_extend(policy, hop));
        policies
    }

    /// Returns the Service ports to which a policy is extended.
    pub fn extended_services(&self, policy: &ServerPolicy<'_>) -> BTreeSet<ServicePortName> {
        if !self.is_extended(policy) || policy.covers_namespace() {
            return BTreeSet::new();
        }
        let diverting = self.objects_diverting(&self.services_guarded_by(policy));
        let hops = diverting.iter().flat_map(|via| self.hops_of(via));
        let followed = hops.filter(|hop| self.can_extend(policy, hop));
        followed.map(|hop| hop.backend).collect()
    }

    pub(crate) fn has_extensible_policies(&self, namespace: &str) -> bool {
        self.related(&Relation::ExtendedIn(namespace.to_owned()))
            .next()
            .is_some()
    }

    /// Returns whether a policy, unless it is exempt, extends to the backend of a hop.
    pub fn can_extend(&self, policy: &ServerPolicy<'_>, hop: &Hop) -> bool {
        let (namespace, (backend, _)) = (&policy.name.namespace, &hop.backend);
        let is_local = hop.via.name.namespace == *namespace
            && backend.namespace == *namespace
            && self.services().contains_key(backend);
        let is_protected = |source| self.always_protects(policy, source);
        // A rate limit counts no request that another rule of its route matches.
        let is_uncounted = policy.route_target().is_some_and(|target| {
            policy.kind() == Kind::RateLimitPolicy
                && target_key(policy.name, target) == hop.via
                && !self.is_targeted(policy.name, target, hop)
        });
        is_local
            && !is_uncounted
            && !policy.has_authorizer(&hop.backend)
            && (self.takes_route_traffic(policy, hop) || policy.sources(hop).any(is_protected))
    }

    /// Returns whether a hop carries requests of the route or rule that a policy targets, past any
    /// gateway that would enforce the policy.
    pub fn takes_route_traffic(&self, policy: &ServerPolicy<'_>, hop: &Hop) -> bool {
        let Some(target) = policy.route_target() else {
            return false;
        };
        let route = target_key(policy.name, target);
        let parents = self.parent_ports(&route);
        let shared = parents.iter().find(|it| hop.parents.contains(it));
        let (Some((service, _)), Some(rule)) = (shared, hop.rule) else {
            let mut backends = policy.siblings(hop).chain([&hop.backend]);
            return hop.is_inbound && hop.via != route && backends.any(|it| parents.contains(it));
        };
        if hop.via.name.namespace != route.name.namespace {
            // A consumer route replaces the routes of the Service's own namespace.
            return service.namespace == route.name.namespace;
        }
        let theirs = self.rule_requests(&hop.via, rule);
        let mut rules = self
            .rules_named(&route, target.section_name.as_deref())
            .into_iter();
        rules.any(|index| {
            let ours = self.rule_requests(&route, index);
            // A policy leaves out the more specific rules of its own route, but of no other.
            if hop.via == route {
                ours.shares(&theirs)
            } else {
                ours.may_contain(&theirs)
            }
        })
    }

    /// Returns whether a hop belongs to the route or rule that a policy targets.
    pub fn is_targeted(&self, policy: &Name, target: &PolicyTarget, hop: &Hop) -> bool {
        let rules = || self.rules_named(&hop.via, target.section_name.as_deref());
        target_key(policy, target) == hop.via && hop.rule.is_some_and(|it| rules().contains(&it))
    }

    /// Returns whether a policy applies to any workload that a Service port can select.
    pub(super) fn always_protects(
        &self,
        policy: &ServerPolicy<'_>,
        source: &ServicePortName,
    ) -> bool {
        let (name, number) = source;
        let service = self.service(name);
        let Some(service) = service.filter(|_| name.namespace == policy.name.namespace) else {
            return false;
        };
        let Some(target) = policy.service_target() else {
            return self.selects_service_port(policy, source) == Some(true);
        };
        let target_port = service.port(*number).map(|it| it.target());
        let mut targeted = self.enforcing_services(policy.name, target).into_iter();
        targeted.any(|other| {
            let selects_same = self.service(&other.0).is_some_and(|spec| {
                selects(&spec.selector, &service.selector)
                    && spec.port(other.1).map(|it| it.target()) == target_port
            });
            other == *source || selects_same
        })
    }

    /// Returns whether a policy's `selector` and `ports` cover all workloads of a Service port in
    /// its namespace, or `None` if that depends only on the names of their ports.
    pub(super) fn selects_service_port(
        &self,
        policy: &ServerPolicy<'_>,
        (name, number): &ServicePortName,
    ) -> Option<bool> {
        let selection = policy.selection().filter(|it| !it.is_everything());
        let Some((selection, service)) = selection.zip(self.service(name)) else {
            return Some(false);
        };
        let selector = selection.selector;
        let has_labels = selector.is_none_or(|it| it.always_matches(&service.selector));
        match service.port(*number) {
            Some(port) if has_labels => selection.has_port(&port.target()),
            _ => Some(false),
        }
    }

    /// Returns the hops that may extend a policy to a workload.
    fn extensible_hops_to(&self, workload: &Name) -> Vec<Hop> {
        if !self.has_extensible_policies(&workload.namespace) {
            return Vec::new();
        }
        let services = self.services_of(workload).into_iter();
        let local = services.filter(|service| service.namespace == workload.namespace);
        local.flat_map(|service| self.hops_to(&service)).collect()
    }
}

impl ServerPolicy<'_> {
    /// Returns the Service ports whose traffic a hop diverts, if the policy protects them.
    ///
    /// Without a parent, a gateway's traffic belongs to each backend of a split. So does the
    /// traffic of a selector, which may match only the canary once a tool has relabelled the stable
    /// version.
    pub fn sources<'h>(&self, hop: &'h Hop) -> impl Iterator<Item = &'h ServicePortName> + use<'h> {
        let has_siblings = hop.is_inbound || self.selection().is_some_and(|it| !it.is_everything());
        let siblings = self.siblings(hop).filter(move |_| has_siblings);
        hop.parents.iter().chain(siblings)
    }

    /// Returns the siblings from which the policy may extend to a hop's backend. A preview's policy
    /// is not meant for the stable version, unless it sets `routedBackends`.
    fn siblings<'h>(&self, hop: &'h Hop) -> impl Iterator<Item = &'h ServicePortName> + use<'h> {
        let is_explicit = self.routed_backends().is_some();
        let siblings = hop.siblings.iter();
        siblings.filter(move |sibling| is_explicit || !hop.previews.contains(sibling))
    }

    /// Returns whether this policy of a backend keeps another from being extended to it. A second
    /// `Allow` policy would admit more clients, and a port verifies tokens in one way.
    pub fn blocks_extension(&self, extended: &ServerPolicy<'_>) -> bool {
        if self.is_allow() && extended.is_allow() {
            return !self.covers_namespace() && (self.allows_nothing() || !extended.replaces(self));
        }
        let is_port_jwt = |policy: &ServerPolicy<'_>| {
            policy.kind() == Kind::JwtPolicy && policy.route_target().is_none()
        };
        is_port_jwt(self) && is_port_jwt(extended)
    }

    /// Returns whether the policy sends its checks to this port, which therefore cannot have them.
    pub fn has_authorizer(&self, port: &ServicePortName) -> bool {
        self.authorizer().as_ref() == Some(port)
    }

    /// Returns the Service port to which the policy sends its checks.
    pub fn authorizer(&self) -> Option<ServicePortName> {
        let ServerSpec::ExternalAuth(spec) = self.spec else {
            return None;
        };
        let backend = spec.backend_ref.as_ref()?;
        Some((backend.service(self.name), backend.port))
    }
}
