//! The authorization policies of one workload as the dialect's rules, port by port.

use std::collections::{BTreeMap, BTreeSet};

use xds_api::maille::v1;
use xds_api::maille::v1::authorization_rule::Action as RuleAction;

use crate::model::kinds::authorization_policy::{
    Action, AuthorizationPolicySpec, AuthorizationRule, Operation, Source, TargetRef,
};
use crate::model::kinds::mesh_settings::DefaultAuthorization;
use crate::model::kinds::metadata::selects;
use crate::model::kinds::{Kind, PortRef, ServicePort};
use crate::model::{Mesh, Name};

/// The ports that a policy is about.
#[derive(Debug)]
enum Scope {
    All,
    Ports(BTreeSet<u16>),
}

/// A policy that selects the workload.
#[derive(Debug)]
struct Applied<'a> {
    name: String,
    spec: &'a AuthorizationPolicySpec,
    scope: Scope,
}

/// What a workload's policies say.
#[derive(Debug)]
pub(in crate::xds) struct Rules<'a> {
    /// The denials first, then by name.
    policies: Vec<Applied<'a>>,
    /// What holds where none of them allows anything.
    default: DefaultAuthorization,
}

impl<'a> Rules<'a> {
    /// Collects the policies that select a workload.
    pub(in crate::xds) fn of(
        mesh: &'a Mesh,
        workload: &Name,
        labels: &BTreeMap<String, String>,
    ) -> Self {
        let namespace = workload.namespace.as_str();
        let all = mesh
            .authorization_policies()
            .range(Name::new(namespace, "")..);
        let here = all.take_while(|(name, _)| name.namespace == namespace);
        let applied = here.filter_map(|(name, entry)| {
            let spec = &entry.object.spec;
            let scope = scope(mesh, workload, labels, spec)?;
            Some(Applied {
                name: name.to_string(),
                spec,
                scope,
            })
        });
        let mut policies: Vec<Applied<'a>> = applied.collect();
        policies.sort_by_key(|policy| policy.spec.action != Action::Deny);
        let settings = mesh.settings().map(|entry| &entry.object.spec);
        let default = settings.map(|settings| settings.default_authorization);
        Self {
            policies,
            default: default.unwrap_or_default(),
        }
    }

    /// Every port that a policy names.
    pub(in crate::xds) fn named_ports(&self) -> impl Iterator<Item = u16> + '_ {
        self.policies.iter().flat_map(|policy| {
            let targeted = match &policy.scope {
                Scope::All => BTreeSet::new(),
                Scope::Ports(ports) => ports.clone(),
            };
            let operations = policy.spec.rules.iter().flat_map(|rule| &rule.to);
            let named = operations.flat_map(|operation| operation.ports.iter().copied());
            targeted.into_iter().chain(named)
        })
    }

    /// The rules of a named port.
    pub(in crate::xds) fn for_port(&self, port: u16) -> Vec<v1::AuthorizationRule> {
        let about = |policy: &&Applied| policy.is_about(Some(port));
        let fits =
            |operation: &Operation| operation.ports.is_empty() || operation.ports.contains(&port);
        self.policies
            .iter()
            .filter(about)
            .flat_map(|policy| policy.rules(&fits))
            .collect()
    }

    /// The rules of all ports that are not named.
    pub(in crate::xds) fn elsewhere(&self) -> Vec<v1::AuthorizationRule> {
        let about = |policy: &&Applied| policy.is_about(None);
        let fits = |operation: &Operation| operation.ports.is_empty();
        self.policies
            .iter()
            .filter(about)
            .flat_map(|policy| policy.rules(&fits))
            .collect()
    }

    /// Whether a port needs a match; `None`: those that are not named.
    pub(in crate::xds) fn denies_by_default(&self, port: Option<u16>) -> bool {
        let is_default = self.default == DefaultAuthorization::Deny;
        is_default || self.allowing(port).any(|policy| !policy.spec.audit)
    }

    /// Who would demand a match there if it were more than a rehearsal; empty: nobody.
    pub(in crate::xds) fn audited_by(&self, port: Option<u16>) -> String {
        let rehearsed = self.allowing(port).find(|policy| policy.spec.audit);
        match (rehearsed, self.default) {
            (Some(policy), _) => policy.name.clone(),
            (None, DefaultAuthorization::Audit) => Kind::MeshSettings.name().to_owned(),
            (None, _) => String::new(),
        }
    }

    fn allowing(&self, port: Option<u16>) -> impl Iterator<Item = &Applied<'a>> {
        let all = self.policies.iter();
        all.filter(move |policy| policy.spec.action == Action::Allow && policy.is_about(port))
    }
}

impl Applied<'_> {
    /// Whether it is about a port; `None`: about those that are not named.
    fn is_about(&self, port: Option<u16>) -> bool {
        match &self.scope {
            Scope::All => true,
            Scope::Ports(ports) => port.is_some_and(|port| ports.contains(&port)),
        }
    }

    /// Every source with every operation that fits.
    fn rules(&self, fits: &impl Fn(&Operation) -> bool) -> Vec<v1::AuthorizationRule> {
        self.spec
            .rules
            .iter()
            .flat_map(|rule| self.expand(rule, fits))
            .collect()
    }

    fn expand(
        &self,
        rule: &AuthorizationRule,
        fits: &impl Fn(&Operation) -> bool,
    ) -> Vec<v1::AuthorizationRule> {
        let anybody = [Source::default()];
        let anything = [Operation::default()];
        let from = if rule.from.is_empty() {
            &anybody[..]
        } else {
            &rule.from
        };
        let to = if rule.to.is_empty() {
            &anything[..]
        } else {
            &rule.to
        };
        let pairs = to
            .iter()
            .filter(|operation| fits(operation))
            .flat_map(|operation| from.iter().map(move |source| (source, operation)));
        pairs
            .map(|(source, operation)| v1::AuthorizationRule {
                action: match (self.spec.action, self.spec.audit) {
                    (Action::Allow, false) => RuleAction::Allow,
                    (Action::Allow, true) => RuleAction::WouldAllow,
                    (Action::Deny, false) => RuleAction::Deny,
                    (Action::Deny, true) => RuleAction::WouldDeny,
                } as i32,
                policy: self.name.clone(),
                identities: source.identities.clone(),
                namespaces: source.namespaces.clone(),
                methods: operation.methods.clone(),
                paths: operation.paths.clone(),
            })
            .collect()
    }
}

/// The ports of the workload that a policy is about; `None` where it does not select the workload.
fn scope(
    mesh: &Mesh,
    workload: &Name,
    labels: &BTreeMap<String, String>,
    spec: &AuthorizationPolicySpec,
) -> Option<Scope> {
    if let Some(selector) = &spec.selector
        && !selects(&selector.match_labels, labels)
    {
        return None;
    }
    match &spec.target_ref {
        None => Some(Scope::All),
        Some(target) => targeted(mesh, workload, labels, target).map(Scope::Ports),
    }
}

/// Returns the workload's ports behind a Service, or `None` if the Service neither selects the
/// workload nor lists it in an EndpointSlice.
fn targeted(
    mesh: &Mesh,
    workload: &Name,
    labels: &BTreeMap<String, String>,
    target: &TargetRef,
) -> Option<BTreeSet<u16>> {
    let service = Name::new(workload.namespace.as_str(), target.name.as_str());
    let spec = &mesh.services().get(&service)?.object.spec;
    let is_meant = |port: &ServicePort| target.port.is_none_or(|number| number == port.port);
    let mut found = selects(&spec.selector, labels).then(|| {
        let ports = spec.ports.iter().filter(|port| is_meant(port));
        let ports = ports.filter_map(|port| target_port(mesh, workload, port));
        ports.collect::<BTreeSet<_>>()
    });
    for listed in mesh.slice_ports(workload) {
        if *listed.service == service && is_meant(listed.port) {
            found.get_or_insert_default().insert(listed.target);
        }
    }
    found
}

/// Where a port of a service that selects a workload leads there.
pub(super) fn target_port(mesh: &Mesh, workload: &Name, port: &ServicePort) -> Option<u16> {
    match port.target() {
        PortRef::Number(number) => Some(number),
        PortRef::Name(name) => named_port(mesh, workload, &name),
    }
}

fn named_port(mesh: &Mesh, workload: &Name, name: &str) -> Option<u16> {
    let instance = mesh.instances().get(workload).and_then(|entry| {
        let port = entry.instance.ports.iter().find(|port| port.name == name)?;
        u16::try_from(port.port).ok()
    });
    instance.or_else(|| {
        let workload = mesh.workloads().get(workload)?;
        let port = workload
            .object
            .spec
            .ports
            .iter()
            .find(|port| port.name == name)?;
        Some(port.port)
    })
}
