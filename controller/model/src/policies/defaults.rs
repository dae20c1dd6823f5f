//! The defaults of policies that depend on the feature level.
//!
//! They translate to fields that the proxies of the previous release know, so those proxies get
//! them too once the upgrade is finalized.

use super::server_policy::ServerPolicy;
use crate::kinds::authorization_policy::Source;
use crate::kinds::{Action, AuthorizationPolicySpec};
use crate::{Kind, Mesh};

/// The feature level from which the defaults of this module apply.
///
/// `apply` ends the assignments of a handover by [`Mesh::is_extended`], so the earlier default must
/// become an `OldRule` when its level is no longer served.
pub const POLICY_DEFAULTS_LEVEL: u32 = 6;

impl Mesh {
    /// Returns whether policies have the defaults of [`POLICY_DEFAULTS_LEVEL`].
    pub fn has_safe_policy_defaults(&self) -> bool {
        self.policy_level() >= POLICY_DEFAULTS_LEVEL
    }

    /// Returns whether a policy extends to the backends of routes.
    pub fn is_extended(&self, policy: &ServerPolicy<'_>) -> bool {
        match policy.routed_backends() {
            Some(value) => value.extends(),
            None => self.has_safe_policy_defaults() && policy.is_extensible(),
        }
    }

    /// Returns a source for the plaintext clients that may be those which `source` of a `Deny`
    /// policy names. A denied client must not get in by hiding its identity.
    ///
    /// A source with `trustDomains` asks for a certificate, and so has none. Neither has a
    /// gateway's policy, because no client of a listener has an identity.
    pub fn plaintext_source(
        &self,
        policy: &AuthorizationPolicySpec,
        source: &Source,
    ) -> Option<Source> {
        let mut targets = policy.target_ref.iter();
        let is_at_gateway = targets.any(|target| target.object_kind() != Kind::Service);
        let names_local_clients = if source.identities.is_empty() {
            !source.namespaces.is_empty()
        } else {
            source.identities.iter().any(|it| self.may_be_local(it))
        };
        let is_ambiguous = self.has_safe_policy_defaults()
            && policy.action == Action::Deny
            && !is_at_gateway
            && source.trust_domains.is_empty()
            && names_local_clients;
        is_ambiguous.then(|| Source {
            identities: Vec::new(),
            namespaces: Vec::new(),
            not_identities: vec!["*".to_owned()],
            not_namespaces: Vec::new(),
            ..source.clone()
        })
    }

    /// Returns whether an identity pattern may match a workload of this mesh.
    fn may_be_local(&self, pattern: &str) -> bool {
        self.local_domains().any(|domain| {
            let start = format!("spiffe://{domain}/");
            let prefix = pattern.strip_suffix('*');
            pattern.starts_with(&start) || prefix.is_some_and(|prefix| start.starts_with(prefix))
        })
    }
}
