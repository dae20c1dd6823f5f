//! Blanket policies: the `Allow` and `Deny` policies that apply to every port of a namespace,
//! whichever other policies exist.
//!
//! They are the same for all workloads of the namespace, so the lookups for one workload or Service
//! omit them. The cost of a review is then the sum of its policies and workloads, not the product.

use super::extension::WorkloadPolicies;
use super::index::Relation;
use super::server_policy::ServerPolicy;
use crate::{Kind, Mesh, Name};

impl ServerPolicy<'_> {
    /// Returns whether this is a blanket policy, which may be in audit mode.
    pub fn is_blanket(&self) -> bool {
        self.kind() == Kind::AuthorizationPolicy
            && self.covers_namespace()
            && !self.is_fallback()
            && !self.requires_mtls()
    }
}

impl Mesh {
    /// Returns the blanket policies of a namespace, by name.
    pub fn blanket_policies<'a>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = ServerPolicy<'a>> + use<'a> {
        let keys = self.related(&Relation::BlanketIn(namespace.to_owned()));
        keys.filter_map(|key| self.server_policy(key))
    }

    /// Returns all policies of a workload: its specific ones, and its namespace's blanket policies.
    pub fn policies_of(&self, workload: &Name) -> WorkloadPolicies<'_> {
        let mut policies = self.specific_policies_of(workload);
        let candidates = &mut policies.candidates;
        // Authorization is the first of the `SERVER_KINDS`.
        candidates.splice(..0, self.blanket_policies(&workload.namespace));
        let end = candidates.partition_point(|policy| policy.kind() == Kind::AuthorizationPolicy);
        candidates[..end].sort_by_key(|policy| policy.name);
        policies
    }
}
