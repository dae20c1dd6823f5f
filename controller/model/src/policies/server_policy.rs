//! One view of the kinds of policy that a server's sidecar enforces.

use std::collections::{BTreeMap, BTreeSet};

use super::hops::ServicePortName;
use crate::kinds::mesh_settings::DefaultAuthorization;

use crate::kinds::policy_target::{AttachedPolicy, PolicyTarget, RoutedBackends};
use crate::kinds::{
    Action, AuthorizationPolicySpec, ExternalAuthPolicySpec, JwtPolicySpec, LabelSelector,
    RateLimitPolicySpec, Spec, WorkloadSelection, is_default,
};
use crate::{AnyObject, Kind, Mesh, Name, ObjectKey, ObjectTable, in_namespace, specs};

/// The kinds of [`ServerPolicy`], in the order of their evaluation.
pub const SERVER_KINDS: [Kind; 4] = [
    Kind::AuthorizationPolicy,
    Kind::JwtPolicy,
    Kind::ExternalAuthPolicy,
    Kind::RateLimitPolicy,
];

/// The spec of a [`ServerPolicy`].
#[derive(Clone, Copy, Debug)]
pub enum ServerSpec<'a> {
    Authorization(&'a AuthorizationPolicySpec),
    Jwt(&'a JwtPolicySpec),
    ExternalAuth(&'a ExternalAuthPolicySpec),
    RateLimit(&'a RateLimitPolicySpec),
}

/// A stored policy of a kind that sidecars can enforce on inbound traffic.
#[derive(Clone, Copy, Debug)]
pub struct ServerPolicy<'a> {
    pub name: &'a Name,
    pub spec: ServerSpec<'a>,
}

impl<'a> ServerPolicy<'a> {
    /// Views an object, which need not be stored, if it has one of the [`SERVER_KINDS`].
    pub fn new(name: &'a Name, object: &'a AnyObject) -> Option<Self> {
        let spec = match object {
            AnyObject::AuthorizationPolicy(policy) if policy.spec.is_mesh_wide() => return None,
            AnyObject::AuthorizationPolicy(policy) => ServerSpec::Authorization(&policy.spec),
            AnyObject::JwtPolicy(policy) => ServerSpec::Jwt(&policy.spec),
            AnyObject::ExternalAuthPolicy(policy) => ServerSpec::ExternalAuth(&policy.spec),
            AnyObject::RateLimitPolicy(policy) => ServerSpec::RateLimit(&policy.spec),
            _ => return None,
        };
        Some(Self { name, spec })
    }

    pub const fn kind(&self) -> Kind {
        match self.spec {
            ServerSpec::Authorization(_) => Kind::AuthorizationPolicy,
            ServerSpec::Jwt(_) => Kind::JwtPolicy,
            ServerSpec::ExternalAuth(_) => Kind::ExternalAuthPolicy,
            ServerSpec::RateLimit(_) => Kind::RateLimitPolicy,
        }
    }

    pub fn key(&self) -> ObjectKey {
        ObjectKey::new(self.kind(), self.name.clone())
    }

    /// Returns whether both are the same object.
    pub fn is(&self, other: &ServerPolicy<'_>) -> bool {
        self.kind() == other.kind() && self.name == other.name
    }

    /// Returns `None` for a policy that selects workloads by label or by namespace.
    pub const fn target(&self) -> Option<&'a PolicyTarget> {
        match self.spec {
            ServerSpec::Authorization(spec) => spec.target_ref.as_ref(),
            ServerSpec::Jwt(spec) => spec.target_ref.as_ref(),
            ServerSpec::ExternalAuth(spec) => spec.target_ref.as_ref(),
            ServerSpec::RateLimit(spec) => spec.target_ref.as_ref(),
        }
    }

    /// Returns the target if it is a Service.
    pub(crate) fn service_target(&self) -> Option<&'a PolicyTarget> {
        self.target().filter(|it| it.object_kind() == Kind::Service)
    }

    /// Returns the target if it is a route.
    pub fn route_target(&self) -> Option<&'a PolicyTarget> {
        self.target().filter(|it| it.object_kind().is_route())
    }

    /// Returns `None` for a policy with a target.
    pub fn selection(&self) -> Option<WorkloadSelection<'a>> {
        let selection = match self.spec {
            ServerSpec::Authorization(spec) => spec.selection(),
            ServerSpec::Jwt(spec) => spec.selection(),
            ServerSpec::ExternalAuth(spec) => spec.selection(),
            ServerSpec::RateLimit(spec) => spec.selection(),
        };
        self.target().is_none().then_some(selection)
    }

    pub fn selector(&self) -> Option<&'a LabelSelector> {
        self.selection()?.selector
    }

    /// Returns the labels that every workload of the policy's selector has.
    pub fn match_labels(&self) -> &'a BTreeMap<String, String> {
        static NONE: BTreeMap<String, String> = BTreeMap::new();
        self.selector()
            .map_or(&NONE, |selector| &selector.match_labels)
    }

    /// Returns whether both have the same target, or the same selector and ports.
    pub fn has_same_scope(&self, other: &ServerPolicy<'_>) -> bool {
        match (self.target(), other.target()) {
            (Some(ours), Some(theirs)) => ours.is_same(theirs),
            _ => self.selection() == other.selection(),
        }
    }

    /// Returns whether the policy selects every port of every workload in its namespace.
    pub fn covers_namespace(&self) -> bool {
        self.selection()
            .is_some_and(WorkloadSelection::is_everything)
    }

    pub const fn routed_backends(&self) -> Option<RoutedBackends> {
        match self.spec {
            ServerSpec::Authorization(spec) => spec.routed_backends,
            ServerSpec::Jwt(spec) => spec.routed_backends,
            ServerSpec::ExternalAuth(spec) => spec.routed_backends,
            ServerSpec::RateLimit(spec) => spec.routed_backends,
        }
    }

    /// Returns whether a route may add workloads to the policy, at any feature level.
    pub(super) fn is_extensible(&self) -> bool {
        let target = self.target().map(PolicyTarget::object_kind);
        !self.is_exempt() && !self.covers_namespace() && target != Some(Kind::Gateway)
    }

    /// Returns whether the policy accepts that the backends of routes do not enforce it.
    pub fn is_exempt(&self) -> bool {
        // A plaintext client applies no route, so none leads it past `RequireMTLS`.
        self.routed_backends() == Some(RoutedBackends::Exempt) || self.requires_mtls()
    }

    /// Returns whether the sidecars of an `AuthorizationPolicy`'s own namespace enforce it. Only
    /// gateways authorize by route.
    fn is_for_own_servers(&self) -> bool {
        let is_mesh_wide = matches!(self.spec, ServerSpec::Authorization(it) if it.is_mesh_wide());
        self.route_target().is_none() && !is_mesh_wide
    }

    pub fn requires_mtls(&self) -> bool {
        matches!(self.spec, ServerSpec::Authorization(it) if it.action == Action::RequireMtls)
    }

    pub const fn is_fallback(&self) -> bool {
        matches!(self.spec, ServerSpec::Authorization(spec) if spec.fallback)
    }

    /// Returns whether `other` is a fallback that yields to this policy on a port that both cover.
    pub fn replaces(&self, other: &ServerPolicy<'_>) -> bool {
        match (self.spec, other.spec) {
            (ServerSpec::Authorization(own), ServerSpec::Authorization(theirs)) => {
                own.replaces(theirs) && self.name.namespace == other.name.namespace
            }
            _ => false,
        }
    }

    /// Returns whether this is an enforced `Allow` policy with an unconditional rule.
    pub fn allows_everything(&self) -> bool {
        self.is_allow()
            && matches!(self.spec, ServerSpec::Authorization(it) if it.rules.iter().any(is_default))
    }

    /// Returns whether this is an enforced `Allow` policy without rules.
    pub fn allows_nothing(&self) -> bool {
        self.is_allow() && matches!(self.spec, ServerSpec::Authorization(it) if it.rules.is_empty())
    }

    /// Returns whether the policy only counts the traffic that it would reject.
    pub const fn is_audit(&self) -> bool {
        match self.spec {
            ServerSpec::Authorization(spec) => spec.audit,
            ServerSpec::RateLimit(spec) => spec.audit,
            ServerSpec::Jwt(_) | ServerSpec::ExternalAuth(_) => false,
        }
    }

    /// Returns whether this is an `Allow` policy outside audit mode.
    pub fn is_allow(&self) -> bool {
        matches!(self.spec, ServerSpec::Authorization(it) if it.action == Action::Allow && !it.audit)
    }
}

impl Mesh {
    /// Returns whether a port without an `Allow` policy denies all its clients.
    pub fn denies_by_default(&self) -> bool {
        let settings = self.settings();
        settings.is_some_and(|it| {
            it.object.spec.default_authorization == Some(DefaultAuthorization::Deny)
        })
    }

    /// Returns a stored object if it is a server policy.
    pub fn server_policy(&self, key: &ObjectKey) -> Option<ServerPolicy<'_>> {
        fn get<'a, S: Spec>(
            table: &'a ObjectTable<S>,
            key: &ObjectKey,
            wrap: fn(&'a S) -> ServerSpec<'a>,
        ) -> Option<ServerPolicy<'a>> {
            let (name, spec) = specs(table, [key]).next()?;
            Some(ServerPolicy {
                name,
                spec: wrap(spec),
            })
        }
        get(
            self.authorization_policies(),
            key,
            ServerSpec::Authorization,
        )
        .filter(ServerPolicy::is_for_own_servers)
        .or_else(|| get(self.jwt_policies(), key, ServerSpec::Jwt))
        .or_else(|| get(self.external_auth_policies(), key, ServerSpec::ExternalAuth))
        .or_else(|| get(self.rate_limit_policies(), key, ServerSpec::RateLimit))
    }

    /// Returns the server policies among some objects, each once, by kind and then by name.
    pub fn server_policies_among<'k>(
        &self,
        keys: impl IntoIterator<Item = &'k ObjectKey>,
    ) -> Vec<ServerPolicy<'_>> {
        let mut found = Vec::from_iter(keys.into_iter().filter_map(|key| self.server_policy(key)));
        found.sort_by_key(|policy| {
            (
                SERVER_KINDS.iter().position(|kind| *kind == policy.kind()),
                policy.name,
            )
        });
        found.dedup_by(|first, second| first.is(second));
        found
    }

    /// Returns whether a namespace has a policy of one of the [`SERVER_KINDS`].
    pub fn has_server_policies(&self, namespace: &str) -> bool {
        SERVER_KINDS
            .iter()
            .any(|kind| self.first_in_namespace(*kind, namespace).is_some())
    }

    /// Returns the Service ports whose endpoints enforce a policy, by its target or by extension.
    pub fn services_under(&self, policy: &ServerPolicy<'_>) -> BTreeSet<ServicePortName> {
        let mut services = self.extended_services(policy);
        if let Some(target) = policy.target() {
            services.extend(self.enforcing_services(policy.name, target));
        }
        services
    }

    /// Returns at least the workloads that enforce a policy outside a handover.
    pub fn workloads_under(&self, policy: &ServerPolicy<'_>) -> BTreeSet<Name> {
        let services = self.services_under(policy).into_iter();
        let mut workloads =
            BTreeSet::from_iter(services.flat_map(|(name, _)| self.workloads_of(&name)));
        if let Some(selection) = policy.selection() {
            workloads.extend(self.matching_workloads(&policy.name.namespace, selection));
        }
        workloads
    }

    /// Returns a namespace's server policies, by kind and then by name. This scans them all.
    pub fn server_policies(&self, namespace: &str) -> Vec<ServerPolicy<'_>> {
        fn list<'a, S>(
            table: &'a ObjectTable<S>,
            namespace: &str,
            wrap: fn(&'a S) -> ServerSpec<'a>,
        ) -> impl Iterator<Item = ServerPolicy<'a>> {
            in_namespace(table, namespace).map(move |(name, entry)| ServerPolicy {
                name,
                spec: wrap(&entry.object.spec),
            })
        }
        let (authorization, external) =
            (self.authorization_policies(), self.external_auth_policies());
        let limits = self.rate_limit_policies();
        list(authorization, namespace, ServerSpec::Authorization)
            .filter(ServerPolicy::is_for_own_servers)
            .chain(list(self.jwt_policies(), namespace, ServerSpec::Jwt))
            .chain(list(external, namespace, ServerSpec::ExternalAuth))
            .chain(list(limits, namespace, ServerSpec::RateLimit))
            .collect()
    }

    /// Returns whether a policy's own target or selector includes a port of a workload in the
    /// policy's namespace.
    pub fn selects_port(&self, policy: &ServerPolicy<'_>, workload: &Name, port: u16) -> bool {
        if let Some(target) = policy.target() {
            return self
                .enforcing_ports(policy.name, target, workload)
                .contains(&port);
        }
        let selection = policy.selection();
        selection.is_some_and(|it| self.covers_port(it, workload, Some(port)))
    }

    /// Returns the ports of such a workload that a policy's own target or `ports` lead to.
    pub(super) fn explicit_ports(
        &self,
        policy: &ServerPolicy<'_>,
        workload: &Name,
    ) -> BTreeSet<u16> {
        match policy.target() {
            Some(target) => self.enforcing_ports(policy.name, target, workload),
            None => self.listed_ports(policy.selection().unwrap_or_default(), workload),
        }
    }
}
