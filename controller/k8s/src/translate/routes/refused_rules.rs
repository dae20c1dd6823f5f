//! Reduces the invalid rules of a route to what the mesh stores of them.
//!
//! Such a rule fails its requests. It keeps the parts by which servers find its policies, because
//! a client can call them without the route: its name, its backends and its rewrite.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::{PLACEHOLDER, rule_index};
use controller_model::Kind;
use controller_model::kinds::{AnyObject, Metadata};
use controller_model::manifest::{ManifestProblem, value};

/// The attempts to retain more than the matches. A parser reports the errors between fields only
/// once each field is valid.
const MAX_ATTEMPTS: usize = 3;

/// Parses a route, and also returns why each invalid rule is invalid, by rule index.
pub(super) fn parse_lenient(
    kind: Kind,
    metadata: &Metadata,
    mut spec: Value,
) -> Result<(AnyObject, BTreeMap<usize, String>), Vec<ManifestProblem>> {
    let mut parsed = value::read(kind, metadata, &spec);
    let first = parsed.problems.clone();
    let mut reasons: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for attempt in 0..=MAX_ATTEMPTS {
        if parsed.problems.is_empty() {
            break;
        }
        let mut by_rule: BTreeMap<usize, Vec<&ManifestProblem>> = BTreeMap::new();
        for problem in &parsed.problems {
            let index = rule_index(&problem.path).ok_or_else(|| parsed.problems.clone())?;
            by_rule.entry(index).or_default().push(problem);
        }
        for (index, problems) in by_rule {
            let messages = problems.iter();
            let messages = messages.map(|it| format!("{}: {}", it.path, it.message));
            reasons.entry(index).or_insert_with(|| messages.collect());
            // A rule that is not a map has no matches, and a field may be named `rules[7]`.
            let rule = spec["rules"].get_mut(index).and_then(Value::as_object_mut);
            let rule = rule.ok_or_else(|| first.clone())?;
            if attempt < MAX_ATTEMPTS {
                keep_targets(rule, index, &problems);
            } else {
                rule.retain(|field, value| field == "matches" && !value.is_null());
            }
        }
        parsed = value::read(kind, metadata, &spec);
    }
    let object = parsed.objects.into_iter().next().ok_or(parsed.problems)?;
    let reasons = reasons.into_iter();
    let reasons = reasons.map(|(rule, messages)| (rule, messages.join("; ")));
    Ok((object.object, reasons.collect()))
}

/// Reduces a rule to its matches, and to the valid ones of its name, backends and rewrite.
fn keep_targets(rule: &mut Map<String, Value>, index: usize, problems: &[&ManifestProblem]) {
    let is_valid = |part: &str| {
        let start = format!("spec.rules[{index}].{part}");
        let mut rests = problems
            .iter()
            .filter_map(|it| it.path.strip_prefix(&start));
        // The filters and the weight of a backend are dropped anyway.
        rests.all(|rest| rest.starts_with(".filters") || rest == ".weight")
    };
    rule.retain(|field, value| {
        if let Some(items) = value.as_array_mut().filter(|_| field != "matches") {
            let all = std::mem::take(items).into_iter().enumerate();
            let valid = all.filter(|(at, _)| is_valid(&format!("{field}[{at}]")));
            items.extend(valid.filter_map(|(_, item)| target_part(field, item)));
            return !items.is_empty();
        }
        !value.is_null() && (field == "matches" || (field == "name" && is_valid("name")))
    });
}

/// Returns what a rule keeps of an item in one of its lists.
fn target_part(field: &str, mut item: Value) -> Option<Value> {
    match field {
        "backendRefs" if item["name"] != PLACEHOLDER => {
            let fields = ["group", "kind", "name", "namespace", "port"];
            let backend = item.as_object_mut()?;
            backend.retain(|field, _| fields.contains(&field.as_str()));
            Some(item)
        }
        "filters" => (item["type"] == "URLRewrite").then_some(item),
        _ => None,
    }
}
