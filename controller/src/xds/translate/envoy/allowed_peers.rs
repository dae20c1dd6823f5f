//! SDS: who may open an opaque connection to a port, `callers/<namespace>/<workload>:<port>`: the roots and the identities that its rules let in,
//! together. Envoy asks its filters about an opaque connection only when the client has said something, and by then the application has been connected
//! to and may have greeted. So these rules are kept in the handshake, by the names that a certificate may have; a set of names has no denials, so what
//! is denied is cut out of what is allowed (`names`).

mod names;

use std::sync::Arc;

use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::maille::v1::AuthorizationRule;
use xds_api::maille::v1::authorization_rule::Action;

use self::names::NameSet;
use super::super::authorization::WorkloadRules;
use super::super::upstream::unmatchable_identity;
use super::super::{TranslatedResource, rbac, revoked};
use super::tls::uri_san;
use super::{envoy_instance, secret};
use crate::model::{Mesh, Name};
use crate::xds::names::AllowedPeersName;

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    callers: &AllowedPeersName,
) -> Option<TranslatedResource> {
    envoy_instance(mesh, &callers.workload)?.port(callers.port)?;
    let rules = OpaqueRules::new(mesh, &callers.workload, callers.port);
    let mut patterns = names::patterns(&rules.allowed(), &rules.denied());
    if patterns.is_empty() {
        // No pattern would mean anybody.
        patterns.push(MatchPattern::Exact(unmatchable_identity(mesh)));
    }
    secret::validation_context(mesh, name, patterns.into_iter().map(uri_san).collect())
}

/// Whether a port's rules let in opaque connections in clear: who comes so has no name.
pub(super) fn allows_plaintext(mesh: &Mesh, workload: &Name, port: u16) -> bool {
    OpaqueRules::new(mesh, workload, port).allows_anonymous()
}

/// A port's rules as they hold for opaque connections.
struct OpaqueRules<'a> {
    mesh: &'a Mesh,
    domain: &'a str,
    /// Nobody can tell what a connection is about: a denial of some requests denies all of it,
    deny_rules: Vec<AuthorizationRule>,
    /// and an allowance of some allows none; `None`: nobody must be allowed.
    allow_rules: Option<Vec<AuthorizationRule>>,
}

impl<'a> OpaqueRules<'a> {
    fn new(mesh: &'a Mesh, workload: &Name, port: u16) -> Self {
        let labels = mesh.merged_labels(workload);
        let rules = WorkloadRules::new(mesh, workload, &labels);
        let is_deny = |rule: &AuthorizationRule| rule.action() == Action::Deny;
        let (deny_rules, mut allow_rules): (Vec<_>, Vec<_>) =
            rules.for_port(port).into_iter().partition(is_deny);
        let allows = |rule: &AuthorizationRule| rule.action() == Action::Allow;
        allow_rules.retain(|rule| allows(rule) && !rbac::has_http_conditions(rule));
        Self {
            mesh,
            domain: mesh.trust_domain(),
            deny_rules,
            allow_rules: rules.denies_by_default(Some(port)).then_some(allow_rules),
        }
    }

    fn allowed(&self) -> Vec<NameSet> {
        match &self.allow_rules {
            Some(rules) => rules
                .iter()
                .flat_map(|rule| self.matched_ids(rule))
                .collect(),
            None => vec![self.trust_domain_ids()],
        }
    }

    fn denied(&self) -> Vec<NameSet> {
        let deny_rules = self.deny_rules.iter();
        let revoked = revoked::identities(self.mesh).map(|id| NameSet::Exact(id.to_owned()));
        deny_rules
            .flat_map(|rule| self.matched_ids(rule))
            .chain(revoked)
            .collect()
    }

    fn allows_anonymous(&self) -> bool {
        let matches_anyone =
            |rule: &AuthorizationRule| rbac::source_patterns(self.domain, rule).is_empty();
        let is_allowed = |rules: &Vec<AuthorizationRule>| rules.iter().any(matches_anyone);
        !self.deny_rules.iter().any(matches_anyone)
            && self.allow_rules.as_ref().is_none_or(is_allowed)
    }

    fn trust_domain_ids(&self) -> NameSet {
        NameSet::Prefix(format!("spiffe://{}/", self.domain))
    }

    /// Those of ours whom a rule is about: who is in each of its lists.
    fn matched_ids(&self, rule: &AuthorizationRule) -> Vec<NameSet> {
        let lists = rbac::source_patterns(self.domain, rule).into_iter();
        lists.fold(vec![self.trust_domain_ids()], |matched, list| {
            let list: Vec<NameSet> = list.into_iter().filter_map(NameSet::from_pattern).collect();
            let intersect = |set: &NameSet| {
                list.iter()
                    .filter_map(|other| set.intersect(other))
                    .collect()
            };
            matched
                .iter()
                .flat_map(|set| -> Vec<NameSet> { intersect(set) })
                .collect()
        })
    }
}
