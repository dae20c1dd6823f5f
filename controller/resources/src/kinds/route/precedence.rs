//! Gateway API's precedence of HTTP matches.

use std::cmp::Reverse;

use super::http::{Match, PathMatch, PathMatchType};

/// A sort key: smaller is tried first. For HTTP: exact paths, then regexes, then prefixes; longer
/// before shorter; then a method (which has no length), more headers, and more query parameters.
/// For gRPC, see `grpc_match`.
pub type Precedence = (
    u8,
    Reverse<usize>,
    u8,
    Reverse<usize>,
    Reverse<usize>,
    Reverse<usize>,
);

/// Returns the precedence of an HTTP match.
pub fn precedence(condition: &Match) -> Precedence {
    let (class, length) = match &condition.path {
        Some(path) => match path.match_type {
            PathMatchType::Exact => (0, path.value.len()),
            PathMatchType::RegularExpression => (1, path.value.len()),
            PathMatchType::PathPrefix => (2, prefix(path).len()),
        },
        None => (2, 0),
    };
    (
        class,
        Reverse(length),
        u8::from(condition.method.is_none()),
        Reverse(0),
        Reverse(condition.headers.len()),
        Reverse(condition.query_params.len()),
    )
}

/// Returns a path prefix without trailing slashes. `""` matches every path.
pub fn prefix(path: &PathMatch) -> &str {
    path.value.trim_end_matches('/')
}
