//! Cross-field validation of `GRPCRoute`.

use super::{
    ObjectValidator,
    http_route::{check_backends, check_counts, check_filters, check_values},
    parents,
};
use crate::model::kinds::{
    GrpcRouteSpec,
    grpc_route::{GrpcMatch, GrpcRule, MethodMatch},
    http_route::ValueMatchType,
};

pub(super) fn check(spec: &GrpcRouteSpec, namespace: &str, validator: &mut ObjectValidator<'_>) {
    parents::check(&spec.parent_refs, namespace, validator);
    let matches = spec.rules.iter().map(|rule| rule.matches.len());
    check_counts(&matches.collect::<Vec<_>>(), validator);
    for (index, rule) in spec.rules.iter().enumerate() {
        check_rule(rule, &format!("spec.rules[{index}]"), validator);
    }
}

fn check_rule(rule: &GrpcRule, at: &str, validator: &mut ObjectValidator<'_>) {
    for (index, condition) in rule.matches.iter().enumerate() {
        check_match(condition, &format!("{at}.matches[{index}]"), validator);
    }
    let http_rule = rule.to_http_rule();
    check_filters(&http_rule, at, validator);
    check_backends(&http_rule, at, "its calls fail with UNAVAILABLE", validator);
}

fn check_match(condition: &GrpcMatch, at: &str, validator: &mut ObjectValidator<'_>) {
    if let Some(method) = &condition.method {
        check_method(method, &format!("{at}.method"), validator);
    }
    let headers = format!("{at}.headers");
    check_values(&condition.headers, &headers, str::to_lowercase, validator);
}

fn check_method(method: &MethodMatch, at: &str, validator: &mut ObjectValidator<'_>) {
    if method.service.is_none() && method.method.is_none() {
        let message = "the method match is empty; set `service`, `method` or both, or remove `method` from the match";
        validator.error(at, message);
    }
    let parts = [
        ("service", &method.service, is_service as fn(&str) -> bool),
        ("method", &method.method, is_identifier),
    ];
    for (field, text, is_valid) in parts {
        if let Some(text) = text
            && method.match_type == ValueMatchType::Exact
            && !is_valid(text)
        {
            let message = format!(
                "`{text}` is not a valid gRPC {field} name; use the name from the .proto file, including the package for a service, without `/`"
            );
            validator.error(format!("{at}.{field}"), message);
        }
    }
}

/// Checks Gateway API's pattern: identifiers separated by dots, with an optional leading dot.
fn is_service(text: &str) -> bool {
    let name = text.strip_prefix('.').unwrap_or(text);
    text.len() <= 1024 && name.split('.').all(is_identifier)
}

fn is_identifier(text: &str) -> bool {
    let is_word_byte = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    !text.is_empty()
        && text.len() <= 1024
        && text.bytes().all(is_word_byte)
        && !text.starts_with(|first: char| first.is_ascii_digit())
}
