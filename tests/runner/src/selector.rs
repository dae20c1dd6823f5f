//! Selects tests by their paths.

use std::fmt;

use serde::Deserialize;

/// A test target, a module or one test, such as `mesh::routing::*::envoy`.
///
/// Only whole names match, and `*` stands for any number of modules.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub(crate) struct Selector(String);

impl Selector {
    pub(crate) fn target(&self) -> &str {
        self.0
            .split_once("::")
            .map_or(&self.0, |(target, _)| target)
    }

    pub(crate) fn matches(&self, target: &str, test: &str) -> bool {
        let pattern = Vec::from_iter(self.0.split("::").skip(1));
        self.target() == target && starts_with(&Vec::from_iter(test.split("::")), &pattern)
    }
}

fn starts_with(path: &[&str], pattern: &[&str]) -> bool {
    match pattern {
        [] => true,
        ["*", rest @ ..] => (0..path.len()).any(|skipped| starts_with(&path[skipped..], rest)),
        [name, rest @ ..] => path.first() == Some(name) && starts_with(&path[1..], rest),
    }
}

impl From<String> for Selector {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}
