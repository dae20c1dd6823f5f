//! Path matches that select the same Ingress path as nginx's locations do.
//!
//! nginx prefers the longest path. Gateway API prefers any regular expression to any prefix, and
//! longer expressions to shorter ones. So a path that overlaps a shorter expression becomes an
//! expression too, and is padded until its text is the longer one.

use serde_json::{Value, json};

use super::matcher::PathMatcher;
use super::source::PathType;
use super::syntax::{METACHARACTERS, escape_regex, is_challenge_path};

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
    /// The requests for a path of a refused Ingress, or for another with a special precedence.
    Cover(Cover),
}

/// An expression that has the precedence of another path, and that wins ties.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cover {
    /// The text of that path.
    pub(super) text: String,
    /// A text that every matching path starts with, apart from its letter case.
    pub(super) start: String,
    /// Matches the whole path, also if `.*` is appended.
    pub(super) expression: String,
    /// Whether it precedes shorter exact paths, which ingress-nginx reads as expressions too.
    pub(super) precedes_exact: bool,
    /// A higher one precedes paths of any length. Only the locations of snippets have more than 0.
    pub(super) priority: usize,
}

impl Cover {
    /// Creates a cover with the precedence of a literal path, which is followed by the expression
    /// `rest`.
    pub(super) fn literal(path: &str, rest: &str) -> Self {
        Self {
            text: path.to_owned(),
            start: path.trim_end_matches('/').to_owned(),
            expression: format!("{}{rest}", escape_regex(path)),
            precedes_exact: false,
            priority: 0,
        }
    }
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
        match self {
            Self::Exact(text) | Self::Segments(text) | Self::Bytes(text) | Self::Regex(text) => {
                text
            }
            Self::Cover(cover) => &cover.text,
        }
    }

    /// Returns its precedence. ingress-nginx breaks ties in reverse alphabetical order.
    pub(super) fn rank(&self) -> (bool, usize, usize, &str, bool) {
        let (text, is_cover) = (self.text(), matches!(self, Self::Cover(_)));
        (
            self.is_acme_challenge(),
            self.priority(),
            text.len(),
            text,
            is_cover,
        )
    }

    const fn priority(&self) -> usize {
        match self {
            Self::Cover(cover) => cover.priority,
            _ => 0,
        }
    }

    /// Returns whether a path has the literal start, which is cheaper than matching it.
    pub(super) fn may_match(&self, path: &str) -> bool {
        let start = self.literal_start().as_bytes();
        let own = path.as_bytes().get(..start.len());
        own.is_some_and(|own| own.eq_ignore_ascii_case(start))
    }

    /// Returns whether all matching paths are those of ACME challenges.
    pub(super) fn is_acme_challenge(&self) -> bool {
        self.priority() == 0 && is_challenge_path(self.text())
    }

    /// Returns a text that every matching path starts with, apart from its letter case.
    pub(super) fn literal_start(&self) -> &str {
        let text = match self {
            Self::Regex(text) => text,
            Self::Cover(cover) => return &cover.start,
            _ => return self.text().trim_end_matches('/'),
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
            Self::Cover(cover) => cover.expression.clone(),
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
pub(super) fn operators(text: &str) -> impl Iterator<Item = &str> {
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

pub(super) fn has_top_level_alternative(text: &str) -> bool {
    let mut depth = 0;
    operators(text).any(|rest| {
        depth += i32::from(rest.starts_with('(')) - i32::from(rest.starts_with(')'));
        depth == 0 && rest.starts_with('|')
    })
}

/// Returns whether a refused Ingress gets the request for an exact path.
fn is_covered(exact: &Pattern, patterns: &[&Pattern], matcher: &PathMatcher) -> bool {
    let path = exact.text();
    let is_earlier_match = |other: &Pattern| {
        other.rank() > exact.rank()
            && other.may_match(path)
            && matcher.is_match(&other.expression(), path)
    };
    let precedes_exact = |other: &Pattern| matches!(other, Pattern::Cover(it) if it.precedes_exact);
    if !patterns
        .iter()
        .any(|it| precedes_exact(it) && is_earlier_match(it))
    {
        return false;
    }
    let others = patterns.iter().copied();
    let others = others.filter(|it| !matches!(it, Pattern::Exact(_)) && is_earlier_match(it));
    matches!(
        others.max_by(|one, other| one.rank().cmp(&other.rank())),
        Some(Pattern::Cover(_))
    )
}

/// Returns the `path`s of the matches for each pattern of one host. A pattern may have none.
pub(super) fn matches(patterns: &[&Pattern], matcher: &PathMatcher) -> Vec<Vec<Value>> {
    let path = |kind: &str, value: &str| json!({"type": kind, "value": value});
    let exact = |pattern: &Pattern| {
        (!is_covered(pattern, patterns, matcher)).then(|| path("Exact", pattern.text()))
    };
    let mut order: Vec<usize> = (0..patterns.len()).collect();
    // Lowest precedence first.
    order.sort_by_key(|index| patterns[*index].rank());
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
            Pattern::Exact(_) => out[index].extend(exact(pattern)),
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
                    out[index].extend(exact(&bare));
                }
            }
        }
    }
    out
}
