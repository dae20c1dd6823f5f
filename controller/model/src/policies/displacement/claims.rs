//! One form for the targets of all kinds of policy that can conflict.

use crate::kinds::WorkloadSelection;
use crate::{Kind, Mesh, Name, ObjectKey, in_namespace, specs};

/// The creation time of a generated policy that is meant to lose against any user's.
pub const NEWEST: &str = "9999-01-01T00:00:00Z";

/// One target of a policy.
#[derive(Debug)]
pub(super) struct Claim<'a> {
    pub(super) policy: &'a Name,
    pub(super) subject: Subject<'a>,
    /// A port's number, or the name of a port, a rule or a listener.
    pub(super) part: (Option<u16>, Option<&'a str>),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Subject<'a> {
    Object(Kind, &'a str),
    Workloads(WorkloadSelection<'a>),
}

impl Mesh {
    /// Like [`Self::policy_age`], also for a `BackendTLSPolicy`.
    pub(super) fn claim_age(&self, kind: Kind, policy: &Name) -> (u64, Option<&str>) {
        let tls = self.backend_tls_policies().get(policy);
        match tls.filter(|_| kind == Kind::BackendTlsPolicy) {
            Some(it) => (
                it.created_at,
                it.object.metadata.creation_timestamp.as_deref(),
            ),
            None => self.policy_age(kind, policy),
        }
    }

    /// Returns at least the policies of a policy's kind that have its target or its selector.
    pub fn rivals_of(&self, policy: &ObjectKey) -> Vec<&ObjectKey> {
        let mut found = match (self.target_of(policy), self.server_policy(policy)) {
            (Some(target), _) => self.policies_targeting(&target),
            (None, Some(it)) => {
                self.specific_policies_matching(&it.name.namespace, it.match_labels())
            }
            (None, None) => Vec::new(),
        };
        found.retain(|other| other.kind == policy.kind);
        found.sort();
        found
    }

    /// Returns the targets of a policy and of its rivals, sorted by policy.
    pub(super) fn claims(&self, policy: &ObjectKey) -> Vec<Claim<'_>> {
        let kind = policy.kind();
        let mut claims = match kind {
            Kind::BackendTlsPolicy => self.tls_claims(&policy.name.namespace),
            _ if kind.is_ranked_policy() => {
                let rivals = self.rivals_of(policy).into_iter();
                rivals.filter_map(|rival| self.claim(rival)).collect()
            }
            _ => Vec::new(),
        };
        claims.retain(|claim| {
            let fault = self.fault_policies().get(claim.policy);
            let fault = fault.filter(|_| kind == Kind::FaultPolicy);
            !fault.is_some_and(|it| self.is_fault_expired(&it.object.spec))
                && self.claim_age(kind, claim.policy).1 != Some(NEWEST)
        });
        claims
    }

    fn claim<'a>(&'a self, key: &'a ObjectKey) -> Option<Claim<'a>> {
        let policy = &key.name;
        let (subject, part) = if let Some(target) = self.policy_target(key) {
            let subject = Subject::Object(target.object_kind(), &target.name);
            (subject, (target.port, target.section_name.as_deref()))
        } else if let Some(selection) = self.policy_selection(key) {
            (Subject::Workloads(selection), (None, None))
        } else {
            // Rivals have the same kind of target.
            let (_, spec) = specs(self.traffic_policies(), [key]).next()?;
            let target = &spec.target_ref;
            (
                Subject::Object(Kind::Service, &target.name),
                (target.port, None),
            )
        };
        Some(Claim {
            policy,
            subject,
            part,
        })
    }

    fn tls_claims(&self, namespace: &str) -> Vec<Claim<'_>> {
        let mut claims = Vec::new();
        for (policy, entry) in in_namespace(self.backend_tls_policies(), namespace) {
            for target in &entry.object.spec.target_refs {
                let kind = target.is_service().then_some(Kind::Service);
                let kind = kind.or(target.is_external().then_some(Kind::ExternalService));
                claims.extend(kind.map(|kind| Claim {
                    policy,
                    subject: Subject::Object(kind, &target.name),
                    part: (None, target.section_name.as_deref()),
                }));
            }
        }
        claims
    }
}
