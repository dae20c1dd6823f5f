//! Set subtraction on identities, expressed as Envoy string matchers: exact names, prefixes, and
//! regexes for prefixes with exclusions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use xds_api::envoy::r#type::matcher::v3::RegexMatcher;
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::spiffe::MAX_ID;

/// The largest regex program that stock Envoy accepts (`re2.max_program_size.error_level`). Only a
/// name of nearly this length needs more, which the `maille envoy` bootstrap allows.
const MAX_PROGRAM_SIZE: usize = 100;
/// Upper bound on a program's size apart from literals and classes (measured on Envoy 1.40).
const PROGRAM_OVERHEAD: usize = 8;
/// Additional program size per alternative.
const BRANCH_OVERHEAD: usize = 6;

/// A superset of the characters in SPIFFE IDs. One range compiles smaller than the exact set.
const FIRST_CHAR: u8 = b'!';
const LAST_CHAR: u8 = b'~';

/// A single name, or all names with a prefix. For equal text, the prefix sorts first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NameSet {
    Prefix(String),
    Exact(String),
}

impl NameSet {
    /// Converts a rule's pattern. Returns `None` unless it is exact or a prefix.
    pub(super) fn from_pattern(pattern: MatchPattern) -> Option<Self> {
        match pattern {
            MatchPattern::Exact(text) => Some(Self::Exact(text)),
            MatchPattern::Prefix(text) => Some(Self::Prefix(text)),
            _ => None,
        }
    }

    /// Returns the intersection, or `None` if it is empty.
    pub(super) fn intersect(&self, other: &Self) -> Option<Self> {
        if self.contains(other) {
            return Some(other.clone());
        }
        other.contains(self).then(|| self.clone())
    }

    /// Returns whether `other` is a subset.
    pub(super) fn contains(&self, other: &Self) -> bool {
        match self {
            Self::Exact(_) => self == other,
            Self::Prefix(text) => other.text().starts_with(text.as_str()),
        }
    }

    fn text(&self) -> &str {
        match self {
            Self::Prefix(text) | Self::Exact(text) => text,
        }
    }
}

/// Returns patterns that match a valid name if and only if it is allowed and not denied.
pub(super) fn patterns(allowed: &[NameSet], denied: &[NameSet]) -> Vec<MatchPattern> {
    let denied = minimize(denied);
    let mut patterns = Vec::new();
    for names in minimize(allowed) {
        if denied.iter().any(|other| other.contains(names)) {
            continue;
        }
        let excluded: Vec<&NameSet> = denied
            .iter()
            .copied()
            .filter(|other| names.contains(other))
            .collect();
        match names {
            NameSet::Exact(name) => patterns.push(MatchPattern::Exact(name.clone())),
            NameSet::Prefix(text) if excluded.is_empty() => {
                patterns.push(MatchPattern::Prefix(text.clone()));
            }
            NameSet::Prefix(text) => {
                patterns.extend(regex_matchers(&branches(text, excluded)));
            }
        }
    }
    patterns
}

/// Sorts the sets and drops those that another contains. Also drops those that can match no ID
/// because of their characters or length.
fn minimize(sets: &[NameSet]) -> Vec<&NameSet> {
    let is_name = |names: &&NameSet| {
        let text = names.text();
        text.len() <= MAX_ID
            && text
                .bytes()
                .all(|byte| (FIRST_CHAR..=LAST_CHAR).contains(&byte))
    };
    let mut sorted: Vec<&NameSet> = sets.iter().filter(is_name).collect();
    sorted.sort_by_key(|names| (names.text(), matches!(names, NameSet::Exact(_))));
    let mut minimal: Vec<&NameSet> = Vec::new();
    for names in sorted {
        // Names with a prefix sort directly after it, so only the last retained set can contain the
        // next.
        if minimal.last().is_none_or(|last| !last.contains(names)) {
            minimal.push(names);
        }
    }
    minimal
}

/// A trie node: the allowed names that diverge from all denied names right after `text`.
#[derive(Debug)]
struct Branch {
    text: String,
    /// Whether `text` itself is allowed.
    terminal: bool,
    /// The next bytes that lead towards a denied name.
    excluded_bytes: BTreeSet<u8>,
}

/// Returns the branches for names that start with `text`, minus `excluded`, which all start with
/// it. Iterative, because recursing once per character would overflow the stack.
fn branches(text: &str, excluded: Vec<&NameSet>) -> Vec<Branch> {
    let mut branches = Vec::new();
    let mut stack = vec![(text.to_owned(), excluded)];
    while let Some((text, excluded)) = stack.pop() {
        let is_here = |names: &&NameSet| names.text().len() == text.len();
        let (here, longer): (Vec<&NameSet>, Vec<&NameSet>) =
            excluded.into_iter().partition(is_here);
        if here.iter().any(|names| matches!(names, NameSet::Prefix(_))) {
            continue;
        }
        let mut children: BTreeMap<u8, Vec<&NameSet>> = BTreeMap::new();
        for names in longer {
            let next = names.text().as_bytes()[text.len()];
            children.entry(next).or_default().push(names);
        }
        let excluded_bytes = children.keys().copied().collect();
        // Push in reverse, for a depth-first traversal in sorted order.
        let reversed = children.into_iter().rev();
        stack.extend(
            reversed.map(|(next, excluded)| (format!("{text}{}", char::from(next)), excluded)),
        );
        branches.push(Branch {
            text,
            terminal: here.is_empty(),
            excluded_bytes,
        });
    }
    branches
}

/// Packs the branches into as few regexes as Envoy's size limit allows.
fn regex_matchers(branches: &[Branch]) -> Vec<MatchPattern> {
    let groups = groups(branches).into_iter();
    let matcher = |group: &[Branch]| RegexMatcher {
        regex: group_regex(group),
    };
    groups
        .map(|group| MatchPattern::SafeRegex(matcher(group)))
        .collect()
}

fn groups(mut branches: &[Branch]) -> Vec<&[Branch]> {
    let mut groups = Vec::new();
    while !branches.is_empty() {
        let fit = (2..=branches.len())
            .take_while(|count| program_size(&branches[..*count]) <= MAX_PROGRAM_SIZE);
        let (group, rest) = branches.split_at(fit.last().unwrap_or(1));
        groups.push(group);
        branches = rest;
    }
    groups
}

/// Returns an upper bound on the program size of a group's regex.
fn program_size(group: &[Branch]) -> usize {
    let common = common_prefix(group).len();
    let alternatives = group.iter().map(|branch| {
        branch.text.len() - common + 2 * (branch.excluded_bytes.len() + 1) + BRANCH_OVERHEAD
    });
    PROGRAM_OVERHEAD + common + alternatives.sum::<usize>()
}

/// Returns the longest common prefix of the branches.
fn common_prefix(group: &[Branch]) -> &str {
    let Some((first, others)) = group.split_first() else {
        return "";
    };
    others.iter().fold(first.text.as_str(), |common, one| {
        let same = common.bytes().zip(one.text.bytes());
        &common[..same.take_while(|(one, other)| one == other).count()]
    })
}

fn group_regex(group: &[Branch]) -> String {
    let common = common_prefix(group);
    let alternative = |branch: &Branch| {
        let text = regex::escape(&branch.text[common.len()..]);
        let more = format!(
            "{}[{}-{}]*",
            complement_class(&branch.excluded_bytes),
            char::from(FIRST_CHAR),
            char::from(LAST_CHAR)
        );
        if branch.terminal {
            format!("{text}(?:{more})?")
        } else {
            format!("{text}{more}")
        }
    };
    let alternatives: Vec<String> = group.iter().map(alternative).collect();
    format!("{}(?:{})", regex::escape(common), alternatives.join("|"))
}

/// Returns a character class of all characters except the given ones.
fn complement_class(excluded_bytes: &BTreeSet<u8>) -> String {
    let mut class = "[".to_owned();
    let mut range = |first: u8, last: u8| {
        if first <= last {
            write!(class, "{}-{}", literal(first), literal(last))
                .expect("writing to a String does not fail");
        }
    };
    let mut next = FIRST_CHAR;
    for &byte in excluded_bytes {
        range(next, byte - 1);
        next = byte + 1;
    }
    range(next, LAST_CHAR);
    class + "]"
}

fn literal(byte: u8) -> String {
    regex::escape(&char::from(byte).to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use proptest::prelude::*;

    use super::*;

    /// Matches as Envoy does: a regex must match the whole string.
    fn matches(patterns: &[MatchPattern], name: &str) -> bool {
        patterns.iter().any(|pattern| match pattern {
            MatchPattern::Exact(text) => name == text,
            MatchPattern::Prefix(text) => name.starts_with(text.as_str()),
            MatchPattern::SafeRegex(RegexMatcher { regex }) => {
                regex::Regex::new(&format!("^(?:{regex})$"))
                    .unwrap()
                    .is_match(name)
            }
            MatchPattern::Suffix(_) => panic!("{pattern:?}"),
        })
    }

    fn names() -> impl Strategy<Value = NameSet> {
        ("[ab._/-]{0,5}", any::<bool>()).prop_map(|(text, is_exact)| {
            if is_exact {
                NameSet::Exact(text)
            } else {
                NameSet::Prefix(text)
            }
        })
    }

    proptest! {
        #[test]
        fn name_matches_iff_allowed_and_not_denied(
            allowed in prop::collection::vec(names(), 0..4),
            denied in prop::collection::vec(names(), 0..5),
            samples in prop::collection::vec("[abc._/-]{0,7}", 20),
        ) {
            let patterns = patterns(&allowed, &denied);
            let any_contains = |sets: &[NameSet], name: &str| {
                let name = NameSet::Exact(name.to_owned());
                sets.iter().any(|names| names.contains(&name))
            };
            let known = allowed.iter().chain(&denied).map(|names| names.text().to_owned());
            for name in known.chain(samples.iter().cloned()) {
                let expected = any_contains(&allowed, &name) && !any_contains(&denied, &name);
                prop_assert_eq!(matches(&patterns, &name), expected, "{} in {:?}", name, patterns);
            }
        }
    }

    fn render(allowed: &[&str], denied: &[&str]) -> String {
        let read = |texts: &[&str]| -> Vec<NameSet> {
            let read = |text: &&str| match text.strip_suffix('*') {
                Some(text) => NameSet::Prefix(text.to_owned()),
                None => NameSet::Exact((*text).to_owned()),
            };
            texts.iter().map(read).collect()
        };
        let patterns = patterns(&read(allowed), &read(denied));
        let lines = patterns.iter().map(|pattern| format!("{pattern:?}\n"));
        lines.collect()
    }

    #[test]
    fn regex_is_used_only_when_needed() {
        let check = |allowed: &[&str], denied: &[&str], expected: &str| {
            assert_eq!(render(allowed, denied), expected, "{allowed:?} {denied:?}");
        };
        check(&["s://m/*"], &[], "Prefix(\"s://m/\")\n");
        check(
            &["s://m/a", "s://m/b"],
            &["s://m/b"],
            "Exact(\"s://m/a\")\n",
        );
        check(
            &["s://m/a", "s://m/*"],
            &["s://n/*"],
            "Prefix(\"s://m/\")\n",
        );
        check(&["s://m/*"], &["s://*"], "");
        check(&[], &["s://m/b"], "");
        let too_long = format!("s://m/{}", "b".repeat(100 * MAX_ID));
        check(&["s://m/*"], &[&too_long], "Prefix(\"s://m/\")\n");
    }

    #[test]
    fn longest_name_can_be_excluded() {
        let longest = "s://m/".to_owned() + &"b".repeat(MAX_ID - 6);
        let patterns = render(&["s://m/*"], &[&longest]);
        assert!(patterns.lines().count() > MAX_ID / 2);
    }

    /// Checks only the size estimate. The workspace tests check the real size with Envoy.
    #[test]
    fn regexes_stay_within_the_stock_envoy_size_limit() {
        let denied: Vec<String> = (0..40)
            .map(|i| format!("spiffe://cluster.local/ns/shop-{}/sa/guest-{i}", i % 3))
            .collect();
        let denied: Vec<NameSet> = denied.into_iter().map(NameSet::Exact).collect();
        let excluded: Vec<&NameSet> = minimize(&denied);
        let branches = branches("spiffe://cluster.local/", excluded);
        let groups = groups(&branches);
        assert!(groups.len() < branches.len() / 2, "{}", groups.len());
        for group in groups {
            assert!(
                program_size(group) <= MAX_PROGRAM_SIZE,
                "{}",
                group_regex(group)
            );
        }
    }
}
