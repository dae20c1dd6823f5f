//! Adds the locations of each host's `server-snippet`, with nginx's precedence.

use std::collections::BTreeMap;

use super::{Location, Merger};
use crate::blocks;
use crate::paths::{Cover, Pattern};
use crate::settings::{SERVER_SNIPPET, SnippetMatch};
use crate::syntax::is_standard_path;

impl Merger<'_> {
    /// As in ingress-nginx, only the oldest snippet of a host counts.
    pub(super) fn add_snippets(&mut self, owners: &[usize]) {
        let (members, mut oldest) = (self.members, BTreeMap::new());
        for owner in owners.iter().copied() {
            let snippets = &members[owner].settings.snippets;
            if snippets.locations.is_empty() && !snippets.has_host_headers {
                continue;
            }
            for name in members[owner].source.rules.keys() {
                let first = *oldest.entry(name).or_insert(owner);
                let is_shared = self.locations(name).iter().any(|it| {
                    it.owner != owner
                        && !it.pattern.is_acme_challenge()
                        && members[it.owner].settings.snippets.headers != snippets.headers
                });
                if first == owner {
                    self.add_snippet(owner, name);
                } else if members[first].settings.snippets.locations != snippets.locations {
                    let winner = members[first].name();
                    let message = format!(
                        "has no effect on `{name}`, which has that of the older Ingress {winner}"
                    );
                    self.findings[owner].differ(SERVER_SNIPPET, message);
                }
                if is_shared && snippets.has_host_headers {
                    let message = format!("the other Ingresses of `{name}` do not get its headers");
                    self.findings[owner].differ(SERVER_SNIPPET, message);
                }
            }
        }
    }

    fn add_snippet(&mut self, owner: usize, name: &str) {
        let (members, has_regex) = (self.members, self.regex_hosts.contains(name));
        let written = &members[owner].settings.snippets.locations;
        let ends_all = written
            .first()
            .is_some_and(|(it, _)| *it == SnippetMatch::All);
        let written = if ends_all { &written[..1] } else { written };
        let has = |test: fn(&SnippetMatch) -> bool| written.iter().any(|(it, _)| test(it));
        if !has_regex
            && has(|it| matches!(it, SnippetMatch::Prefix(_, true)))
            && has(|it| matches!(it, SnippetMatch::Regex(_)))
        {
            let message = "its regular expressions precede its `^~` locations";
            self.findings[owner].differ(SERVER_SNIPPET, message);
        }
        for (index, (condition, response)) in written.iter().enumerate() {
            if has_regex && let SnippetMatch::Prefix(path, false) = condition {
                let message = format!(
                    "ingress-nginx ignores `location {path}` beside the regular expressions of `{name}`"
                );
                // The author of a denial expects it to hold.
                let outcome = if response.denies() {
                    ", but it is denied"
                } else {
                    ""
                };
                self.findings[owner].note(SERVER_SNIPPET, message + outcome);
                if !response.denies() {
                    continue;
                }
            }
            // Expressions are tried in their written order, after the prefixes that precede them.
            let priority = match condition {
                SnippetMatch::Regex(_) | SnippetMatch::All => written.len() - index,
                SnippetMatch::Exact(_) | SnippetMatch::Prefix(..) if has_regex => written.len() + 1,
                SnippetMatch::Exact(_) | SnippetMatch::Prefix(..) => 0,
            };
            let action = self.respond(owner, response.clone());
            for pattern in patterns(condition, response.denies(), priority) {
                if !has_regex && matches!(condition, SnippetMatch::Regex(_)) {
                    self.report_taken_path(owner, name, &pattern);
                }
                let locations = self.locations(name);
                locations.retain(|it| it.pattern != pattern);
                locations.push(Location::implicit(owner, pattern, action.clone()));
            }
        }
    }

    /// ingress-nginx gives the prefix `/a` an exact location too, which precedes expressions.
    fn report_taken_path(&mut self, owner: usize, name: &str, expression: &Pattern) {
        let matcher = &self.context.matcher;
        let prefixes = self
            .hosts
            .0
            .get(name)
            .into_iter()
            .flat_map(|it| &it.locations);
        let prefixes = prefixes.filter(|it| matches!(it.pattern, Pattern::Segments(_)));
        let mut paths = prefixes.map(|it| &it.path.0);
        if let Some(path) =
            paths.find(|it| *it != "/" && matcher.is_match(&expression.expression(), it))
        {
            let message =
                format!("also gets `{name}{path}`, which ingress-nginx leaves to that path");
            self.findings[owner].differ(SERVER_SNIPPET, message);
        }
    }
}

/// A denial also gets the spellings that a backend may treat as equal.
fn patterns(condition: &SnippetMatch, denies: bool, priority: usize) -> Vec<Pattern> {
    let spellings = |pattern: &Pattern| blocks::spellings(pattern, false).filter(|_| denies);
    let (mut exact, cover) = match condition {
        SnippetMatch::Exact(path) => {
            let exact = Pattern::Exact(path.clone());
            let is_standard = is_standard_path(path) && !path.contains("//");
            let cover =
                spellings(&exact).or_else(|| (!is_standard).then(|| Cover::literal(path, "$")));
            (Vec::from_iter(is_standard.then_some(exact)), cover)
        }
        SnippetMatch::Prefix(path, _) => {
            let cover = spellings(&Pattern::Bytes(path.clone()));
            (
                Vec::new(),
                cover.or_else(|| Some(Cover::literal(path, ".*"))),
            )
        }
        SnippetMatch::Regex(text) => {
            let expression = if denies {
                format!("(?i).*?(?:{}).*", blocks::any_ending(text))
            } else {
                format!(".*?(?:{text}).*")
            };
            (
                Vec::new(),
                Some(Cover {
                    expression,
                    ..Cover::literal("/", "")
                }),
            )
        }
        SnippetMatch::All => (
            Vec::new(),
            Some(Cover {
                precedes_exact: true,
                ..Cover::literal("/", ".*")
            }),
        ),
    };
    exact.extend(cover.map(|it| Pattern::Cover(Cover { priority, ..it })));
    exact
}
