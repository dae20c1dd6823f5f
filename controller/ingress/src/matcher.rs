//! Evaluates the `path` of a route's match, as the gateway does.

use std::cell::RefCell;
use std::collections::HashMap;

use regex::{Regex, RegexBuilder};
use serde_json::Value;
use xds_api::re2;

/// Bytes of one compiled expression. The controller accepts only smaller ones.
const MAX_COMPILED_BYTES: usize = 1 << 20;
/// The cache is emptied at this number of expressions, which bounds its memory.
const MAX_CACHED: usize = 128;

/// The precedence of a match. The greatest wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Precedence {
    /// With the length of the prefix.
    Prefix(usize),
    /// With the length of the expression.
    Regex(usize),
    Exact,
}

/// A cache of compiled expressions.
#[derive(Debug, Default)]
pub(super) struct PathMatcher(RefCell<HashMap<String, Option<Regex>>>);

impl PathMatcher {
    /// Compiles an RE2 expression for a whole path. Returns `None` if it is invalid.
    pub(super) fn compile(&self, expression: &str) -> Option<Regex> {
        let mut cache = self.0.borrow_mut();
        if let Some(known) = cache.get(expression) {
            return known.clone();
        }
        if cache.len() >= MAX_CACHED {
            cache.clear();
        }
        let mut builder = RegexBuilder::new(&format!("^(?:{})$", re2::translate(expression)));
        let regex = builder.size_limit(MAX_COMPILED_BYTES).build().ok();
        cache.insert(expression.to_owned(), regex.clone());
        regex
    }

    pub(super) fn is_match(&self, expression: &str, path: &str) -> bool {
        self.compile(expression).is_some_and(|it| it.is_match(path))
    }

    /// Returns the precedence of a match's `path`, which may be null, if it matches a request.
    pub(super) fn evaluate(&self, condition: &Value, path: &str) -> Option<Precedence> {
        let value = condition["value"].as_str().unwrap_or("/");
        match condition["type"].as_str() {
            Some("Exact") => (value == path).then_some(Precedence::Exact),
            Some("RegularExpression") => {
                let is_match = self.is_match(value, path);
                is_match.then_some(Precedence::Regex(value.len()))
            }
            _ => {
                let prefix = value.trim_end_matches('/');
                let rest = path.strip_prefix(prefix)?;
                (rest.is_empty() || rest.starts_with('/'))
                    .then_some(Precedence::Prefix(prefix.len()))
            }
        }
    }
}
