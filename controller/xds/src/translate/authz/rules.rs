//! Expands a workload's authorization policies into native rules for each port.

use super::trust_domains::{resolve, with_all_names};
use std::collections::{BTreeMap, BTreeSet};

use xds_api::maille::v1;
use xds_api::maille::v1::authorization_rule::Action as RuleAction;

use super::external::WorkloadAuthPolicies;
use super::jwt::{WorkloadJwtPolicies, claim_condition};
use super::port_policies::PortScope;
use super::route_scope::unenforceable_policies;
use controller_model::kinds::authorization_policy::{
    Action, AuthorizationPolicySpec, AuthorizationRule, HeaderCondition, Operation, Source,
};
use controller_model::kinds::fields::metadata::selects;
use controller_model::kinds::mesh_settings::DefaultAuthorization;
use controller_model::kinds::policy_target::PolicyTarget;
use controller_model::kinds::{Kind, ServicePort};
use controller_model::policies::server_policy::{ServerPolicy, ServerSpec};
use controller_model::{Mesh, Name};

/// A policy that selects the workload.
#[derive(Debug)]
struct AppliedPolicy<'a> {
    name: String,
    spec: &'a AuthorizationPolicySpec,
    scope: PortScope,
}

/// The authorization policies of one workload.
#[derive(Debug)]
pub(crate) struct WorkloadRules<'a> {
    mesh: &'a Mesh,
    /// Sorted with deny policies first, then by name.
    policies: Vec<AppliedPolicy<'a>>,
    /// The mesh default, which applies if there is no allow policy.
    default: DefaultAuthorization,
    /// The JWT policies, each of which adds a deny rule to its ports.
    pub(crate) jwt: WorkloadJwtPolicies<'a>,
    /// The external authorization policies, which are not rules.
    pub(crate) auth: WorkloadAuthPolicies<'a>,
    /// The deny rules that replace the policies of routes, each with its port.
    unenforceable: Vec<(u16, v1::AuthorizationRule)>,
}

impl<'a> WorkloadRules<'a> {
    /// Collects the policies that select a workload.
    pub(crate) fn new(mesh: &'a Mesh, workload: &Name, labels: &BTreeMap<String, String>) -> Self {
        let served = mesh.served_policies(workload);
        let applied = served.candidates.iter().filter_map(|policy| {
            let ServerPolicy {
                name,
                spec: ServerSpec::Authorization(spec),
            } = *policy
            else {
                return None;
            };
            let extended = served.extended.of(Kind::AuthorizationPolicy, name);
            let scope = PortScope::new(mesh, policy, workload, labels, extended)?;
            Some(AppliedPolicy {
                name: name.to_string(),
                spec,
                scope,
            })
        });
        let mut policies: Vec<AppliedPolicy<'a>> = applied.collect();
        policies.extend(mesh_wide_policies(mesh, workload));
        policies.sort_by_key(|policy| policy.spec.action != Action::Deny);
        let settings = mesh.settings().map(|entry| &entry.object.spec);
        let default = settings.and_then(|settings| settings.default_authorization);
        Self {
            mesh,
            policies,
            default: default.unwrap_or_default(),
            jwt: WorkloadJwtPolicies::new(mesh, workload, labels),
            auth: WorkloadAuthPolicies::new(mesh, workload, labels),
            unenforceable: unenforceable_policies(mesh, workload),
        }
    }

    /// Collects the policies of a Gateway's listener or route. The mesh default does not apply to
    /// those: the backends enforce it.
    pub(crate) fn from_policies(
        mesh: &'a Mesh,
        listed: &[(&Name, &'a AuthorizationPolicySpec)],
    ) -> Self {
        let applied = listed.iter().map(|&(name, spec)| AppliedPolicy {
            name: name.to_string(),
            spec,
            scope: PortScope::All,
        });
        let mut policies: Vec<AppliedPolicy<'a>> = applied.collect();
        policies.sort_by_key(|policy| policy.spec.action != Action::Deny);
        Self {
            mesh,
            policies,
            default: DefaultAuthorization::Allow,
            jwt: WorkloadJwtPolicies::default(),
            auth: WorkloadAuthPolicies::default(),
            unenforceable: Vec::new(),
        }
    }

    /// Returns every port that a policy mentions.
    pub(crate) fn named_ports(&self) -> impl Iterator<Item = u16> + '_ {
        let named = self.policies.iter().flat_map(|policy| {
            let targeted = policy.scope.named_ports();
            let operations = policy.spec.rules.iter().flat_map(|rule| &rule.to);
            let named = operations.flat_map(|to| to.ports.iter().chain(&to.not_ports));
            targeted.into_iter().chain(named.copied())
        });
        let denied = self.unenforceable.iter().map(|(port, _)| *port);
        named
            .chain(self.jwt.ports())
            .chain(self.auth.ports())
            .chain(denied)
    }

    /// Returns the rules for a port.
    pub(crate) fn for_port(&self, port: u16) -> Vec<v1::AuthorizationRule> {
        self.rules(Some(port))
    }

    /// Returns the rules for a port's opaque connections, which no authorizer can check.
    pub(crate) fn for_connections(&self, port: u16) -> Vec<v1::AuthorizationRule> {
        let mut rules = self.for_port(port);
        rules.extend(self.auth.connection_rule(port));
        rules
    }

    /// Returns the rules for the ports that no policy mentions.
    pub(crate) fn for_other_ports(&self) -> Vec<v1::AuthorizationRule> {
        self.rules(None)
    }

    fn rules(&self, port: Option<u16>) -> Vec<v1::AuthorizationRule> {
        // These rules are first, so that a missing token is reported as such.
        let mut rules = self.jwt.deny_rules(port);
        let denied = self.unenforceable.iter();
        let denied = denied.filter(|(number, _)| Some(*number) == port);
        rules.extend(denied.map(|(_, rule)| rule.clone()));
        for policy in self.applied_policies(port) {
            let written = policy.spec.rules.iter();
            let expanded = written.flat_map(|rule| policy.expand(self.mesh, rule, port));
            let only_adds = policy.spec.is_mesh_wide() && policy.spec.action == Action::Allow;
            // An enforced Allow rule would close an open port. There, it only matters to an audit.
            if !only_adds || self.denies_by_default(port) {
                rules.extend(expanded);
            } else if !self.audited_by(port).is_empty() {
                let action = RuleAction::WouldAllow as i32;
                rules.extend(expanded.map(|rule| v1::AuthorizationRule { action, ..rule }));
            }
        }
        rules
    }

    /// Returns whether traffic to a port must match an allow rule. `None` means unmentioned ports.
    pub(crate) fn denies_by_default(&self, port: Option<u16>) -> bool {
        let is_default = self.default == DefaultAuthorization::Deny;
        is_default || self.allow_policies(port).any(|policy| !policy.spec.audit)
    }

    /// Returns whether no client may send anything to a port.
    pub(crate) fn denies_everything(&self, port: u16) -> bool {
        let rules = self.for_port(port);
        let denies_all = |rule: &v1::AuthorizationRule| {
            *rule
                == v1::AuthorizationRule {
                    action: RuleAction::Deny as i32,
                    policy: rule.policy.clone(),
                    ..Default::default()
                }
        };
        let allows_any = rules.iter().any(|rule| rule.action() == RuleAction::Allow);
        rules.iter().any(denies_all) || (self.denies_by_default(Some(port)) && !allows_any)
    }

    /// Returns the audit-mode policy or setting that would make a port deny by default, or `""`.
    pub(crate) fn audited_by(&self, port: Option<u16>) -> String {
        let audited = self.allow_policies(port).find(|policy| policy.spec.audit);
        match (audited, self.default) {
            (Some(policy), _) => policy.name.clone(),
            (None, DefaultAuthorization::Audit) => Kind::MeshSettings.name().to_owned(),
            (None, _) => String::new(),
        }
    }

    /// Returns the policies that close a port to the clients that they do not allow.
    fn allow_policies(&self, port: Option<u16>) -> impl Iterator<Item = &AppliedPolicy<'a>> {
        let applied = self.applied_policies(port);
        applied.filter(|policy| policy.spec.action == Action::Allow && !policy.spec.is_mesh_wide())
    }

    /// Returns the policies that cover a port, without the fallbacks that others replace there.
    fn applied_policies(&self, port: Option<u16>) -> impl Iterator<Item = &AppliedPolicy<'a>> {
        let covering = self.policies.iter().filter(move |it| it.covers(port));
        covering.clone().filter(move |policy| {
            !policy.spec.fallback || !covering.clone().any(|it| it.spec.replaces(policy.spec))
        })
    }
}

impl AppliedPolicy<'_> {
    /// Returns whether the policy applies to a port. `None` means unmentioned ports.
    fn covers(&self, port: Option<u16>) -> bool {
        self.scope.covers(port)
    }

    /// Returns one rule for each pair of source and operation that applies to a port.
    fn expand(
        &self,
        mesh: &Mesh,
        rule: &AuthorizationRule,
        port: Option<u16>,
    ) -> Vec<v1::AuthorizationRule> {
        let (any_source, any_operation) = ([Source::default()], [Operation::default()]);
        let from = if rule.from.is_empty() {
            &any_source[..]
        } else {
            &rule.from
        };
        let mut plaintext = Vec::new();
        for source in from {
            if let Some(source) = mesh.plaintext_source(self.spec, source)
                && !from.contains(&source)
                && !plaintext.contains(&source)
            {
                plaintext.push(source);
            }
        }
        let from = from.iter().chain(&plaintext);
        let from: Vec<_> = from.map(|it| with_all_names(mesh, it)).collect();
        let from: Vec<_> = from.iter().filter_map(|it| resolve(it)).collect();
        let to = if rule.to.is_empty() {
            &any_operation[..]
        } else {
            &rule.to
        };
        let action = match (self.spec.action, self.spec.audit) {
            (Action::Allow, false) => RuleAction::Allow,
            (Action::Allow, true) => RuleAction::WouldAllow,
            (Action::Deny, false) => RuleAction::Deny,
            (Action::Deny, true) => RuleAction::WouldDeny,
            (Action::RequireMtls, _) => return Vec::new(),
        };
        to.iter()
            .filter(|to| to.includes_port(port))
            .flat_map(|operation| from.iter().map(move |source| (source, operation)))
            .map(|(source, operation)| v1::AuthorizationRule {
                action: action as i32,
                policy: self.name.clone(),
                identities: source.identities.clone(),
                namespaces: source.namespaces.clone(),
                methods: operation.methods.clone(),
                paths: with_encoded_paths(&operation.paths),
                conditions: conditions(source, operation),
            })
            .collect()
    }
}

fn mesh_wide_policies<'a>(
    mesh: &'a Mesh,
    workload: &Name,
) -> impl Iterator<Item = AppliedPolicy<'a>> {
    let selecting = mesh.mesh_wide_policies();
    let selecting = selecting.filter(|(_, spec)| mesh.is_under_mesh_wide(spec, workload));
    selecting.map(|(name, spec)| AppliedPolicy {
        name: name.to_string(),
        spec,
        scope: if spec.ports.is_empty() {
            PortScope::All
        } else {
            PortScope::Ports(mesh.listed_ports(spec.selection(), workload))
        },
    })
}

/// Returns, by port, the rules of the former `Allow` policies whose open traffic may finish.
pub(crate) fn draining_rules(
    mesh: &Mesh,
    workload: &Name,
) -> BTreeMap<u16, Vec<v1::AuthorizationRule>> {
    let mut by_port = BTreeMap::<u16, Vec<_>>::new();
    for (policy, port) in mesh.draining_policies(workload) {
        if let ServerSpec::Authorization(spec) = policy.spec {
            let rules = WorkloadRules::from_policies(mesh, &[(policy.name, spec)]);
            by_port
                .entry(port)
                .or_default()
                .extend(rules.for_port(port));
        }
    }
    by_port
}

/// Returns the `Allow` policies that close a workload's port to all other clients. `None` means
/// the ports that no policy mentions.
pub fn allow_policies(mesh: &Mesh, workload: &Name, port: Option<u16>) -> Vec<String> {
    let rules = WorkloadRules::new(mesh, workload, &mesh.merged_labels(workload));
    let enforced = rules.allow_policies(port).filter(|it| !it.spec.audit);
    enforced.map(|it| it.name.clone()).collect()
}

/// Returns the index in an `AuthorizationPolicy`'s `rules` from which the native rule comes that is
/// the policy's `nth` for a port.
pub fn rule_number(mesh: &Mesh, policy: &Name, port: u16, nth: usize) -> Option<usize> {
    let applied = AppliedPolicy {
        name: policy.to_string(),
        spec: &mesh.authorization_policies().get(policy)?.object.spec,
        scope: PortScope::All,
    };
    let rules = applied.spec.rules.iter().enumerate();
    let mut numbers = rules.flat_map(|(number, rule)| {
        let expanded = applied.expand(mesh, rule, Some(port));
        std::iter::repeat_n(number, expanded.len())
    });
    numbers.nth(nth)
}

/// Builds a rule's conditions. Returns `None` if there are none.
fn conditions(source: &Source, operation: &Operation) -> Option<v1::AuthorizationConditions> {
    let header = |header: &HeaderCondition| v1::AuthorizationHeader {
        name: header.name.to_ascii_lowercase(),
        values: header.values.clone(),
        not_values: header.not_values.clone(),
    };
    let certificate = source.client_certificate.clone();
    let conditions = v1::AuthorizationConditions {
        not_identities: source.not_identities.clone(),
        not_namespaces: source.not_namespaces.clone(),
        networks: source.networks.clone(),
        not_networks: source.not_networks.clone(),
        not_methods: operation.not_methods.clone(),
        not_paths: with_encoded_paths(&operation.not_paths),
        hosts: operation.hosts.clone(),
        not_hosts: operation.not_hosts.clone(),
        headers: operation.headers.iter().map(header).collect(),
        claims: source.claims.iter().map(claim_condition).collect(),
        missing_token: None,
        client_certificate: certificate.map(|it| v1::ClientCertificateCondition {
            subjects: it.subjects,
            dns_names: it.dns_names,
            uris: it.uris,
        }),
    };
    (conditions != v1::AuthorizationConditions::default()).then_some(conditions)
}

/// Returns the workload's ports behind a Service, with those to which the policy is `extended`.
/// Returns `None` if it has none of the latter, and the Service neither selects the workload nor
/// lists it in an EndpointSlice.
pub(super) fn targeted_ports(
    mesh: &Mesh,
    workload: &Name,
    labels: &BTreeMap<String, String>,
    target: &PolicyTarget,
    extended: BTreeSet<u16>,
) -> Option<BTreeSet<u16>> {
    let service = Name::new(workload.namespace.as_str(), target.name.as_str());
    let Some(spec) = mesh.service(&service) else {
        return (!extended.is_empty()).then_some(extended);
    };
    let is_targeted = |port: &ServicePort| target.port.is_none_or(|number| number == port.port);
    let mut found = selects(&spec.selector, labels).then(|| {
        let ports = spec.ports.iter().filter(|port| is_targeted(port));
        let ports = ports.filter_map(|port| mesh.target_port(workload, port));
        ports.collect::<BTreeSet<_>>()
    });
    for listed in mesh.slice_ports(workload) {
        if *listed.service == service && is_targeted(listed.port) {
            found.get_or_insert_default().insert(listed.target);
        }
    }
    if !extended.is_empty() {
        found.get_or_insert_default().extend(extended);
    }
    found
}

/// Adds the form in which clients send each path that has characters outside ASCII.
pub(super) fn with_encoded_paths(paths: &[String]) -> Vec<String> {
    let encoded = paths.iter().filter(|path| !path.is_ascii());
    let encoded = encoded.map(|path| xds_api::runtime::path::encode_non_ascii(path));
    paths.iter().cloned().chain(encoded).collect()
}
