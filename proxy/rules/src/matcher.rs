//! Request matchers: conditions on the path, method, headers and query. No IO.

mod method;
mod path;
mod values;

pub use method::RequestMethod;
pub use path::{RequestPath, URL_OVERRIDES, leading_slashes};
pub(crate) use path::{may_equal, may_start_with};
pub(crate) use values::is_same_name;

use crate::serialize::readable;
use http::HeaderName;
use http::header::HOST;
use http::request::Parts;
use regex::{Regex, RegexBuilder};
use serde::Serialize;
use std::borrow::Cow;
use std::sync::OnceLock;
use xds_api::match_scope::{PathScope, RegexScope};

/// The conditions of a route. All must match.
#[derive(Debug, Clone, Serialize)]
pub struct RouteMatch {
    /// Matches the path, without the query.
    pub path: PathMatch,
    /// Matches the method. `None` matches any.
    pub method: Option<StringMatch>,
    /// Header conditions.
    pub headers: Vec<HeaderMatch>,
    /// Query parameter conditions.
    pub query: Vec<QueryMatch>,
}

/// A path matcher.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum PathMatch {
    /// Matches the exact path.
    Exact(Box<str>),
    /// Matches a byte prefix.
    Prefix(Box<str>),
    /// Matches a prefix of complete path segments. Stored without a trailing `/`.
    Segments(Box<str>),
    /// Matches the entire path. The caller must anchor the pattern at both ends.
    Regex(MatchRegex),
}

/// The regular expression of a match.
#[derive(Debug, Clone, Serialize)]
#[serde(transparent)]
pub struct MatchRegex {
    /// The expression as written.
    #[serde(serialize_with = "readable")]
    pub exact: Regex,
    /// Compiled when a policy first needs it. `None` if it exceeds the size limit.
    #[serde(skip)]
    caseless: OnceLock<Option<Regex>>,
    /// Computed when a policy first needs it.
    #[serde(skip)]
    scope: OnceLock<Box<RegexScope>>,
}

impl From<Regex> for MatchRegex {
    fn from(exact: Regex) -> Self {
        Self {
            exact,
            caseless: OnceLock::new(),
            scope: OnceLock::new(),
        }
    }
}

impl PartialEq for MatchRegex {
    fn eq(&self, other: &Self) -> bool {
        self.exact.as_str() == other.exact.as_str()
    }
}

impl MatchRegex {
    fn caseless(&self) -> &Regex {
        let caseless = self.caseless.get_or_init(|| {
            let mut builder = RegexBuilder::new(self.exact.as_str());
            builder.case_insensitive(true).build().ok()
        });
        caseless.as_ref().unwrap_or(&self.exact)
    }

    fn may_match_path(&self, path: &str) -> bool {
        let regex = self.caseless();
        let matches = |form: &str| regex.is_match(form) || regex.is_match(&format!("{form}/"));
        path::lenient_forms(path).any(matches)
    }
}

/// A string matcher.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum StringMatch {
    /// Matches the exact string.
    Exact(Box<str>),
    /// Matches the entire string. The caller must anchor the pattern at both ends.
    Regex(Box<MatchRegex>),
}

/// A header matcher.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct HeaderMatch {
    /// The header name. Multiple values are joined with commas before matching.
    #[serde(serialize_with = "readable")]
    pub name: HeaderName,
    /// The condition on the header.
    #[serde(rename = "test")]
    pub condition: HeaderCondition,
}

/// A condition on a header.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum HeaderCondition {
    /// The header is present (true) or absent (false).
    Present(bool),
    /// The header's value matches.
    #[serde(untagged)]
    Value(StringMatch),
}

/// A query parameter matcher. Only the first parameter with the name counts.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct QueryMatch {
    /// The parameter name, compared without percent-decoding.
    pub name: Box<str>,
    /// The condition on the value.
    #[serde(rename = "test")]
    pub condition: StringMatch,
}

impl RouteMatch {
    /// Matches every request whose path starts with `prefix`.
    #[cfg(any(test, feature = "testing"))]
    pub fn prefix(prefix: &str) -> Self {
        Self {
            path: PathMatch::Prefix(prefix.into()),
            method: None,
            headers: Vec::new(),
            query: Vec::new(),
        }
    }

    /// Returns whether the request meets every condition.
    #[cfg(test)]
    pub(crate) fn matches(&self, request: &Parts) -> bool {
        self.matches_with_path(request.uri.path(), request)
    }

    /// Like [`Self::matches`], with `path` instead of the request's own.
    pub fn matches_with_path(&self, path: &str, request: &Parts) -> bool {
        let method = request.method.as_str();
        self.path.matches(path)
            && self.method.iter().all(|test| test.matches(method))
            && self.matches_headers_and_query(request)
    }

    /// Returns whether a server may read the path and the method as ones that match. The headers
    /// and the query must match as they are.
    pub fn may_match(&self, path: &RequestPath<'_>, request: &Parts) -> bool {
        self.may_match_target(path, request) && self.matches_headers_and_query(request)
    }

    /// Returns whether a server may read the request as one that matches.
    pub fn matches_broadly(&self, path: &RequestPath<'_>, request: &Parts) -> bool {
        let query = request.uri.query().unwrap_or("");
        self.may_match_target(path, request)
            && self.headers.iter().all(|it| it.may_match(request))
            && self.query.iter().all(|it| it.may_match(query))
    }

    /// Like [`Self::matches_broadly`], for the path and the method alone.
    pub(crate) fn may_match_target(&self, path: &RequestPath<'_>, request: &Parts) -> bool {
        let method = |test: &StringMatch| method_of(request).may_match(|it| test.matches(it));
        path.may_match(|it| self.path.may_match(it)) && self.method.iter().all(method)
    }

    /// Returns whether the request matches however a server reads it.
    pub fn always_matches(&self, path: &RequestPath<'_>, request: &Parts) -> bool {
        let method = |test: &StringMatch| method_of(request).always_matches(|it| test.matches(it));
        path.always_matches(|it| self.path.matches(it))
            && self.method.iter().all(method)
            && self.matches_headers_and_query(request)
    }

    fn matches_headers_and_query(&self, request: &Parts) -> bool {
        let query = request.uri.query().unwrap_or("");
        let mut headers = self.headers.iter();
        headers.all(|test| header_matches(test, request))
            && self.query.iter().all(|test| query_matches(test, query))
    }
}

fn method_of(request: &Parts) -> RequestMethod<'_> {
    RequestMethod {
        name: request.method.as_str(),
        headers: &request.headers,
    }
}

impl PathMatch {
    /// Returns the paths in the form in which two matches are compared.
    pub(crate) fn scope(&self) -> PathScope<'_> {
        match self {
            Self::Exact(path) => PathScope::Exact(path),
            Self::Prefix(path) | Self::Segments(path) => PathScope::Prefix(path),
            Self::Regex(it) => PathScope::Regex(
                it.scope
                    .get_or_init(|| Box::new(RegexScope::new(&it.exact))),
            ),
        }
    }

    /// Returns whether a path matches as it is.
    pub fn matches(&self, path: &str) -> bool {
        let path = match path {
            // CONNECT has no path, and `OPTIONS *` means the server (RFC 9112 §3.2.3, §3.2.4).
            "" | "*" => "/",
            path => path,
        };
        match self {
            Self::Exact(exact) => path == &**exact,
            Self::Prefix(prefix) => path.starts_with(&**prefix),
            Self::Segments(prefix) => {
                let rest = path.strip_prefix(&**prefix);
                rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            Self::Regex(pattern) => pattern.exact.is_match(path),
        }
    }

    /// Returns whether a server may hand the path to the handler of a matching one.
    pub(crate) fn may_match(&self, path: &str) -> bool {
        self.matches(path)
            || match self {
                Self::Exact(exact) => may_equal(path, exact),
                Self::Prefix(prefix) => may_start_with(path, prefix),
                Self::Segments(prefix) => {
                    let is_below = path.as_bytes().get(prefix.len()) == Some(&b'/');
                    may_equal(path, prefix) || (is_below && may_start_with(path, prefix))
                }
                Self::Regex(pattern) => pattern.may_match_path(path),
            }
    }
}

impl StringMatch {
    /// Returns whether `text` matches.
    pub(crate) fn matches(&self, text: &str) -> bool {
        match self {
            Self::Exact(exact) => text == &**exact,
            Self::Regex(pattern) => pattern.exact.is_match(text),
        }
    }
}

/// Returns whether the header matches as it is.
pub(crate) fn header_matches(matcher: &HeaderMatch, request: &Parts) -> bool {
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
    use http::Request;

    fn request(method: &str, uri: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, value.as_bytes());
        }
        request.body(()).unwrap().into_parts().0
    }

    #[track_caller]
    fn check(matcher: &RouteMatch, request: Parts, expected: bool) {
        assert_eq!(
            matcher.matches(&request),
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
            &path(PathMatch::Regex(regex("/v[0-9]+/.*").into())),
            get("/v12/x"),
            true,
        );
        check(
            &path(PathMatch::Regex(regex("/v[0-9]+").into())),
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
            condition: HeaderCondition::Value(StringMatch::Regex(Box::new(
                regex("Zo.(,Zo.)?").into(),
            ))),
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
            condition: HeaderCondition::Value(StringMatch::Regex(Box::new(regex("2,.*").into()))),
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
