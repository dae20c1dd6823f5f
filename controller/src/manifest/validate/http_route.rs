//! Cross-field validation of `HTTPRoute`.

use super::{ObjectValidator, parents};
use crate::{
    manifest::format::StringFormat,
    model::kinds::{
        HttpRouteSpec,
        http_route::{
            Filter, Match, PathMatch, PathMatchType, PathModifier, Redirect, Rule, ValueMatch,
            mirror::RequestMirror,
        },
    },
};

/// Gateway API's limit on rules per route.
const MAX_RULES: usize = 16;
/// Gateway API's limit on matches per rule.
const MAX_MATCHES: usize = 64;
const REDIRECT_STATUSES: [u16; 5] = [301, 302, 303, 307, 308];

pub(super) fn check(spec: &HttpRouteSpec, namespace: &str, validator: &mut ObjectValidator<'_>) {
    parents::check(&spec.parent_refs, namespace, validator);
    let matches = spec.rules.iter().map(|rule| rule.matches.len());
    check_counts(&matches.collect::<Vec<_>>(), validator);
    for (index, rule) in spec.rules.iter().enumerate() {
        check_rule(rule, &format!("spec.rules[{index}]"), validator);
    }
}

/// Checks the limits on rules and matches. `matches` has the match count of each rule.
pub(super) fn check_counts(matches: &[usize], validator: &mut ObjectValidator<'_>) {
    let rules = matches.len();
    if rules > MAX_RULES {
        let message = format!(
            "a route can have at most {MAX_RULES} rules, found {rules}; split it into several routes"
        );
        validator.error("spec.rules", message);
    }
    for (index, count) in matches
        .iter()
        .enumerate()
        .filter(|(_, count)| **count > MAX_MATCHES)
    {
        let message = format!(
            "a rule can have at most {MAX_MATCHES} matches, found {count}; split it into several rules"
        );
        validator.error(format!("spec.rules[{index}].matches"), message);
    }
}

fn check_rule(rule: &Rule, at: &str, validator: &mut ObjectValidator<'_>) {
    for (index, condition) in rule.matches.iter().enumerate() {
        check_match(condition, &format!("{at}.matches[{index}]"), validator);
    }
    check_filters(rule, at, validator);
    check_backends(rule, at, "its requests get a 500 response", validator);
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

fn check_match(condition: &Match, at: &str, validator: &mut ObjectValidator<'_>) {
    if let Some(path) = &condition.path {
        check_path(path, &format!("{at}.path.value"), validator);
    }
    check_values(
        &condition.headers,
        &format!("{at}.headers"),
        str::to_lowercase,
        validator,
    );
    check_values(
        &condition.query_params,
        &format!("{at}.queryParams"),
        str::to_owned,
        validator,
    );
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

pub(super) fn check_values(
    values: &[ValueMatch],
    at: &str,
    fold: fn(&str) -> String,
    validator: &mut ObjectValidator<'_>,
) {
    let names = values
        .iter()
        .enumerate()
        .map(|(index, value)| (format!("{at}[{index}].name"), fold(&value.name)));
    validator.reject_duplicates(names, "name");
    for (index, value) in values.iter().enumerate() {
        if value.name.is_empty() {
            validator.error(format!("{at}[{index}].name"), "the name is empty; set one");
        }
    }
}

pub(super) fn check_filters(rule: &Rule, at: &str, validator: &mut ObjectValidator<'_>) {
    let is_single =
        |(_, filter): &(usize, &Filter)| !matches!(filter, Filter::RequestMirror { .. });
    let types = rule.filters.iter().enumerate().filter(is_single);
    validator.reject_duplicates(
        types.map(|(index, filter)| (format!("{at}.filters[{index}]"), filter.type_name())),
        "filter type",
    );
    let has = |name: &str| rule.filters.iter().any(|filter| filter.type_name() == name);
    if has("RequestRedirect") && has("URLRewrite") {
        validator.error(
            format!("{at}.filters"),
            "RequestRedirect and URLRewrite are mutually exclusive; remove one",
        );
    }
    if has("RequestRedirect") && !rule.backend_refs.is_empty() {
        let message =
            "a rule with a redirect cannot have backends; remove `backendRefs` or the redirect";
        validator.error(format!("{at}.backendRefs"), message);
    }
    if has("RequestRedirect") && has("RequestMirror") {
        let message = "RequestMirror has no effect, because redirected requests are not forwarded";
        validator.warning(format!("{at}.filters"), message);
    }
    for (index, filter) in rule.filters.iter().enumerate() {
        check_filter(filter, rule, &format!("{at}.filters[{index}]"), validator);
    }
}

fn check_filter(filter: &Filter, rule: &Rule, at: &str, validator: &mut ObjectValidator<'_>) {
    match filter {
        Filter::RequestHeaderModifier {
            request_header_modifier: modifier,
        } => {
            check_header_names(modifier, &format!("{at}.requestHeaderModifier"), validator);
        }
        Filter::ResponseHeaderModifier {
            response_header_modifier: modifier,
        } => {
            check_header_names(modifier, &format!("{at}.responseHeaderModifier"), validator);
        }
        Filter::RequestRedirect {
            request_redirect: redirect,
        } => {
            check_redirect(redirect, rule, &format!("{at}.requestRedirect"), validator);
        }
        Filter::UrlRewrite {
            url_rewrite: rewrite,
        } => {
            if rewrite.hostname.is_none() && rewrite.path.is_none() {
                validator.warning(
                    format!("{at}.urlRewrite"),
                    "this rewrite changes nothing; set `hostname` or `path`",
                );
            }
            if let Some(PathModifier::ReplaceFullPath { replace_full_path }) = &rewrite.path
                && replace_full_path.contains('?')
            {
                let message = "a rewrite cannot change the query; remove `?` and what follows it";
                validator.error(format!("{at}.urlRewrite.path.replaceFullPath"), message);
            }
            check_prefix(
                rewrite.path.as_ref(),
                rule,
                &format!("{at}.urlRewrite.path"),
                validator,
            );
        }
        Filter::RequestMirror {
            request_mirror: mirror,
        } => check_mirror(mirror, &format!("{at}.requestMirror"), validator),
        Filter::Cors { cors } => super::cors::check(cors, rule, &format!("{at}.cors"), validator),
    }
}

fn check_mirror(mirror: &RequestMirror, at: &str, validator: &mut ObjectValidator<'_>) {
    if mirror.percent.is_some() && mirror.fraction.is_some() {
        let message = "`percent` and `fraction` are mutually exclusive; remove one";
        validator.error(format!("{at}.fraction"), message);
    }
    if let Some(fraction) = mirror
        .fraction
        .filter(|fraction| fraction.numerator > fraction.denominator)
    {
        let message = format!(
            "the fraction {}/{} is greater than 1; use a numerator of at most {}",
            fraction.numerator, fraction.denominator, fraction.denominator
        );
        validator.error(format!("{at}.fraction.numerator"), message);
    }
}

fn check_header_names(
    modifier: &crate::model::kinds::http_route::HeaderModifier,
    at: &str,
    validator: &mut ObjectValidator<'_>,
) {
    let set = modifier
        .set
        .iter()
        .enumerate()
        .map(|(index, header)| (format!("{at}.set[{index}]"), &header.name));
    let add = modifier
        .add
        .iter()
        .enumerate()
        .map(|(index, header)| (format!("{at}.add[{index}]"), &header.name));
    let remove = modifier
        .remove
        .iter()
        .enumerate()
        .map(|(index, name)| (format!("{at}.remove[{index}]"), name));
    let names: Vec<(String, String)> = set
        .chain(add)
        .chain(remove)
        .map(|(path, name)| (path, name.to_lowercase()))
        .collect();
    for (path, name) in &names {
        if let Some(reason) = protected_header(name) {
            validator.error(path, format!("`{name}` {reason}"));
        }
    }
    for (field, headers) in [("set", &modifier.set), ("add", &modifier.add)] {
        // Envoy ignores an empty value, which would leave the client's value in place.
        for (index, _) in headers
            .iter()
            .enumerate()
            .filter(|(_, header)| header.value.is_empty())
        {
            let message = "the value is empty; set one, or list the header in `remove`";
            validator.error(format!("{at}.{field}[{index}].value"), message);
        }
    }
    if names.is_empty() {
        validator.warning(
            at,
            "this filter changes nothing; specify `set`, `add` or `remove`",
        );
    }
    validator.reject_duplicates(names, "header");
}

/// Returns the reason why a route may not modify this header, if any.
fn protected_header(name: &str) -> Option<&'static str> {
    match name {
        "host" => Some("cannot be modified here; use a URLRewrite filter with `hostname`"),
        "connection" | "transfer-encoding" | "content-length" | "upgrade" | "te" | "trailer"
        | "keep-alive" => Some("is a connection-level header and cannot be modified by a route"),
        "x-forwarded-client-cert" => {
            Some("carries the client's verified identity and cannot be modified by a route")
        }
        _ => None,
    }
}

fn check_redirect(redirect: &Redirect, rule: &Rule, at: &str, validator: &mut ObjectValidator<'_>) {
    if let Some(code) = redirect
        .status_code
        .filter(|code| !REDIRECT_STATUSES.contains(code))
    {
        validator.error(
            format!("{at}.statusCode"),
            format!("{code} is not a supported redirect status; use 301, 302, 303, 307 or 308"),
        );
    }
    let unchanged = redirect.scheme.is_none()
        && redirect.hostname.is_none()
        && redirect.path.is_none()
        && redirect.port.is_none();
    if unchanged {
        // Only a warning: after a POST, a 303 to the same URL makes the client fetch it with GET.
        validator.warning(
            at,
            "this redirect points to the original URL; set `scheme`, `hostname`, `path` or `port`",
        );
    }
    check_prefix(
        redirect.path.as_ref(),
        rule,
        &format!("{at}.path"),
        validator,
    );
}

fn check_prefix(
    path: Option<&PathModifier>,
    rule: &Rule,
    at: &str,
    validator: &mut ObjectValidator<'_>,
) {
    let prefix = |condition: &Match| {
        condition
            .path
            .as_ref()
            .is_none_or(|path| path.match_type == PathMatchType::PathPrefix)
    };
    if matches!(path, Some(PathModifier::ReplacePrefixMatch { .. }))
        && !rule.matches.iter().all(prefix)
    {
        let message = "ReplacePrefixMatch requires every match of the rule to be a PathPrefix; use ReplaceFullPath";
        validator.error(at, message);
    }
}

/// `consequence` describes what happens to traffic if the rule has no backend.
pub(super) fn check_backends(
    rule: &Rule,
    at: &str,
    consequence: &str,
    validator: &mut ObjectValidator<'_>,
) {
    let redirects = rule
        .filters
        .iter()
        .any(|filter| matches!(filter, Filter::RequestRedirect { .. }));
    if rule.backend_refs.is_empty() && !redirects {
        validator.warning(at, format!("this rule has no backend, so {consequence}"));
    }
    if !rule.backend_refs.is_empty() && rule.backend_refs.iter().all(|backend| backend.weight == 0)
    {
        let message = "all weights are 0, so no backend would receive traffic; set at least one weight to 1 or more";
        validator.error(format!("{at}.backendRefs"), message);
    }
    for (index, backend) in rule.backend_refs.iter().enumerate() {
        for (position, filter) in backend.filters.iter().enumerate() {
            let filter_path = format!("{at}.backendRefs[{index}].filters[{position}]");
            let headers = matches!(
                filter,
                Filter::RequestHeaderModifier { .. } | Filter::ResponseHeaderModifier { .. }
            );
            if headers {
                check_filter(filter, rule, &filter_path, validator);
            } else {
                validator.error(
                    filter_path,
                    format!(
                        "a {} filter is not allowed on a backend; move it to the rule",
                        filter.type_name()
                    ),
                );
            }
        }
    }
}
