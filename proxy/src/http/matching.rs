//! Which route a request takes: the first whose every part matches. Pure.

use crate::snapshot::{
    HeaderMatch, HeaderTest, PathMatch, QueryMatch, Route, RouteMatch, TextTest,
};
use http::header::HOST;
use http::request::Parts;
use http::{Method, Uri};
use std::borrow::Cow;

/// Whether a request may ask for this: a host in place of the path is for CONNECT, and nothing else is (RFC 9112 §3.2.3).
pub fn is_target(target: &Uri, method: &Method) -> bool {
    match *method {
        Method::CONNECT => target.path().is_empty() && target.authority().is_some(),
        _ => !target.path().is_empty(),
    }
}

/// The place of the first route that matches.
pub fn select(routes: &[Route], request: &Parts) -> Option<usize> {
    routes
        .iter()
        .position(|route| matches(&route.matches, request))
}

fn matches(wanted: &RouteMatch, request: &Parts) -> bool {
    let path = match request.uri.path() {
        // CONNECT has no path, and `OPTIONS *` means the server (RFC 9112 §3.2.3, §3.2.4).
        "" | "*" => "/",
        path => path,
    };
    wanted.path.matches(path)
        && wanted
            .method
            .as_ref()
            .is_none_or(|test| test.passes(request.method.as_str()))
        && wanted.headers.iter().all(|wanted| header(wanted, request))
        && wanted
            .query
            .iter()
            .all(|wanted| query(wanted, request.uri.query().unwrap_or_default()))
}

impl PathMatch {
    fn matches(&self, path: &str) -> bool {
        match self {
            Self::Exact(whole) => path == &**whole,
            Self::Prefix(prefix) => path.starts_with(&**prefix),
            Self::Segments(prefix) => {
                let rest = path.strip_prefix(&**prefix);
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            Self::Regex(pattern) => whole(pattern, path),
        }
    }
}

impl TextTest {
    pub(super) fn passes(&self, text: &str) -> bool {
        match self {
            Self::Exact(whole) => text == &**whole,
            Self::Regex(pattern) => whole(pattern, text),
        }
    }
}

/// Patterns mean the whole text; whoever compiled them anchored them at both ends.
fn whole(pattern: &regex::Regex, text: &str) -> bool {
    pattern.is_match(text)
}

fn header(wanted: &HeaderMatch, request: &Parts) -> bool {
    // HTTP/2 has it in the target, and where HTTP/1 has one there, too, `Host` does not count (RFC 9112 §3.2.2).
    if wanted.name == HOST
        && let Some(host) = request.uri.authority()
    {
        return match &wanted.test {
            HeaderTest::Present(present) => *present,
            HeaderTest::Value(test) => test.passes(host.as_str()),
        };
    }
    let mut values = request.headers.get_all(&wanted.name).iter();
    let first = values.next();
    let test = match &wanted.test {
        HeaderTest::Present(present) => return first.is_some() == *present,
        HeaderTest::Value(test) => test,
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
    test.passes(&text)
}

fn query(wanted: &QueryMatch, query: &str) -> bool {
    let named = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (*name == *wanted.name).then(|| wanted.test.passes(value))
    };
    query.split('&').find_map(named).unwrap_or(false)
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
    fn check(wanted: &RouteMatch, request: Parts, expected: bool) {
        assert_eq!(
            matches(wanted, &request),
            expected,
            "{wanted:?} {} {}",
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
    fn paths_match_whole_by_bytes_by_segments_or_by_pattern() {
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
    fn a_host_is_matched_wherever_the_request_names_it() {
        let mut wanted = RouteMatch::prefix("/");
        wanted.headers.push(HeaderMatch {
            name: HOST,
            test: HeaderTest::Value(TextTest::Exact("shop.example".into())),
        });
        check(
            &wanted,
            request("GET", "/", &[("host", "shop.example")]),
            true,
        );
        check(&wanted, request("GET", "http://shop.example/", &[]), true);
        check(
            &wanted,
            request("GET", "http://other.example/", &[("host", "shop.example")]),
            false,
        );
    }

    #[test]
    fn a_header_value_is_matched_as_utf_8() {
        let mut wanted = RouteMatch::prefix("/");
        wanted.headers.push(HeaderMatch {
            name: HeaderName::from_static("x-user"),
            test: HeaderTest::Value(TextTest::Regex(regex("Zo.(,Zo.)?"))),
        });
        let user = ("x-user", "Zoë");
        check(&wanted, request("GET", "/", &[user]), true);
        check(&wanted, request("GET", "/", &[user, user]), true);
    }

    #[test]
    fn methods_headers_and_queries_must_all_hold() {
        let mut wanted = RouteMatch::prefix("/");
        wanted.method = Some(TextTest::Exact("POST".into()));
        wanted.headers.push(HeaderMatch {
            name: HeaderName::from_static("x-version"),
            test: HeaderTest::Value(TextTest::Regex(regex("2,.*"))),
        });
        wanted.headers.push(HeaderMatch {
            name: HeaderName::from_static("x-debug"),
            test: HeaderTest::Present(false),
        });
        wanted.query.push(QueryMatch {
            name: "q".into(),
            test: TextTest::Exact("1".into()),
        });
        let good: &[(&str, &str)] = &[("x-version", "2"), ("x-version", "beta")];
        check(&wanted, request("POST", "/?a&q=1&q=2", good), true);
        check(&wanted, request("GET", "/?q=1", good), false);
        check(&wanted, request("POST", "/?q=2&q=1", good), false);
        check(&wanted, request("POST", "/", good), false);
        check(
            &wanted,
            request("POST", "/?q=1", &[("x-version", "2")]),
            false,
        );
        check(
            &wanted,
            request("POST", "/?q=1", &[("x-version", "2,b"), ("x-debug", "")]),
            false,
        );
    }
}
