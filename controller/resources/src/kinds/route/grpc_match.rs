//! Converts gRPC matches to `HTTPRoute` matches, and ranks them by Gateway API precedence.

use std::cmp::Reverse;

use super::grpc::{GrpcMatch, MethodMatch};
use super::http::{Match, PathMatch, PathMatchType, ValueMatchType};
use super::precedence::Precedence;

/// The HTTP method of every gRPC call.
pub const POST: &str = "POST";
/// The regex for an absent or empty service or method name, which matches anything.
const ANY_SEGMENT: &str = "[^/]+";

/// Removes the dot that starts a fully qualified Protobuf name. A call's path does not have it.
pub fn without_leading_dot(mut grpc_match: GrpcMatch) -> GrpcMatch {
    if let Some(method) = &mut grpc_match.method
        && method.match_type == ValueMatchType::Exact
        && let Some(service) = &mut method.service
        && service.starts_with('.')
    {
        service.remove(0);
    }
    grpc_match
}

/// Converts a gRPC match to an HTTP match on `POST /<service>/<method>`.
pub fn to_http_match(grpc_match: &GrpcMatch) -> Match {
    Match {
        path: grpc_match.method.as_ref().and_then(path),
        headers: grpc_match.headers.clone(),
        query_params: Vec::new(),
        method: Some(POST.to_owned()),
    }
}

fn path(method: &MethodMatch) -> Option<PathMatch> {
    let (match_type, value) = match (method.match_type, &method.service, &method.method) {
        (_, None, None) => return None,
        (ValueMatchType::Exact, Some(service), Some(method)) => {
            (PathMatchType::Exact, format!("/{service}/{method}"))
        }
        (ValueMatchType::Exact, Some(service), None) => {
            (PathMatchType::PathPrefix, format!("/{service}"))
        }
        // An exact method name contains no regex metacharacters, so it needs no escaping.
        (_, service, method) => {
            let part = |text: &Option<String>| match text.as_deref() {
                None | Some("") => ANY_SEGMENT.to_owned(),
                Some(text) => format!("(?:{text})"),
            };
            let value = format!("/{}/{}", part(service), part(method));
            (PathMatchType::RegularExpression, value)
        }
    };
    Some(PathMatch { match_type, value })
}

/// Ranks a match by service, then method, then header count. An exact name precedes a regex, and
/// both precede no name. Gateway API ranks by length, which also orders regexes.
pub fn precedence(grpc_match: &GrpcMatch) -> Precedence {
    let unset = MethodMatch::default();
    let method = grpc_match.method.as_ref().unwrap_or(&unset);
    let rank = |text: &Option<String>| match (text.as_deref(), method.match_type) {
        (None | Some(""), _) => (2, Reverse(0)),
        (Some(text), ValueMatchType::Exact) => (0, Reverse(text.len())),
        (Some(text), ValueMatchType::RegularExpression) => (1, Reverse(text.len())),
    };
    let (service, method) = (rank(&method.service), rank(&method.method));
    let headers = Reverse(grpc_match.headers.len());
    (
        service.0,
        service.1,
        method.0,
        method.1,
        headers,
        Reverse(0),
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn parse(json: &str) -> GrpcMatch {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn method_match_becomes_a_path_match() {
        let check = |json: &str, expected: Option<(PathMatchType, &str)>| {
            let actual = to_http_match(&parse(&format!("{{\"method\":{json}}}"))).path;
            let actual = actual
                .as_ref()
                .map(|path| (path.match_type, path.value.as_str()));
            assert_eq!(actual, expected, "{json}");
        };
        check("{}", None);
        check(
            r#"{"service":"shop.Cart","method":"Add"}"#,
            Some((PathMatchType::Exact, "/shop.Cart/Add")),
        );
        check(
            r#"{"service":"shop.Cart"}"#,
            Some((PathMatchType::PathPrefix, "/shop.Cart")),
        );
        check(
            r#"{"method":"Add"}"#,
            Some((PathMatchType::RegularExpression, "/[^/]+/(?:Add)")),
        );
        check(
            r#"{"type":"RegularExpression","service":"shop[.]C.*|x"}"#,
            Some((PathMatchType::RegularExpression, "/(?:shop[.]C.*|x)/[^/]+")),
        );
        // Gateway API treats an empty name as a wildcard.
        check(
            r#"{"type":"RegularExpression","service":"","method":"Add"}"#,
            Some((PathMatchType::RegularExpression, "/[^/]+/(?:Add)")),
        );
    }

    #[test]
    fn precedence_is_service_then_method_then_headers() {
        let ordered = [
            r#"{"method":{"service":"a","method":"m"},"headers":[{"name":"x","value":"1"}]}"#,
            r#"{"method":{"service":"a","method":"m"}}"#,
            r#"{"method":{"service":"a"},"headers":[{"name":"x","value":"1"}]}"#,
            r#"{"method":{"service":"a"}}"#,
            r#"{"method":{"type":"RegularExpression","service":"a.*long"}}"#,
            r#"{"method":{"type":"RegularExpression","service":"a.*","method":"m"}}"#,
            r#"{"method":{"method":"method"}}"#,
            r#"{"method":{"type":"RegularExpression","method":"m.*"}}"#,
            r#"{"headers":[{"name":"x","value":"1"},{"name":"y","value":"1"}]}"#,
            r#"{"headers":[{"name":"x","value":"1"}]}"#,
            "{}",
        ];
        let ranks = ordered.map(|json| precedence(&parse(json)));
        assert!(
            ranks.is_sorted_by(|previous, next| previous < next),
            "{ranks:?}"
        );
    }
}
