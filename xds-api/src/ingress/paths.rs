//! Path matches that select the same Ingress path as nginx's locations do.
//!
//! nginx prefers the longest path. Gateway API prefers any regular expression to any prefix, and
//! longer expressions to shorter ones. So a path that overlaps a shorter expression becomes an
//! expression too, and is padded until its text is the longer one.

use serde_json::{Value, json};

use super::source::PathType;
use super::syntax::{METACHARACTERS, escape_regex};

/// The start of the paths that ingress-nginx exempts from HTTPS redirects and authentication.
const ACME_CHALLENGES: &str = "/.well-known/acme-challenge";

/// The request paths that an Ingress path matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Pattern {
    Exact(String),
    /// A prefix of complete segments, with a final slash.
    Segments(String),
    /// A prefix that may end within a segment.
    Bytes(String),
    /// A case-insensitive expression that is anchored at the start.
    Regex(String),
}

impl Pattern {
    pub(super) fn new(path: &str, kind: PathType, is_regex: bool) -> Self {
        let is_plain = !path.contains(['?', '#']) && !path.contains("//");
        match kind {
            _ if is_regex && path != "/" => Self::Regex(path.to_owned()),
            PathType::Exact if is_plain && !is_regex => Self::Exact(path.to_owned()),
            _ if is_plain && path.ends_with('/') => Self::Segments(path.to_owned()),
            PathType::Prefix if is_plain => Self::Segments(format!("{path}/")),
            _ => Self::Bytes(path.to_owned()),
        }
    }

    pub(super) fn text(&self) -> &str {
        let (Self::Exact(text) | Self::Segments(text) | Self::Bytes(text) | Self::Regex(text)) =
            self;
        text
    }

    /// Returns whether all matching paths are those of ACME challenges.
    pub(super) fn is_acme_challenge(&self) -> bool {
        let rest = self.text().strip_prefix(ACME_CHALLENGES);
        rest.is_some_and(|rest| !rest.contains('|'))
    }

    /// Returns a text that every matching path starts with, apart from its letter case.
    pub(super) fn literal_start(&self) -> &str {
        let Self::Regex(text) = self else {
            return self.text().trim_end_matches('/');
        };
        let end = text.find(|letter| METACHARACTERS.contains(letter));
        let (start, rest) = text.split_at(end.unwrap_or(text.len()));
        if has_top_level_alternative(text) {
            ""
        } else if rest.starts_with(['?', '*', '{']) {
            start.strip_suffix(|_| true).unwrap_or(start)
        } else {
            start
        }
    }

    /// Returns the expression that matches the whole path.
    pub(super) fn expression(&self) -> String {
        match self {
            Self::Regex(text) if has_top_level_alternative(text) => format!("(?i)(?:{text}).*"),
            Self::Regex(text) => format!("(?i){text}.*"),
            _ => format!("{}.*", escape_regex(self.text())),
        }
    }

    /// Returns the number of capture groups.
    pub(super) fn groups(&self) -> usize {
        let Self::Regex(text) = self else { return 0 };
        let captures = |rest: &str| !rest.starts_with("(?") || rest.starts_with("(?P<");
        operators(text)
            .filter(|rest| rest.starts_with('(') && captures(rest))
            .count()
    }
}

/// Returns the rest of an expression from each character that is neither escaped nor in a class.
fn operators(text: &str) -> impl Iterator<Item = &str> {
    let (mut is_escaped, mut is_in_class) = (false, false);
    text.char_indices().filter_map(move |(index, letter)| {
        match letter {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '[' | ']' => is_in_class = letter == '[',
            _ if !is_in_class => return Some(&text[index..]),
            _ => {}
        }
        None
    })
}

fn has_top_level_alternative(text: &str) -> bool {
    let mut depth = 0;
    operators(text).any(|rest| {
        depth += i32::from(rest.starts_with('(')) - i32::from(rest.starts_with(')'));
        depth == 0 && rest.starts_with('|')
    })
}

/// Returns the `path`s of the matches for each pattern of one host.
pub(super) fn matches(patterns: &[&Pattern]) -> Vec<Vec<Value>> {
    let path = |kind: &str, value: &str| json!({"type": kind, "value": value});
    let mut order: Vec<usize> = (0..patterns.len()).collect();
    // Lowest precedence first. ingress-nginx breaks ties in reverse alphabetical order.
    order.sort_by_key(|index| {
        let pattern = patterns[*index];
        (
            pattern.is_acme_challenge(),
            pattern.text().len(),
            pattern.text(),
        )
    });
    let mut out = vec![Vec::new(); patterns.len()];
    let mut expressions: Vec<(String, usize)> = Vec::new();
    for index in order {
        let pattern = patterns[index];
        let start = pattern.literal_start().to_ascii_lowercase();
        let overlaps =
            |(other, _): &&(String, usize)| start.starts_with(other) || other.starts_with(&start);
        let longest = expressions
            .iter()
            .filter(overlaps)
            .map(|(_, length)| *length)
            .max();
        match pattern {
            Pattern::Exact(text) => out[index].push(path("Exact", text)),
            Pattern::Segments(text) if longest.is_none() || text == "/" => {
                let value = if text == "/" {
                    text
                } else {
                    pattern.literal_start()
                };
                out[index].push(path("PathPrefix", value));
            }
            _ => {
                let mut expression = pattern.expression();
                while longest.is_some_and(|longest| expression.len() <= longest) {
                    expression += ".*";
                }
                out[index].push(path("RegularExpression", &expression));
                expressions.push((start, expression.len()));
                let bare = Pattern::Exact(pattern.literal_start().to_owned());
                if matches!(pattern, Pattern::Segments(_)) && !patterns.contains(&&bare) {
                    out[index].push(path("Exact", bare.text()));
                }
            }
        }
    }
    out
}
