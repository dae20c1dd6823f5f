//! The ports of a workload that a policy selects, and the policies that each port applies.

use std::collections::{BTreeMap, BTreeSet};

use super::route_scope::RouteScope;
use super::rules::targeted_ports;
use crate::translate::route::server_side::RequestPattern;
use controller_model::kinds::policy_target::TargetKind;
use controller_model::policies::server_policy::{ServerPolicy, ServerSpec};
use controller_model::{Mesh, Name};

/// The ports that a policy applies to.
#[derive(Debug)]
pub(super) enum PortScope {
    All,
    Ports(BTreeSet<u16>),
}

impl PortScope {
    /// Returns `None` if a policy neither selects the workload nor is `extended` to it, or if its
    /// target is a Gateway or a route.
    pub(super) fn new(
        mesh: &Mesh,
        policy: &ServerPolicy<'_>,
        workload: &Name,
        labels: &BTreeMap<String, String>,
        extended: BTreeSet<u16>,
    ) -> Option<Self> {
        let Some(selection) = policy.selection() else {
            let target = policy
                .target()
                .filter(|it| it.kind == TargetKind::Service)?;
            return targeted_ports(mesh, workload, labels, target, extended).map(Self::Ports);
        };
        let mut ports = extended;
        if selection.selector.is_none_or(|it| it.matches(labels)) {
            if selection.ports.is_empty() {
                return Some(Self::All);
            }
            ports.extend(mesh.listed_ports(selection, workload));
        }
        (!ports.is_empty()).then_some(Self::Ports(ports))
    }

    /// Returns whether the scope includes a port. `None` means the ports that no policy names.
    pub(super) fn covers(&self, port: Option<u16>) -> bool {
        match self {
            Self::All => true,
            Self::Ports(ports) => port.is_some_and(|port| ports.contains(&port)),
        }
    }

    pub(super) fn named_ports(&self) -> BTreeSet<u16> {
        match self {
            Self::All => BTreeSet::new(),
            Self::Ports(ports) => ports.clone(),
        }
    }
}

/// A policy that selects the workload.
#[derive(Debug)]
pub(crate) struct SelectingPolicy<'a, S> {
    pub(crate) name: &'a Name,
    pub(crate) spec: &'a S,
    /// The requests of the targeted route, or `None` for all requests.
    pub(crate) requests: Option<Vec<RequestPattern>>,
}

/// A workload's policies of one kind, ranked for each port.
#[derive(Debug, Default)]
pub(super) struct PortPolicies<'a, S> {
    policies: BTreeMap<&'a Name, SelectingPolicy<'a, S>>,
    /// The key `None` stands for the ports that no policy names.
    applied: BTreeMap<Option<u16>, Vec<&'a Name>>,
}

impl<'a, S> PortPolicies<'a, S> {
    /// Collects the policies that select a workload, of the kind that `spec_of` accepts.
    pub(super) fn new(
        mesh: &'a Mesh,
        workload: &Name,
        labels: &BTreeMap<String, String>,
        spec_of: fn(ServerSpec<'a>) -> Option<&'a S>,
    ) -> Self {
        let served = mesh.served_policies(workload);
        let (mut policies, mut scopes) = (BTreeMap::new(), Vec::new());
        for policy in served.candidates {
            let Some(spec) = spec_of(policy.spec) else {
                continue;
            };
            let (name, extended) = (policy.name, served.extended.of(policy.kind(), policy.name));
            let found = if let Some(target) = policy.route_target() {
                let scope = RouteScope::new(mesh, name, target, workload, extended);
                scope.map(|it| (PortScope::Ports(it.ports), Some(it.requests)))
            } else {
                PortScope::new(mesh, &policy, workload, labels, extended).map(|it| (it, None))
            };
            if let Some((scope, requests)) = found {
                policies.insert(
                    name,
                    SelectingPolicy {
                        name,
                        spec,
                        requests,
                    },
                );
                scopes.push((policy, scope));
            }
        }
        let named = scopes.iter().flat_map(|(_, scope)| scope.named_ports());
        let ports: BTreeSet<Option<u16>> = named.map(Some).chain([None]).collect();
        let applied = ports.into_iter().map(|port| {
            let selecting = scopes.iter().filter(|(_, scope)| scope.covers(port));
            let ranked = mesh.rank_policies(selecting.map(|(policy, _)| *policy).collect());
            // A displaced policy still requires a token where it would have.
            let applied = ranked.applied.iter().chain(&ranked.unverified);
            (port, applied.map(|it| it.name).collect())
        });
        Self {
            policies,
            applied: applied.collect(),
        }
    }

    /// Returns every port that a policy names.
    pub(super) fn ports(&self) -> BTreeSet<u16> {
        self.applied.keys().flatten().copied().collect()
    }

    /// Returns the policies that a port applies. `None` means the ports that no policy names.
    pub(super) fn get(&self, port: Option<u16>) -> Vec<&SelectingPolicy<'a, S>> {
        let names = self.applied.get(&port).or(self.applied.get(&None));
        let names = names.into_iter().flatten();
        names.filter_map(|name| self.policies.get(name)).collect()
    }
}
