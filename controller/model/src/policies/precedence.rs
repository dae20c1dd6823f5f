//! The policies that a server applies, of those that select one of its ports.
//!
//! A Service, a selector or a rule has one `JWTPolicy` and one `ExternalAuthPolicy` on a port: the
//! one that names the port, or else the oldest. A port also verifies tokens in only one way. A
//! fallback `AuthorizationPolicy` yields to the other `Allow` policies.
//!
//! For example, three `JWTPolicy`s select a port: `all` targets its Service, `admin` that Service's
//! port, and the newer `team` its labels. `admin` replaces `all`, and verifies the tokens. `team`
//! applies too if it has the same issuers, and is `unverified` otherwise.

use super::server_policy::{ServerPolicy, ServerSpec};
use crate::kinds::WorkloadSelection;
use crate::{Kind, Mesh};

/// The outcome for the policies that select one port.
#[derive(Debug, Default)]
pub struct RankedPolicies<'a> {
    /// The policies that apply. The first `JWTPolicy` verifies the tokens.
    pub applied: Vec<ServerPolicy<'a>>,
    /// The `JWTPolicy`s that the first one displaces, although they have another target.
    pub unverified: Vec<ServerPolicy<'a>>,
}

impl Mesh {
    /// Ranks the policies that select a port. They must be sorted by name.
    pub fn rank_policies<'a>(&self, selecting: Vec<ServerPolicy<'a>>) -> RankedPolicies<'a> {
        let mut winners = self.winners_by_subject(selecting);
        let verifier = self
            .verifier_index(&winners)
            .map(|index| winners.remove(index).policy);

        let mut ranked = RankedPolicies::default();
        ranked.applied.extend(verifier);
        for Winner { policy, .. } in winners {
            // The policy of a route denies the requests that it cannot verify.
            let needs_verifier =
                policy.kind() == Kind::JwtPolicy && policy.route_target().is_none();
            let is_verified = verifier.is_some_and(|verifier| verifier.verifies_for(&policy));
            if needs_verifier && !is_verified {
                ranked.unverified.push(policy);
            } else {
                ranked.applied.push(policy);
            }
        }
        ranked
    }

    /// Drops the replaced fallbacks, and the policies that lose against one of their own subject.
    fn winners_by_subject<'a>(&self, mut selecting: Vec<ServerPolicy<'a>>) -> Vec<Winner<'a, '_>> {
        let age = |policy: &ServerPolicy<'_>| self.policy_age(policy.kind(), policy.name);
        selecting.sort_by_key(|policy| {
            let names_port = policy.target().is_some_and(|target| target.port.is_some());
            (!names_port, age(policy))
        });

        let mut winners = Vec::<Winner<'a, '_>>::new();
        for &policy in &selecting {
            if policy.is_fallback() && selecting.iter().any(|other| other.replaces(&policy)) {
                continue;
            }
            let excludes =
                |winner: &&mut Winner| policy.is_exclusive() && winner.policy.excludes(&policy);
            match winners.iter_mut().find(excludes) {
                Some(winner) => winner.age = winner.age.min(age(&policy)),
                None => winners.push(Winner {
                    policy,
                    age: age(&policy),
                }),
            }
        }
        winners
    }

    /// Returns the position of the `JWTPolicy` that verifies the port's tokens.
    fn verifier_index(&self, winners: &[Winner<'_, '_>]) -> Option<usize> {
        let is_for_route = |winner: &Winner<'_, '_>| winner.policy.route_target().is_some();
        let mut candidates = Vec::from_iter(winners.iter().enumerate());
        candidates.retain(|(_, winner)| winner.policy.kind() == Kind::JwtPolicy);
        candidates.sort_by_key(|(_, winner)| (is_for_route(winner), winner.age));

        let (mut index, mut verifier) = *candidates.first()?;
        for (position, newer) in candidates {
            // A newer policy verifies instead if it adds to the verification, so that both hold.
            let adds = newer.policy.verifies_for(&verifier.policy)
                && !verifier.policy.verifies_for(&newer.policy);
            if adds && is_for_route(newer) == is_for_route(verifier) {
                index = position;
                verifier = newer;
            }
        }
        Some(index)
    }
}

/// A policy that no other of its subject replaces.
struct Winner<'a, 'm> {
    policy: ServerPolicy<'a>,
    /// A port's policy takes the place of its Service's, and so has that one's age if it is older.
    age: (u64, Option<&'m str>),
}

/// A policy's kind, with its Service, route and rule, or its selector and ports.
type Subject<'a> = (
    Kind,
    Option<(Kind, &'a str, Option<&'a str>)>,
    Option<WorkloadSelection<'a>>,
);

impl<'a> ServerPolicy<'a> {
    fn subject(&self) -> Subject<'a> {
        let target = self.target();
        let target = target.map(|it| (it.object_kind(), &*it.name, it.section_name.as_deref()));
        (self.kind(), target, self.selection())
    }

    const fn is_exclusive(&self) -> bool {
        matches!(self.kind(), Kind::JwtPolicy | Kind::ExternalAuthPolicy)
    }

    /// Returns whether only one of two policies applies to a port that both select.
    pub(super) fn excludes(&self, other: &ServerPolicy<'_>) -> bool {
        self.is_exclusive() && self.subject() == other.subject()
    }

    /// Returns whether both are `JWTPolicy`s, and this one's verification serves the other too.
    pub(super) fn verifies_for(&self, other: &ServerPolicy<'_>) -> bool {
        matches!((self.spec, other.spec), (ServerSpec::Jwt(a), ServerSpec::Jwt(b)) if a.verifies_for(b))
    }
}
