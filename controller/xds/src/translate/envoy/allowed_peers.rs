//! SDS validation context for a port's opaque connections, `callers/<namespace>/<workload>:<port>`:
//! the trust roots plus the identities that the port's rules allow.
//!
//! Envoy runs its filters on an opaque connection only after the client sends data. By then the
//! application is connected and may have sent a greeting, so the rules are enforced in the TLS
//! handshake with SAN matchers. SAN matchers cannot deny, so denied identities are subtracted from
//! the allowed ones (`names`). The handshake cannot check the source address, so conditions on it
//! fail closed, like those on requests.

mod names;

use std::sync::Arc;

use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::maille::v1::AuthorizationRule;
use xds_api::maille::v1::authorization_rule::Action;

use self::names::NameSet;
use super::tls::uri_san;
use super::{envoy_instance, secret};
use crate::names::AllowedPeersName;
use crate::translate::TranslatedResource;
use crate::translate::authz::rules::WorkloadRules;
use crate::translate::authz::{conditions, rbac, revoked};
use crate::translate::upstream::unmatchable_identity;
use controller_model::{Mesh, Name};

pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    callers: &AllowedPeersName,
) -> Option<TranslatedResource> {
    envoy_instance(mesh, &callers.workload)?.port(callers.port)?;
    let rules = OpaqueRules::new(mesh, &callers.workload, callers.port);
    let mut patterns = rules.patterns();
    if patterns.is_empty() {
        // An empty list would accept any peer.
        patterns.push(MatchPattern::Exact(unmatchable_identity(mesh)));
    }
    secret::validation_context(mesh, name, patterns.into_iter().map(uri_san).collect())
}

/// Returns whether a port's rules allow plaintext opaque connections, which have no identity.
pub(super) fn allows_plaintext(mesh: &Mesh, workload: &Name, port: u16) -> bool {
    OpaqueRules::new(mesh, workload, port).allows_anonymous()
}

/// A port's authorization rules as they apply to opaque connections.
struct OpaqueRules<'a> {
    mesh: &'a Mesh,
    /// Deny rules. Requests are not visible, so a rule that denies some denies the connection.
    deny_rules: Vec<AuthorizationRule>,
    /// Allow rules without request or network conditions. `None` if the port allows by default.
    allow_rules: Option<Vec<AuthorizationRule>>,
}

impl<'a> OpaqueRules<'a> {
    fn new(mesh: &'a Mesh, workload: &Name, port: u16) -> Self {
        let labels = mesh.merged_labels(workload);
        let rules = WorkloadRules::new(mesh, workload, &labels);
        let is_deny = |rule: &AuthorizationRule| rule.action() == Action::Deny;
        let (deny_rules, mut allow_rules): (Vec<_>, Vec<_>) =
            rules.for_connections(port).into_iter().partition(is_deny);
        let allows = |rule: &AuthorizationRule| rule.action() == Action::Allow;
        allow_rules.retain(|rule| allows(rule) && !rbac::has_http_conditions(rule));
        allow_rules.retain(|rule| !conditions::has_networks(rule));
        Self {
            mesh,
            deny_rules,
            allow_rules: rules.denies_by_default(Some(port)).then_some(allow_rules),
        }
    }

    /// Returns patterns that match exactly the allowed identities.
    fn patterns(&self) -> Vec<MatchPattern> {
        let rules = self.allow_rules.iter().flatten().chain(&self.deny_rules);
        let excluded: Vec<NameSet> = rules.flat_map(|rule| self.excluded_ids(rule)).collect();
        if excluded.is_empty() {
            return names::patterns(&self.allowed(), &self.denied());
        }
        // Any two sets are nested or disjoint. All names that are in a set, but in none of its
        // subsets, therefore get the same verdict.
        let mut sets: Vec<NameSet> = Vec::new();
        for set in [self.allowed(), self.denied(), excluded].concat() {
            if !sets.contains(&set) {
                sets.push(set);
            }
        }
        let mut patterns = Vec::new();
        for set in sets.iter().filter(|set| self.allows(set)) {
            let is_subset = |other: &&NameSet| *other != set && set.contains(other);
            let subsets: Vec<NameSet> = sets.iter().filter(is_subset).cloned().collect();
            patterns.extend(names::patterns(std::slice::from_ref(set), &subsets));
        }
        patterns
    }

    /// Returns the verdict for the names of a set that no rule names more specifically.
    fn allows(&self, set: &NameSet) -> bool {
        let covers = |sets: Vec<NameSet>| sets.iter().any(|other| other.contains(set));
        let matches = |rule: &AuthorizationRule| {
            covers(self.matched_ids(rule)) && !covers(self.excluded_ids(rule))
        };
        let is_allowed = match &self.allow_rules {
            Some(rules) => rules.iter().any(matches),
            None => covers(self.trust_domain_ids()),
        };
        let is_revoked = matches!(set, NameSet::Exact(name)
            if revoked::identities(self.mesh).any(|id| id == *name));
        is_allowed && !is_revoked && !self.deny_rules.iter().any(matches)
    }

    fn excluded_ids(&self, rule: &AuthorizationRule) -> Vec<NameSet> {
        let patterns = conditions::excluded_patterns(self.mesh, rule);
        patterns
            .into_iter()
            .filter_map(NameSet::from_pattern)
            .collect()
    }

    fn allowed(&self) -> Vec<NameSet> {
        match &self.allow_rules {
            Some(rules) => rules
                .iter()
                .flat_map(|rule| self.matched_ids(rule))
                .collect(),
            None => self.trust_domain_ids(),
        }
    }

    fn denied(&self) -> Vec<NameSet> {
        let deny_rules = self.deny_rules.iter();
        let revoked = revoked::identities(self.mesh).map(NameSet::Exact);
        deny_rules
            .flat_map(|rule| self.matched_ids(rule))
            .chain(revoked)
            .collect()
    }

    fn allows_anonymous(&self) -> bool {
        let matches_anyone =
            |rule: &AuthorizationRule| rbac::source_patterns(self.mesh, rule).is_empty();
        // An excluded client must not get in by using plaintext.
        let allows_anyone =
            |rule: &AuthorizationRule| matches_anyone(rule) && self.excluded_ids(rule).is_empty();
        let is_allowed = |rules: &Vec<AuthorizationRule>| rules.iter().any(allows_anyone);
        !self.deny_rules.iter().any(matches_anyone)
            && self.allow_rules.as_ref().is_none_or(is_allowed)
    }

    fn trust_domain_ids(&self) -> Vec<NameSet> {
        let prefixes = self
            .mesh
            .local_domains()
            .map(|it| format!("spiffe://{it}/"));
        prefixes.map(NameSet::Prefix).collect()
    }

    /// Returns the identities in this trust domain that match all of a rule's source lists.
    fn matched_ids(&self, rule: &AuthorizationRule) -> Vec<NameSet> {
        let lists = rbac::source_patterns(self.mesh, rule).into_iter();
        lists.fold(self.trust_domain_ids(), |matched, list| {
            let list: Vec<NameSet> = list.into_iter().filter_map(NameSet::from_pattern).collect();
            let mut both = Vec::new();
            for set in &matched {
                both.extend(list.iter().filter_map(|other| set.intersect(other)));
            }
            both
        })
    }
}
