//! Cross-field validation of `GRPCRoute`.

use super::{
    ObjectValidator, items,
    route::{check_backends, check_counts, check_filters, check_values},
    session::check_sessions,
};
use crate::kinds::{
    GrpcRouteSpec,
    route::{grpc::MethodMatch, http::ValueMatchType},
};

pub(super) fn check(spec: &GrpcRouteSpec, validator: &mut ObjectValidator<'_>) {
    check_counts(spec.rules.iter().map(|rule| rule.matches.len()), validator);
    let sessions = spec.rules.iter().map(|rule| &rule.session_persistence);
    check_sessions(sessions, validator);
    for (at, rule) in items("spec", "rules", &spec.rules) {
        for (at, condition) in items(&at, "matches", &rule.matches) {
            if let Some(method) = &condition.method {
                check_method(method, &format!("{at}.method"), validator);
            }
            let headers = &condition.headers;
            check_values(headers, &at, "headers", str::to_lowercase, validator);
        }
        let rule = rule.to_http_rule();
        check_filters(&rule, &at, validator);
        check_backends(&rule, &at, "its calls fail with UNAVAILABLE", validator);
    }
}

fn check_method(method: &MethodMatch, at: &str, validator: &mut ObjectValidator<'_>) {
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
