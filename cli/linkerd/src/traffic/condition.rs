//! The conditions of a ServiceProfile on requests and responses. All fields of one must hold.

use serde::Deserialize;

use super::first_match::{RequestPattern, has_top_level_alternation};

const ANY_PATH: &str = ".*";
/// The methods that Gateway API can match.
const METHODS: [&str; 9] = [
    "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH",
];
/// Gateway API's limit for one rule.
const MAX_MATCHES: usize = 64;

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RequestCondition {
    method: String,
    path_regex: String,
    all: Vec<Self>,
    any: Vec<Self>,
    not: Option<Box<Self>>,
}

impl RequestCondition {
    /// Converts the condition to alternatives.
    pub(super) fn patterns(&self) -> Result<Vec<RequestPattern>, String> {
        if *self == Self::default() {
            return Err("a condition is empty; set `pathRegex` or `method`".to_owned());
        }
        let mut patterns = vec![RequestPattern {
            method: Some(self.method.to_ascii_uppercase()).filter(|it| !it.is_empty()),
            path: whole_path(self.path_regex.trim()),
        }];
        for condition in &self.all {
            patterns = intersect(&patterns, &condition.patterns()?)?;
        }
        if !self.any.is_empty() {
            let any: Result<Vec<_>, _> = self.any.iter().map(Self::patterns).collect();
            patterns = intersect(&patterns, &any?.concat())?;
        }
        if let Some(condition) = &self.not {
            patterns = intersect(&patterns, &negate(&condition.patterns()?)?)?;
        }
        Ok(patterns)
    }
}

/// Linkerd adds `^` and `$` without a group, so `/a|/b` also matches `/apple` and `/x/b`.
fn whole_path(regex: &str) -> String {
    match regex {
        "" => ANY_PATH.to_owned(),
        _ if has_top_level_alternation(regex) => format!(".*(?:^{regex}$).*"),
        _ => regex.to_owned(),
    }
}

fn intersect(
    left: &[RequestPattern],
    right: &[RequestPattern],
) -> Result<Vec<RequestPattern>, String> {
    let mut both = Vec::new();
    for (a, b) in left.iter().flat_map(|a| right.iter().map(move |b| (a, b))) {
        if a.method.is_some() && b.method.is_some() && a.method != b.method {
            continue;
        }
        let path = match (a.path.as_str(), b.path.as_str()) {
            (ANY_PATH, path) | (path, ANY_PATH) => path.to_owned(),
            _ => return Err("a match cannot require two `pathRegex`; combine them".to_owned()),
        };
        let method = a.method.clone().or_else(|| b.method.clone());
        both.push(RequestPattern { method, path });
    }
    if both.len() > MAX_MATCHES {
        return Err(format!(
            "has more than {MAX_MATCHES} alternatives; split the route"
        ));
    }
    Ok(both)
}

fn negate(patterns: &[RequestPattern]) -> Result<Vec<RequestPattern>, String> {
    if patterns.iter().any(|it| it.path != ANY_PATH) {
        return Err(
            "a match cannot negate `pathRegex`; give that path an earlier route".to_owned(),
        );
    }
    let is_excluded = |method: &str| {
        patterns
            .iter()
            .any(|it| it.method.as_deref().is_none_or(|it| it == method))
    };
    let others = METHODS.into_iter().filter(|it| !is_excluded(it));
    let pattern = |method: &str| RequestPattern {
        method: Some(method.to_owned()),
        path: ANY_PATH.to_owned(),
    };
    Ok(others.map(pattern).collect())
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ResponseCondition {
    status: Option<StatusRange>,
    all: Vec<Self>,
    any: Vec<Self>,
    not: Option<Box<Self>>,
}

/// A single bound matches only that status.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct StatusRange {
    min: Option<u16>,
    max: Option<u16>,
}

impl ResponseCondition {
    pub(super) fn matches(&self, status: u16) -> bool {
        let contains =
            |it: &StatusRange| (it.min.or(it.max)..=it.max.or(it.min)).contains(&Some(status));
        self.status.as_ref().is_none_or(contains)
            && self.all.iter().all(|it| it.matches(status))
            && (self.any.is_empty() || self.any.iter().any(|it| it.matches(status)))
            && self.not.as_ref().is_none_or(|it| !it.matches(status))
    }
}
