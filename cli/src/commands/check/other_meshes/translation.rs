//! Finds where the applied output of `maille migrate linkerd` may admit more than Linkerd would,
//! usually because the cluster has changed since. No IO.

use std::collections::{BTreeMap, BTreeSet};

use cli_core::kubernetes::pod;
use cli_core::util::json::ValueExt;
use cli_linkerd::output::{GENERATED_LABEL, TRANSLATION_HASH};
use cli_linkerd::security::server_policy_name;
use serde_json::{Value, json};
use xds_api::network_policy::selects;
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
    let mut applied: BTreeMap<_, _> = applied.iter().map(|it| (pod::name(it), it)).collect();
    let mut outdated = Vec::new();
    for new in current
        .iter()
        .filter(|it| it["kind"] == "AuthorizationPolicy")
    {
        let old = applied.remove(&pod::name(new));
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
        && selects(&policy["spec"]["selector"], pod.labels())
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
        let covering = self
            .0
            .iter()
            .filter(|it| is_allow(it) && it["spec"]["ports"][0].is_null());
        let first = covering.clone().map(|it| Precedence::of(it)).min();
        covering
            .filter(|it| Some(Precedence::of(it)) == first && is_generated(it))
            .flat_map(|it| it["spec"]["rules"].items())
            .any(|rule| !is_within(rule, name))
    }
}

/// A port uses only the first of these kinds of Allow policy that covers it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Ordinary,
    WorkloadFallback,
    NamespaceFallback,
}

impl Precedence {
    fn of(policy: &Value) -> Self {
        match &policy["spec"] {
            spec if spec["fallback"] != true => Self::Ordinary,
            spec if spec["selector"].is_object() => Self::WorkloadFallback,
            _ => Self::NamespaceFallback,
        }
    }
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
fn is_within(rule: &Value, name: &str) -> bool {
    let requires = |field: &str| {
        let mut sources = rule["from"].items().peekable();
        sources.peek().is_some() && sources.all(|it| it[field].is_array())
    };
    match name {
        "all-authenticated" => requires("identities"),
        "cluster-unauthenticated" => requires("networks"),
        "cluster-authenticated" => requires("identities") && requires("networks"),
        _ => OPEN_POLICIES.contains(&name),
    }
}
