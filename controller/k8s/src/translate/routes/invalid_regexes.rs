//! Blocks the requests of a gateway's rule whose matches have an invalid regular expression.
//!
//! Other gateways accept a larger syntax than RE2. If such a route were ignored, a broader route of
//! the host would serve its requests without its filters and policies.

use std::collections::BTreeMap;

use serde_json::Value;

use super::{RouteOutcome, keep_first_headers, rule_index, service_parents};
use controller_ingress::widen_regex;
use controller_model::manifest::ManifestProblem;

/// Parses a rejected route again, with each invalid expression widened to its literal start, and
/// with those rules marked as unsupported. Returns `None` if the route has other problems, or a
/// parent that is no Gateway.
pub(crate) fn block(
    spec: &Value,
    problems: &[ManifestProblem],
    parse: impl Fn(&Value) -> RouteOutcome,
) -> Option<RouteOutcome> {
    // A Service's callers keep the last valid version, and its Gateway may be another controller's.
    if service_parents(spec).next().is_some() {
        return None;
    }
    let mut spec = spec.clone();
    // The paths of the problems refer to the list without duplicates.
    let rules = spec.get_mut("rules")?.as_array_mut()?;
    rules.iter_mut().for_each(keep_first_headers);
    let mut reasons = BTreeMap::<usize, Vec<String>>::new();
    for problem in problems {
        let index = rule_index(&problem.path)?;
        widen(&mut spec, &problem.path)?;
        let rule = spec["rules"].get_mut(index)?.as_object_mut()?;
        // The name keeps the rule's policies attached.
        rule.retain(|field, _| field == "matches" || field == "name");
        let reason = format!("{}: {}", problem.path, problem.message);
        reasons.entry(index).or_default().push(reason);
    }
    let mut outcome = parse(&spec);
    match &mut outcome {
        RouteOutcome::Accepted(object) => {
            let (_, rules) = object.route_mut()?.parts_mut();
            for (index, rule) in rules.into_iter().enumerate() {
                if let Some(reasons) = reasons.get(&index) {
                    *rule.refused = Some(reasons.join("; "));
                }
            }
        }
        RouteOutcome::AwaitingGrants => {}
        RouteOutcome::Foreign | RouteOutcome::Rejected(_) => return None,
    }
    Some(outcome)
}

/// Widens the expression at a path such as `spec.rules[0].matches[1].path.value`.
fn widen(spec: &mut Value, path: &str) -> Option<()> {
    let (parent, field) = path.strip_prefix("spec")?.rsplit_once('.')?;
    let condition = spec.pointer_mut(&parent.replace(['.', '['], "/").replace(']', ""))?;
    if condition["type"] != "RegularExpression" || field == "name" {
        return None;
    }
    condition[field] = widen_regex(condition[field].as_str()?).into();
    Some(())
}
