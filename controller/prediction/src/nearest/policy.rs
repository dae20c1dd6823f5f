//! Finds the rule of an `AuthorizationPolicy` that explains a denial.

mod traffic;
mod fields;

pub(crate) use traffic::Traffic;

use super::service::{compare_labels, port_text};
use super::{Comparison, nearest};
use crate::cause::{Cause, parse_name};
use controller_model::kinds::Action;
use controller_model::{Kind, Name, in_namespace};
use fields::{Entry, check_rule};
use proxy_rules::snapshot::RuleAction;

/// Returns the fields that the nearest rule of some `Allow` policies fails.
pub(crate) fn nearest_allow_rule(traffic: &Traffic<'_>, policies: &[String]) -> Vec<Comparison> {
    let (mut candidates, mut without_rules) = (Vec::new(), Vec::new());
    for policy in policies {
        let name = parse_name(policy);
        let Some(entry) = traffic.mesh.authorization_policies().get(&name) else {
            continue;
        };
        let (cause, rules) = (
            Cause::new(Kind::AuthorizationPolicy, &name),
            &entry.object.spec.rules,
        );
        if rules.is_empty() {
            let text = format!("is empty; {}", traffic.identity().text);
            without_rules.push(Comparison::described(cause.at("rules"), text));
        }
        for (number, rule) in rules.iter().enumerate() {
            let lists = check_rule(traffic, RuleAction::Allow, &cause.at_rule(number), rule);
            let unmet = |entries: Vec<Entry>| nearest(entries.into_iter().map(|it| it.unmet));
            candidates.push(lists.into_iter().flat_map(unmet).collect());
        }
    }
    if candidates.is_empty() {
        without_rules.truncate(1);
        return without_rules;
    }
    nearest(candidates)
}

/// Returns the fields by which a rule of a `Deny` policy matches.
pub(crate) fn matching_deny_fields(traffic: &Traffic<'_>, cause: &Cause) -> Vec<Comparison> {
    let policies = traffic.mesh.authorization_policies();
    let policy = cause.object.as_ref().and_then(|it| policies.get(&it.name));
    let Some((entry, number)) = policy.zip(cause.number) else {
        return Vec::new();
    };
    let spec = &entry.object.spec;
    let Some(rule) = spec.rules.get(number) else {
        return Vec::new();
    };
    let [from, to] = check_rule(traffic, RuleAction::Deny, cause, rule).map(|entries| {
        let matching = entries.into_iter().find(|entry| entry.unmet.is_empty());
        matching.map(|entry| entry.met)
    });
    let is_ambiguous = |source| traffic.mesh.plaintext_source(spec, source).is_some();
    let from = from.or_else(|| {
        let is_plaintext = traffic.client.peer.is_none() && rule.from.iter().any(is_ambiguous);
        let text = "names clients; one that does not use mTLS may be any of them".to_owned();
        is_plaintext.then(|| vec![Comparison::described(cause.at("from"), text)])
    });
    from.into_iter().chain(to).flatten().collect()
}

/// Explains a denial by default. A policy that selects other workloads is not for this one, so only
/// a policy that misses the port, or that selects nothing at all, is a candidate.
pub(crate) fn unselecting_policy(traffic: &Traffic<'_>, workload: &Name) -> Vec<Comparison> {
    let (mesh, mut candidates) = (traffic.mesh, Vec::new());
    let labels = mesh.merged_labels(workload);
    for (name, entry) in in_namespace(mesh.authorization_policies(), &workload.namespace) {
        let (spec, cause) = (
            &entry.object.spec,
            Cause::new(Kind::AuthorizationPolicy, name),
        );
        if spec.action != Action::Allow || spec.audit || spec.target_ref.is_some() {
            continue;
        }
        let Some(selector) = spec.selector.as_ref().filter(|it| !it.matches(&labels)) else {
            let ports = Vec::from_iter(spec.ports.iter().map(port_text));
            let actual = traffic.arrival();
            candidates.push(vec![Comparison::new(cause.at("ports"), &ports, &actual)]);
            continue;
        };
        let wanted = &selector.match_labels;
        if !wanted.is_empty() && mesh.select(&workload.namespace, wanted).is_empty() {
            let cause = cause.at("selector.matchLabels");
            candidates.push(compare_labels(&cause, wanted, workload, &labels));
        }
    }
    let text = format!(
        "has `Deny`, so each client needs an Allow policy; {}",
        traffic.identity().text
    );
    let default = Comparison::described(Cause::settings("defaultAuthorization"), text);
    let mut found = nearest(candidates);
    found.push(default);
    found
}
