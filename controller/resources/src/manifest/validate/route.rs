//! Validation of the parts that route kinds share: parents, matches, filters and backends.

use std::collections::BTreeMap;

use super::{ObjectValidator, items};
use crate::kinds::StringFormat;
use crate::kinds::route::ParentRef;
use crate::kinds::route::http::{Filter, Rule, ValueMatch};

/// Gateway API's limit on rules per route.
const MAX_RULES: usize = 16;
/// Gateway API's limit on matches per rule.
const MAX_MATCHES: usize = 64;

/// Reports duplicate parents, and a port that another parent already covers.
pub(super) fn check_parents(
    parents: &[ParentRef],
    namespace: &str,
    validator: &mut ObjectValidator<'_>,
) {
    let service = |parent: &ParentRef| parent.key(namespace);
    let numbered = || parents.iter().enumerate();
    for (index, parent) in numbered().filter(|(_, parent)| !parent.kind.has_listeners()) {
        if let Err(message) = StringFormat::Label.check(&parent.name) {
            validator.error(format!("spec.parentRefs[{index}].name"), message);
        }
    }
    validator.reject_duplicates(
        numbered().map(|(index, parent)| {
            let key = (service(parent), parent.port, parent.section_name.clone());
            (format!("spec.parentRefs[{index}]"), key)
        }),
        "parent",
    );
    let covers_all_ports =
        |parent: &ParentRef| parent.port.is_none() && parent.section_name.is_none();
    let all_ports: BTreeMap<_, usize> = numbered()
        .filter(|(_, parent)| covers_all_ports(parent))
        .map(|(index, parent)| (service(parent), index))
        .collect();
    for (index, parent) in numbered().filter(|(_, parent)| !covers_all_ports(parent)) {
        if let Some(other) = all_ports.get(&service(parent)) {
            let message = format!(
                "spec.parentRefs[{other}] already covers all ports of {} {}; remove one of the two",
                parent.kind.object_kind(),
                parent.name
            );
            validator.error(format!("spec.parentRefs[{index}]"), message);
        }
    }
}

/// Checks the limits on rules and matches. `matches` has the match count of each rule.
pub(super) fn check_counts(
    matches: impl ExactSizeIterator<Item = usize>,
    validator: &mut ObjectValidator<'_>,
) {
    let rules = matches.len();
    if rules > MAX_RULES {
        let message = format!(
            "a route can have at most {MAX_RULES} rules, found {rules}; split it into several routes"
        );
        validator.error("spec.rules", message);
    }
    for (index, count) in matches
        .enumerate()
        .filter(|(_, count)| *count > MAX_MATCHES)
    {
        let message = format!(
            "a rule can have at most {MAX_MATCHES} matches, found {count}; split it into several rules"
        );
        validator.error(format!("spec.rules[{index}].matches"), message);
    }
}

/// Checks the header or query parameter matches in `field`. `fold` makes names comparable.
pub(super) fn check_values(
    values: &[ValueMatch],
    at: &str,
    field: &str,
    fold: fn(&str) -> String,
    validator: &mut ObjectValidator<'_>,
) {
    let names = || items(at, field, values).map(|(at, value)| (at + ".name", fold(&value.name)));
    validator.reject_duplicates(names(), "name");
    for (at, _) in names().filter(|(_, name)| name.is_empty()) {
        validator.error(at, "the name is empty; set one");
    }
}

fn has_filter(rule: &Rule, name: &str) -> bool {
    rule.filters.iter().any(|filter| filter.type_name() == name)
}

pub(super) fn check_filters(rule: &Rule, at: &str, validator: &mut ObjectValidator<'_>) {
    let types = items(at, "filters", &rule.filters)
        .filter(|(_, filter)| !matches!(filter, Filter::RequestMirror { .. }))
        .map(|(at, filter)| (at, filter.type_name()));
    validator.reject_duplicates(types, "filter type");
    let redirects = has_filter(rule, "RequestRedirect");
    if redirects && has_filter(rule, "URLRewrite") {
        let message = "RequestRedirect and URLRewrite are mutually exclusive; remove one";
        validator.error(format!("{at}.filters"), message);
    }
    if redirects && !rule.backend_refs.is_empty() {
        let message =
            "a rule with a redirect cannot have backends; remove `backendRefs` or the redirect";
        validator.error(format!("{at}.backendRefs"), message);
    }
    if redirects && has_filter(rule, "RequestMirror") {
        let message = "RequestMirror has no effect, because redirected requests are not forwarded";
        validator.warning(format!("{at}.filters"), message);
    }
    for (at, filter) in items(at, "filters", &rule.filters) {
        filter.validate(rule, &at, validator);
    }
}

/// Checks a rule's backends. `consequence` describes what happens to traffic if there is none.
pub(super) fn check_backends(
    rule: &Rule,
    at: &str,
    consequence: &str,
    validator: &mut ObjectValidator<'_>,
) {
    let backends = &rule.backend_refs;
    if backends.is_empty() && !has_filter(rule, "RequestRedirect") {
        validator.warning(at, format!("this rule has no backend, so {consequence}"));
    }
    if !backends.is_empty() && backends.iter().all(|backend| backend.weight == 0) {
        let message = "all weights are 0, so no backend would receive traffic; set at least one weight to 1 or more";
        validator.error(format!("{at}.backendRefs"), message);
    }
    for (at, backend) in items(at, "backendRefs", backends) {
        for (at, filter) in items(&at, "filters", &backend.filters) {
            if let Filter::RequestHeaderModifier { .. } | Filter::ResponseHeaderModifier { .. } =
                filter
            {
                filter.validate(rule, &at, validator);
            } else {
                let name = filter.type_name();
                let message =
                    format!("a {name} filter is not allowed on a backend; move it to the rule");
                validator.error(at, message);
            }
        }
    }
}
