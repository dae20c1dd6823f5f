//! Route matching: a request takes the first route whose conditions all match. No IO.

use crate::snapshot::{
    HeaderCondition, HeaderMatch, PathMatch, QueryMatch, Route, RouteMatch, StringMatch,
};
use http::header::HOST;
use http::request::Parts;
use http::{Method, Uri};
use std::borrow::Cow;

/// Returns whether the target is valid for the method. CONNECT requires the authority form, and no
/// other method allows it (RFC 9112 §3.2.3).
pub fn is_valid_target(target: &Uri, method: &Method) -> bool {
    match *method {
        Method::CONNECT => target.path().is_empty() && target.authority().is_some(),
        _ => !target.path().is_empty(),
    }
}

/// Returns the index of the first matching route.
pub fn select_route(routes: &[Route], request: &Parts) -> Option<usize> {
    routes
        .iter()
        .position(|route| matches(&route.matches, request))
}

fn matches(matcher: &RouteMatch, request: &Parts) -> bool {
    let path = match request.uri.path() {
        // CONNECT has no path, and `OPTIONS *` means the server (RFC 9112 §3.2.3, §3.2.4).
        "" | "*" => "/",
        path => path,
    };
    matcher.path.matches(path)
        && matcher
            .method
            .as_ref()
            .is_none_or(|test| test.matches(request.method.as_str()))
        && matcher
            .headers
            .iter()
            .all(|matcher| header_matches(matcher, request))
        && matcher
            .query
            .iter()
            .all(|matcher| query_matches(matcher, request.uri.query().unwrap_or_default()))
}

impl PathMatch {
    fn matches(&self, path: &str) -> bool {
        match self {
            Self::Exact(exact) => path == &**exact,
            Self::Prefix(prefix) => path.starts_with(&**prefix),
            Self::Segments(prefix) => {
                let rest = path.strip_prefix(&**prefix);
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            Self::Regex(pattern) => full_match(pattern, path),
        }
    }
}

impl StringMatch {
    pub(super) fn matches(&self, text: &str) -> bool {
        match self {
            Self::Exact(exact) => text == &**exact,
            Self::Regex(pattern) => full_match(pattern, text),
        }
    }
}

/// Matches the entire text. Patterns are anchored at both ends when they are compiled.
fn full_match(pattern: &regex::Regex, text: &str) -> bool {
    pattern.is_match(text)
}

fn header_matches(matcher: &HeaderMatch, request: &Parts) -> bool {
    // HTTP/2 has the host in the target. An absolute HTTP/1 target also overrides `Host` (RFC 9112
    // §3.2.2).
    if matcher.name == HOST
        && let Some(host) = request.uri.authority()
    {
        return match &matcher.condition {
            HeaderCondition::Present(present) => *present,
            HeaderCondition::Value(test) => test.matches(host.as_str()),
        };
    }
    let mut values = request.headers.get_all(&matcher.name).iter();
    let first = values.next();
    let test = match &matcher.condition {
        HeaderCondition::Present(present) => return first.is_some() == *present,
        HeaderCondition::Value(test) => test,
    };
    let Some(first) = first.and_then(|value| str::from_utf8(value.as_bytes()).ok()) else {
        return false;
    };
    let mut text = Cow::Borrowed(first);
    for value in values {
        let Ok(value) = str::from_utf8(value.as_bytes()) else {
            return false;
        };
        let text = text.to_mut();
        text.push(',');
        text.push_str(value);
    }
    test.matches(&text)
}

fn query_matches(matcher: &QueryMatch, query: &str) -> bool {
    let match_pair = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (*name == *matcher.name).then(|| matcher.condition.matches(value))
    };
    query.split('&').find_map(match_pair).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use http::{HeaderName, Request};
    use regex::Regex;

    fn request(method: &str, uri: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).unwrap().into_parts().0
    }

    #[track_caller]
    fn check(matcher: &RouteMatch, request: Parts, expected: bool) {
        assert_eq!(
            matches(matcher, &request),
            expected,
            "{matcher:?} {} {}",
            request.method,
            request.uri
        );
    }

    fn path(path: PathMatch) -> RouteMatch {
        RouteMatch {
            path,
            ..RouteMatch::prefix("/")
        }
    }

    fn regex(pattern: &str) -> Regex {
        Regex::new(&format!("^(?:{pattern})$")).unwrap()
    }

    #[test]
    fn paths_match_exactly_by_prefix_by_segment_or_by_regex() {
        let get = |uri: &str| request("GET", uri, &[]);
        check(&path(PathMatch::Exact("/a".into())), get("/a?x=1"), true);
        check(&path(PathMatch::Exact("/a".into())), get("/a/"), false);
        check(&path(PathMatch::Prefix("/a".into())), get("/ab"), true);
        check(&path(PathMatch::Segments("/a".into())), get("/ab"), false);
        check(&path(PathMatch::Segments("/a".into())), get("/a"), true);
        check(&path(PathMatch::Segments("/a".into())), get("/a/b"), true);
        check(
            &path(PathMatch::Regex(regex("/v[0-9]+/.*"))),
            get("/v12/x"),
            true,
        );
        check(
            &path(PathMatch::Regex(regex("/v[0-9]+"))),
            get("/v12/x"),
            false,
        );
        check(
            &path(PathMatch::Prefix("/".into())),
            request("CONNECT", "a.example:1", &[]),
            true,
        );
    }

    #[test]
    fn host_is_matched_in_the_target_or_the_header() {
        let mut matcher = RouteMatch::prefix("/");
        matcher.headers.push(HeaderMatch {
            name: HOST,
            condition: HeaderCondition::Value(StringMatch::Exact("shop.example".into())),
        });
        check(
            &matcher,
            request("GET", "/", &[("host", "shop.example")]),
            true,
        );
        check(&matcher, request("GET", "http://shop.example/", &[]), true);
        check(
            &matcher,
            request("GET", "http://other.example/", &[("host", "shop.example")]),
            false,
        );
    }

    #[test]
    fn a_header_value_is_matched_as_utf_8() {
        let mut matcher = RouteMatch::prefix("/");
        matcher.headers.push(HeaderMatch {
            name: HeaderName::from_static("x-user"),
            condition: HeaderCondition::Value(StringMatch::Regex(regex("Zo.(,Zo.)?"))),
        });
        let user = ("x-user", "Zoë");
        check(&matcher, request("GET", "/", &[user]), true);
        check(&matcher, request("GET", "/", &[user, user]), true);
    }

    #[test]
    fn method_headers_and_query_must_all_match() {
        let mut matcher = RouteMatch::prefix("/");
        matcher.method = Some(StringMatch::Exact("POST".into()));
        matcher.headers.push(HeaderMatch {
            name: HeaderName::from_static("x-version"),
            condition: HeaderCondition::Value(StringMatch::Regex(regex("2,.*"))),
        });
        matcher.headers.push(HeaderMatch {
            name: HeaderName::from_static("x-debug"),
            condition: HeaderCondition::Present(false),
        });
        matcher.query.push(QueryMatch {
            name: "q".into(),
            condition: StringMatch::Exact("1".into()),
        });
        let valid: &[(&str, &str)] = &[("x-version", "2"), ("x-version", "beta")];
        check(&matcher, request("POST", "/?a&q=1&q=2", valid), true);
        check(&matcher, request("GET", "/?q=1", valid), false);
        check(&matcher, request("POST", "/?q=2&q=1", valid), false);
        check(&matcher, request("POST", "/", valid), false);
        check(
            &matcher,
            request("POST", "/?q=1", &[("x-version", "2")]),
            false,
        );
        check(
            &matcher,
            request("POST", "/?q=1", &[("x-version", "2,b"), ("x-debug", "")]),
            false,
        );
    }
}
