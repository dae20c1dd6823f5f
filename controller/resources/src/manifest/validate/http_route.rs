//! Cross-field validation of `HTTPRoute`.

use super::{
    ObjectValidator, items,
    route::{check_backends, check_counts, check_filters, check_values},
    session::check_sessions,
};
use crate::kinds::{
    HttpRouteSpec, StringFormat,
    route::http::{PathMatch, PathMatchType, Rule},
};

pub(super) fn check(spec: &HttpRouteSpec, validator: &mut ObjectValidator<'_>) {
    check_counts(spec.rules.iter().map(|rule| rule.matches.len()), validator);
    let sessions = spec.rules.iter().map(|rule| &rule.session_persistence);
    check_sessions(sessions, validator);
    super::auth_policies::check_filter_parents(spec, validator);
    for (at, rule) in items("spec", "rules", &spec.rules) {
        check_rule(rule, &at, validator);
    }
}

fn check_rule(rule: &Rule, at: &str, validator: &mut ObjectValidator<'_>) {
    for (at, condition) in items(at, "matches", &rule.matches) {
        if let Some(path) = &condition.path {
            check_path(path, &format!("{at}.path.value"), validator);
        }
        let (headers, query) = (&condition.headers, &condition.query_params);
        check_values(headers, &at, "headers", str::to_lowercase, validator);
        check_values(query, &at, "queryParams", str::to_owned, validator);
    }
    check_filters(rule, at, validator);
    check_backends(
        rule,
        at,
        "its requests get a 500 response, unless an HTTPPolicy has another",
        validator,
    );
    if let Some(retry) = &rule.retry {
        validator.reject_duplicates(items(at, "retry.codes", &retry.codes), "status code");
    }
    if let Some(timeouts) = rule.timeouts
        && let (Some(total), Some(attempt)) = (timeouts.request, timeouts.backend_request)
        && !total.is_zero()
        && attempt > total
    {
        let message = format!(
            "the per-attempt timeout {attempt} exceeds the request timeout {total}; shorten it"
        );
        validator.error(format!("{at}.timeouts.backendRequest"), message);
    }
}

fn check_path(path: &PathMatch, at: &str, validator: &mut ObjectValidator<'_>) {
    if path.match_type == PathMatchType::RegularExpression {
        return;
    }
    if let Err(message) = StringFormat::Path.check(&path.value) {
        validator.error(at, message);
    } else if path.value.contains('*') {
        let message = "`*` matches only a literal asterisk; for a wildcard, use a PathPrefix without it, or a RegularExpression";
        validator.warning(at, message);
    }
}
