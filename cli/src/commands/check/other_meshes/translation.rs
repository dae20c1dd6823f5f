//! Finds where the applied output of `maille migrate linkerd` may admit more than Linkerd would,
//! usually because the cluster has changed since. No IO.
//!
//! For example, a namespace's default has become `all-authenticated`, but the fallback policy that
//! was generated for it still admits plaintext.

use std::collections::{BTreeMap, BTreeSet};

use cli_core::util::json::ValueExt;
use cli_linkerd::output::{GENERATED_LABEL, TRANSLATION_HASH};
use cli_linkerd::security::server_policy_name;
use controller_model::kinds::authorization_policy::{
    Action, AuthorizationPolicySpec, AuthorizationRule,
};
use serde::Deserialize;
use serde_json::{Value, json};
use xds_api::other_meshes::linkerd::OPEN_POLICIES;

use super::requirement::{MeshedPod, Need};

/// Compares the applied AuthorizationPolicies with the `current` output, in the namespaces that
/// enforce earlier output. Returns the policies that differ, in each of their versions.
pub(super) fn outdated_policies(applied: &[Value], current: &[Value]) -> Vec<(Value, Need)> {
    let hash = |policy: &Value| policy["metadata"]["annotations"][TRANSLATION_HASH].clone();
    let is_enforced = |it: &&Value| is_generated(it) && it["spec"]["audit"] != true;
    let enforced = applied.iter().filter(is_enforced);
    let namespaces: BTreeSet<_> = enforced
        .map(|it| it["metadata"]["namespace"].text())
        .collect();
    let mut applied: BTreeMap<_, _> = applied.iter().map(|it| (it.qualified_name(), it)).collect();
    let mut outdated = Vec::new();
    for new in current
        .iter()
        .filter(|it| it["kind"] == "AuthorizationPolicy")
    {
        let old = applied.remove(&new.qualified_name());
        let is_current = |old: &Value| {
            hash(old) == hash(new) && (old["spec"]["audit"] != true || new["spec"]["audit"] == true)
        };
        if namespaces.contains(new["metadata"]["namespace"].text())
            && old.is_none_or(|it| is_generated(it) && !is_current(it))
        {
            outdated.extend(
                old.into_iter()
                    .chain([new])
                    .map(|it| (it.clone(), Need::Translation)),
            );
        }
    }
    let orphans = applied
        .into_values()
        .filter(is_enforced)
        .filter(|it| is_allow(it));
    outdated.extend(orphans.map(|it| (it.clone(), Need::Source)));
    outdated
}

/// Returns whether a policy of Maille selects a pod by its labels or its namespace.
pub(super) fn covers(policy: &Value, pod: MeshedPod<'_>) -> bool {
    policy["metadata"]["namespace"] == pod.namespace_name()
        && policy["spec"]["targetRef"].is_null()
        && pod.is_selected_by(&policy["spec"]["selector"])
}

/// Maille's enforced AuthorizationPolicies that [cover](covers) a pod.
pub(super) struct AppliedPolicies<'a>(Vec<&'a Value>);

impl<'a> AppliedPolicies<'a> {
    pub(super) fn new(pod: MeshedPod<'_>, all: &'a [Value]) -> Self {
        let enforced = all.iter().filter(|it| it["spec"]["audit"] != true);
        Self(enforced.filter(|it| covers(it, pod)).collect())
    }

    /// Returns the policy that replaces a Server.
    pub(super) fn translation(&self, server: &Value) -> Option<&'a Value> {
        let name = server_policy_name(server["metadata"]["name"].text());
        self.0.iter().copied().find(|it| {
            is_generated(it)
                && it["metadata"]["name"] == name
                && it["spec"]["ports"][0] == server["spec"]["port"]
        })
    }

    /// Returns whether a translated default is in force, and admits more than Linkerd's policy
    /// `name` does.
    pub(super) fn default_exceeds(&self, name: &str) -> bool {
        let mut defaults = Vec::new();
        for policy in &self.0 {
            let spec =
                spec(policy).filter(|spec| spec.action == Action::Allow && spec.ports.is_empty());
            defaults.extend(spec.map(|spec| (spec, is_generated(policy))));
        }
        defaults.iter().any(|(spec, is_generated)| {
            let is_replaced = defaults.iter().any(|(other, _)| other.replaces(spec));
            *is_generated && !is_replaced && !spec.rules.iter().all(|rule| is_within(rule, name))
        })
    }
}

/// Returns a policy's spec, unless the controllers cannot read it either.
fn spec(policy: &Value) -> Option<AuthorizationPolicySpec> {
    AuthorizationPolicySpec::deserialize(&policy["spec"]).ok()
}

pub(super) fn matches_all(policy: &Value) -> bool {
    policy["spec"]["rules"].items().any(|it| *it == json!({}))
}

/// Returns whether a policy admits by host. It ignores the letter case, unlike Linkerd.
pub(super) fn admits_by_host(policy: &Value) -> bool {
    let mut operations = policy["spec"]["rules"]
        .items()
        .flat_map(|it| it["to"].items());
    is_allow(policy) && operations.any(|it| it["hosts"].is_array())
}

pub(super) fn is_generated(policy: &Value) -> bool {
    policy["metadata"]["labels"][GENERATED_LABEL].is_string()
}

fn is_allow(policy: &Value) -> bool {
    policy["spec"]["action"]
        .as_str()
        .is_none_or(|it| it == "Allow")
}

/// Returns whether a rule has the conditions of Linkerd's policy `name`.
fn is_within(rule: &AuthorizationRule, name: &str) -> bool {
    let has_sources = !rule.from.is_empty();
    let needs_identity =
        has_sources && rule.from.iter().all(|source| !source.identities.is_empty());
    let needs_network = has_sources && rule.from.iter().all(|source| !source.networks.is_empty());
    match name {
        "all-authenticated" => needs_identity,
        "cluster-unauthenticated" => needs_network,
        "cluster-authenticated" => needs_identity && needs_network,
        _ => OPEN_POLICIES.contains(&name),
    }
}
