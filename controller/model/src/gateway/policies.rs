//! The policies that a gateway enforces for a listener and for a route's rule.

use std::collections::BTreeSet;

use super::{ResolvedGateway, ResolvedListener};
use crate::{
    Kind, Mesh, Name, ObjectKey, ObjectTable,
    kinds::{
        AuthorizationPolicySpec, BasicAuthPolicySpec, ExternalAuthPolicySpec, FaultPolicySpec,
        HttpPolicySpec, JwtPolicySpec, RateLimitPolicySpec, Spec,
        policy_target::{PolicyTarget, RoutedBackends},
        route::http::external_auth::{ExternalAuth, find_external_auth},
    },
    policies::policy_attachment::target_key,
};

/// The policies of an object and of one of its sections. Those of the section come first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GatewayPolicies<'a> {
    /// All authorization policies.
    pub authorization: Vec<(&'a Name, &'a AuthorizationPolicySpec)>,
    /// All HTTP policies.
    pub http: Vec<(&'a Name, &'a HttpPolicySpec)>,
    /// The most specific JWT policy.
    pub jwt: Option<(&'a Name, &'a JwtPolicySpec)>,
    /// The most specific basic authentication policy.
    pub basic_auth: Option<(&'a Name, &'a BasicAuthPolicySpec)>,
    /// The most specific external authorization policy.
    pub external_auth: Option<(&'a Name, &'a ExternalAuthPolicySpec)>,
    /// The rule's `ExternalAuth` filter, with its route.
    pub auth_filter: Option<(&'a ObjectKey, &'a ExternalAuth)>,
    /// All rate limit policies.
    pub rate_limits: Vec<(&'a Name, &'a RateLimitPolicySpec)>,
    /// The most specific fault policy that has not expired.
    pub fault: Option<(&'a Name, &'a FaultPolicySpec)>,
}

/// Returns the policies of a Gateway and of one listener. A `sectionName` selects only the
/// Gateway's own listeners, because the owner of a ListenerSet chooses the names of the others.
pub fn listener_policies<'a>(
    mesh: &'a Mesh,
    gateway: &ResolvedGateway,
    listener: &ResolvedListener,
) -> GatewayPolicies<'a> {
    let is_own = listener.owner.kind() == Kind::Gateway;
    let key = ObjectKey::new(Kind::Gateway, gateway.name.clone());
    policies(mesh, &key, is_own.then_some(listener.name.as_str()))
}

impl ResolvedListener {}

/// A policy, or the route of an `ExternalAuth` filter, that can reject a rule's requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restriction {
    pub key: ObjectKey,
    pub routed_backends: Option<RoutedBackends>,
}

impl Restriction {
    /// Returns whether the policy also applies to the requests that other rules take.
    pub fn covers_overlaps(&self) -> bool {
        self.routed_backends != Some(RoutedBackends::Exempt)
    }

    /// Returns whether it is meant for other backends too.
    pub fn is_required_elsewhere(&self) -> bool {
        matches!(self.routed_backends, None | Some(RoutedBackends::Enforce))
    }
}

impl GatewayPolicies<'_> {
    /// Returns the policies that authenticate or authorize, and then those that limit rates. Those
    /// in audit mode count only if `with_audit`.
    pub fn restrictions(&self, with_audit: bool) -> Vec<Restriction> {
        let mut found = Vec::new();
        let mut add = |kind: Kind, name: &Name, routed_backends: Option<RoutedBackends>| {
            found.push(Restriction {
                key: ObjectKey::new(kind, name.clone()),
                routed_backends,
            });
        };
        for (name, it) in &self.authorization {
            if with_audit || !it.audit {
                add(Kind::AuthorizationPolicy, name, it.routed_backends);
            }
        }
        if let Some((name, it)) = self.jwt {
            add(Kind::JwtPolicy, name, it.routed_backends);
        }
        if let Some((name, it)) = self.external_auth {
            add(Kind::ExternalAuthPolicy, name, it.routed_backends);
        }
        if let Some((name, _)) = self.basic_auth {
            add(Kind::BasicAuthPolicy, name, None);
        }
        if let Some((route, _)) = self.auth_filter {
            add(route.kind(), &route.name, None);
        }
        for (name, it) in &self.rate_limits {
            if with_audit || !it.audit {
                add(Kind::RateLimitPolicy, name, it.routed_backends);
            }
        }
        found
    }
}

/// Returns the policies of a route and of its rule with this name.
pub fn rule_policies<'a>(
    mesh: &'a Mesh,
    route: &ObjectKey,
    rule: Option<&str>,
) -> GatewayPolicies<'a> {
    policies(mesh, route, rule)
}

fn policies<'a>(mesh: &'a Mesh, object: &ObjectKey, section: Option<&str>) -> GatewayPolicies<'a> {
    let scope = TargetScope {
        mesh,
        attached: mesh.policies_targeting(object),
        section,
    };
    let tokens = scope.select(mesh.jwt_policies(), |spec| spec.target_ref.as_ref());
    let basic = scope.select(mesh.basic_auth_policies(), |spec| Some(&spec.target_ref));
    let external = scope.select(mesh.external_auth_policies(), |spec| {
        spec.target_ref.as_ref()
    });
    let mut faults = scope.select(mesh.fault_policies(), |spec| Some(&spec.target_ref));
    faults.retain(|(_, spec)| !mesh.is_fault_expired(spec));
    GatewayPolicies {
        authorization: scope.select(mesh.authorization_policies(), |it| it.target_ref.as_ref()),
        http: scope.select(mesh.http_policies(), |spec| Some(&spec.target_ref)),
        jwt: tokens.first().copied(),
        basic_auth: basic.first().copied(),
        external_auth: external.first().copied(),
        auth_filter: None,
        rate_limits: scope.select(mesh.rate_limit_policies(), |spec| spec.target_ref.as_ref()),
        fault: faults.first().copied(),
    }
}

struct TargetScope<'a> {
    mesh: &'a Mesh,
    /// The policies of the object and of all its sections.
    attached: Vec<&'a ObjectKey>,
    section: Option<&'a str>,
}

impl TargetScope<'_> {
    /// Returns the policies of the section and then those of the whole object, each by age and
    /// then by name.
    fn select<'t, S: Spec>(
        &self,
        table: &'t ObjectTable<S>,
        target_of: fn(&S) -> Option<&PolicyTarget>,
    ) -> Vec<(&'t Name, &'t S)> {
        let (mut of_section, mut of_object) = (Vec::new(), Vec::new());
        let keys = self.attached.iter().filter(|key| key.kind() == S::KIND);
        for (name, entry) in keys.filter_map(|key| table.get_key_value(&key.name)) {
            let spec = &entry.object.spec;
            match target_of(spec).map(|target| target.section_name.as_deref()) {
                Some(None) => of_object.push((name, spec)),
                Some(section) if section == self.section => of_section.push((name, spec)),
                _ => {}
            }
        }
        for policies in [&mut of_section, &mut of_object] {
            policies.sort_by_key(|(name, _)| self.mesh.policy_age(S::KIND, name));
        }
        of_section.append(&mut of_object);
        of_section
    }
}

impl Mesh {
    /// Returns the restrictions that each rule of a route enforces at a gateway.
    pub fn rule_restrictions(&self, route: &ObjectKey) -> Vec<Vec<Restriction>> {
        let rules = self.rules_of(route).into_iter();
        let restrictions = rules.map(|rule| {
            let mut policies = rule_policies(self, route, rule.name);
            policies.auth_filter = find_external_auth(rule.filters).map(|it| (route, it));
            policies.restrictions(false)
        });
        restrictions.collect()
    }

    /// Returns whether a rule of a route has a restriction.
    pub fn is_restricted(&self, route: &ObjectKey) -> bool {
        self.rule_restrictions(route)
            .iter()
            .any(|it| !it.is_empty())
    }

    /// Returns the Gateways whose traffic a policy may affect.
    pub fn gateways_targeted_by(&self, policy: &ObjectKey) -> BTreeSet<Name> {
        let Some(target) = self.any_policy_target(policy) else {
            return BTreeSet::new();
        };
        let key = target_key(&policy.name, target);
        match key.kind() {
            Kind::Gateway => BTreeSet::from([key.name]),
            _ => self.gateways_of(&key),
        }
    }
}
