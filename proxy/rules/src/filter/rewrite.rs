//! URL rewrite filters, for the path and the host.

use super::{FilterContext, FilterStop};
use crate::matcher::PathMatch;
use crate::serialize::readable;
use http::header::HOST;
use http::request::Parts;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderValue, Uri};
use regex::Regex;
use serde::Serialize;

/// A path rewrite. The query is preserved.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum PathRewrite {
    /// Replaces the matched prefix.
    Prefix(Box<str>),
    /// Replaces every match.
    #[serde(untagged)]
    Regex {
        /// The pattern.
        #[serde(serialize_with = "readable")]
        regex: Regex,
        /// The substitution, in the `regex` crate's syntax.
        with: Box<str>,
    },
}

impl PathRewrite {
    pub(super) fn on_request(
        &self,
        request: &mut Parts,
        context: &FilterContext<'_>,
    ) -> Result<(), FilterStop> {
        let nothing = PathMatch::Prefix(Box::default());
        let uri = self.apply(&request.uri, context.matched.unwrap_or(&nothing));
        request.uri = uri.ok_or(FilterStop::BadRequest)?;
        Ok(())
    }

    /// Returns the URI with its path rewritten, or `None` if the result is not a valid path.
    pub fn apply(&self, uri: &Uri, matched: &PathMatch) -> Option<Uri> {
        let path = match self {
            Self::Prefix(prefix) => replace_prefix(uri.path(), matched, prefix),
            Self::Regex { regex, with } => regex.replace_all(uri.path(), &**with).into_owned(),
        };
        let path = match uri.query() {
            Some(query) => format!("{path}?{query}"),
            None => path,
        };
        let mut parts = uri.clone().into_parts();
        parts.path_and_query = Some(PathAndQuery::try_from(path).ok()?);
        Uri::from_parts(parts).ok()
    }
}

/// A host rewrite. It applies to the target's authority and to `Host`, whichever the request has.
#[derive(Debug, Serialize)]
pub struct HostRewrite(#[serde(serialize_with = "readable")] pub HeaderValue);

impl HostRewrite {
    /// Replaces the host of a request.
    pub fn on_request(&self, request: &mut Parts) -> Result<(), FilterStop> {
        if request.uri.authority().is_some() {
            request.uri = self.apply(&request.uri).ok_or(FilterStop::BadRequest)?;
        }
        if request.headers.contains_key(HOST) || request.uri.authority().is_none() {
            request.headers.insert(HOST, self.0.clone());
        }
        Ok(())
    }

    fn apply(&self, uri: &Uri) -> Option<Uri> {
        let mut parts = uri.clone().into_parts();
        parts.authority = Some(Authority::try_from(self.0.as_bytes()).ok()?);
        Uri::from_parts(parts).ok()
    }
}

/// Replaces the matched prefix. In a segment match, replacing `/a` with `/` turns `/a/b` into `/b`,
/// not `//b` (Gateway API, ReplacePrefixMatch).
pub fn replace_prefix(path: &str, matched: &PathMatch, replacement: &str) -> String {
    let (prefix, segments) = match matched {
        PathMatch::Segments(prefix) => (&**prefix, true),
        PathMatch::Prefix(prefix) | PathMatch::Exact(prefix) => (&**prefix, false),
        PathMatch::Regex(_) => (path, false),
    };
    let rest = path.strip_prefix(prefix).unwrap_or_default();
    if segments && rest.starts_with('/') {
        return format!("{}{rest}", replacement.trim_end_matches('/'));
    }
    match format!("{replacement}{rest}") {
        full if full.is_empty() => "/".to_owned(),
        full => full,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(uri: &str, matched: PathMatch, replacement: PathRewrite, expected: &str) {
        let uri: Uri = uri.parse().unwrap();
        assert_eq!(
            replacement.apply(&uri, &matched).unwrap().to_string(),
            expected
        );
    }

    #[test]
    fn rewrites_replace_the_path_and_keep_the_query() {
        let segments = |prefix: &str| PathMatch::Segments(prefix.into());
        let prefix = |replacement: &str| PathRewrite::Prefix(replacement.into());
        check("/a/b?q=1", segments("/a"), prefix("/x"), "/x/b?q=1");
        check("/a", segments("/a"), prefix("/x"), "/x");
        check("/a/b", segments("/a"), prefix("/"), "/b");
        check("/a", segments("/a"), prefix("/"), "/");
        check("/a/b", PathMatch::Prefix("/a/".into()), prefix("/"), "/b");
        check("/a/b", segments(""), prefix("/x"), "/x/a/b");
        let full = PathRewrite::Regex {
            regex: Regex::new("^/.*$").unwrap(),
            with: "/all".into(),
        };
        check("/a/b?q", segments("/a"), full, "/all?q");
        let group = PathRewrite::Regex {
            regex: Regex::new("/v([0-9])").unwrap(),
            with: "/w${1}".into(),
        };
        check("http://h/v1/v2", segments(""), group, "http://h/w1/w2");
    }
}
