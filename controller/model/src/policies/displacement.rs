//! The policies that another of their kind displaces, for warnings, conditions and `maille check`.

pub mod claims;

use std::collections::BTreeSet;
use std::fmt;

use super::server_policy::ServerPolicy;
use crate::references::conditions::Condition;
use crate::{Kind, Mesh, Name, ObjectKey};
use claims::{Claim, Subject};

/// A policy that loses against another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Displacement {
    pub loser: ObjectKey,
    pub winner: ObjectKey,
    cause: Cause,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    SameTarget,
    /// Two `JWTPolicy`s reach one port of a workload through different targets.
    SharedPort,
    /// The winner targets a part of the loser's target. That is no conflict.
    Override,
}

impl Displacement {
    /// Returns `false` if the winner only overrides the loser for a part of its target.
    pub fn is_conflict(&self) -> bool {
        self.cause != Cause::Override
    }
}

impl fmt::Display for Displacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { loser, winner, .. } = self;
        match self.cause {
            Cause::SameTarget => write!(
                f,
                "{winner} has the same target as {loser}, and takes precedence; merge the two, or delete one"
            ),
            Cause::SharedPort => write!(
                f,
                "{winner} displaces {loser} on a workload's port that both select; use the same `issuers`, `tokenSources`, `claimHeaders` and `closeStreamsOnExpiry` in both, or separate their targets"
            ),
            Cause::Override => write!(
                f,
                "{winner} is more specific than {loser}, and replaces it for a part of its target; check that it protects that part as you intend"
            ),
        }
    }
}

impl Mesh {
    /// Returns the condition `Accepted: False` if a policy loses a conflict (GEP-713).
    pub fn conflicted_condition(&self, policy: &ObjectKey) -> Option<Condition> {
        let found = self.displacements(policy);
        let conflict = found.iter().find(|it| it.is_conflict())?;
        let message = conflict.to_string();
        Some(Condition::failed("Accepted", "Conflicted", message))
    }

    /// Returns the ways in which a policy loses against others.
    pub fn displacements(&self, policy: &ObjectKey) -> BTreeSet<Displacement> {
        let kind = policy.kind();
        let claims = self.claims(policy);
        let key = |name: &Name| ObjectKey::new(kind, name.clone());
        let mut found = BTreeSet::new();
        for claim in claims.iter().filter(|it| *it.policy == policy.name) {
            let mut add = |winner: &Name, cause| {
                let (loser, winner) = (key(claim.policy), key(winner));
                found.insert(Displacement {
                    loser,
                    winner,
                    cause,
                });
            };
            let rivals = claims.iter().filter(|it| it.subject == claim.subject);
            let equals = rivals.clone().filter(|it| it.part == claim.part);
            let first = equals.min_by_key(|it| self.claim_age(kind, it.policy));
            if let Some(winner) = first.filter(|it| it.policy != claim.policy) {
                add(winner.policy, Cause::SameTarget);
                continue;
            }
            if claim.part == (None, None) && self.is_replaced_by_parts(kind, claim) {
                let parts = rivals.filter(|it| it.part != claim.part && it.policy != claim.policy);
                parts.for_each(|it| add(it.policy, Cause::Override));
            }
            for winner in self.verifying_rivals(policy) {
                add(winner, Cause::SharedPort);
            }
        }
        found
    }

    /// Returns whether the policy of a port, a rule or a listener ends this claim's protection.
    fn is_replaced_by_parts(&self, kind: Kind, claim: &Claim<'_>) -> bool {
        let is_protection = matches!(
            kind,
            Kind::JwtPolicy
                | Kind::ExternalAuthPolicy
                | Kind::BasicAuthPolicy
                | Kind::BackendTlsPolicy
        );
        // Sidecars enforce the policies of both a route and its rule.
        let is_exclusive = match claim.subject {
            Subject::Object(target, name) if target.is_route() => {
                let route = ObjectKey::new(target, Name::new(&*claim.policy.namespace, name));
                let mut parents = self.parents_of(&route).iter();
                parents.any(|it| it.kind.has_listeners())
            }
            _ => true,
        };
        is_protection && is_exclusive
    }

    /// Returns the `JWTPolicy`s that displace one on a port of its workloads.
    fn verifying_rivals(&self, key: &ObjectKey) -> BTreeSet<&Name> {
        let verifies_port =
            |it: &ServerPolicy<'_>| it.kind() == Kind::JwtPolicy && it.route_target().is_none();
        let mut rivals = BTreeSet::new();
        let Some(policy) = &self.server_policy(key).filter(verifies_port) else {
            return rivals;
        };
        for workload in self.distinct_servers(policy) {
            let mut policies =
                self.server_policies_among(self.specific_policies_selecting(&workload));
            policies.retain(verifies_port);
            let targeted = policies.iter().map(|it| self.explicit_ports(it, &workload));
            let targeted: Vec<BTreeSet<u16>> = targeted.collect();
            // No Service leads to port 0, so it stands for all other ports.
            for port in targeted.iter().flatten().chain([&0]) {
                let selecting = policies.iter().zip(&targeted).filter(|(it, ports)| {
                    let selection = it.selection();
                    ports.contains(port)
                        || selection.is_some_and(|it| self.covers_port(it, &workload, None))
                });
                let ranked = self.rank_policies(selecting.map(|(it, _)| *it).collect());
                if ranked.unverified.iter().any(|it| it.is(policy)) {
                    rivals.extend(ranked.applied.first().map(|it| it.name));
                }
            }
        }
        rivals
    }

    /// Returns the workloads of a policy's Service or selector, without replicas.
    fn distinct_servers(&self, policy: &ServerPolicy<'_>) -> Vec<Name> {
        let namespace = policy.name.namespace.as_str();
        let service = policy.service_target();
        let service = service.map(|it| Name::new(namespace, it.name.as_str()));
        let spec = service.as_ref().and_then(|it| self.service(it));
        let mut workloads = match policy.selection() {
            Some(selection) => self.covered_workloads(namespace, selection),
            None => spec.map_or_else(Vec::new, |it| self.select(namespace, &it.selector)),
        };
        workloads.extend(service.iter().flat_map(|it| self.pods_in_slices(it)));
        let mut seen = BTreeSet::new();
        workloads.retain(|it| seen.insert((self.merged_labels(it), self.declared_ports(it))));
        workloads
    }
}
