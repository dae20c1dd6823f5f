//! The locations that ingress-nginx generates for a host. The gateway's differ in some corners, but
//! a refusal and an `auth-url` must be safe under both.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::matcher::PathMatcher;
use crate::member::Member;
use crate::paths::Pattern;
use crate::source::{Path, PathType};

#[derive(Clone, Debug)]
pub(crate) struct NginxLocation {
    /// The index of its Ingress.
    pub(crate) owner: usize,
    /// The path as it is written.
    pub(crate) path: (String, PathType),
    /// The argument of the `location` directive.
    pub(super) text: String,
    /// A text whose precedence at the gateway is at least that of all later locations.
    pub(super) rank: String,
    is_exact: bool,
}

/// The `server` of a host.
#[derive(Clone, Debug, Default)]
pub(crate) struct NginxServer {
    /// Whether every location is a case-insensitive regular expression.
    pub(super) has_regex: bool,
    /// The paths, oldest first, each with its Ingress and with whether that makes it an expression.
    paths: Vec<(usize, (String, PathType), bool)>,
}

impl NginxServer {
    pub(super) fn add(&mut self, owner: usize, path: &Path, is_regex: bool) {
        let path = (path.text.clone(), path.kind);
        if self.paths.iter().all(|(_, other, _)| *other != path) {
            self.paths.push((owner, path, is_regex));
        }
    }

    /// Returns the locations that can get requests, in order of precedence.
    pub(super) fn locations(&self) -> Vec<NginxLocation> {
        let exact = self
            .paths
            .iter()
            .filter(|(_, (_, kind), _)| *kind == PathType::Exact);
        let exact: BTreeSet<&str> = exact.map(|(_, (text, _), _)| text.as_str()).collect();
        let mut locations = Vec::new();
        for (owner, path, is_regex) in &self.paths {
            let (text, kind) = (path.0.as_str(), path.1);
            let mut add = |text: String, is_exact: bool| {
                locations.push(NginxLocation {
                    owner: *owner,
                    path: path.clone(),
                    text,
                    rank: path.0.clone(),
                    is_exact: is_exact && !self.has_regex,
                });
            };
            // The plain prefix `/a` becomes `/a/` and an exact `/a`.
            if kind == PathType::Prefix && !is_regex && text != "/" {
                add(
                    format!("{}/", text.strip_suffix('/').unwrap_or(text)),
                    false,
                );
                if !exact.contains(text) {
                    add(text.to_owned(), true);
                }
            } else {
                add(text.to_owned(), kind == PathType::Exact);
            }
        }
        // ingress-nginx orders the paths before it adds slashes. Only expressions keep that order.
        locations.sort_by_cached_key(|it| {
            let text = if self.has_regex { &it.path.0 } else { &it.text };
            Reverse((it.is_exact, text.len(), text.clone()))
        });
        let mut highest = Pattern::Bytes(String::new());
        for location in locations.iter_mut().rev() {
            if highest.rank() > Pattern::Bytes(location.rank.clone()).rank() {
                highest.text().clone_into(&mut location.rank);
            }
            let own = Pattern::Bytes(location.text.clone());
            if own.rank() > highest.rank() && !own.is_acme_challenge() {
                highest = own;
            }
        }
        let mut seen = BTreeSet::new();
        locations.retain(|it| seen.insert((it.text.clone(), it.is_exact)));
        locations
    }

    /// Returns the location that gets a request.
    pub(crate) fn select(&self, path: &str, matcher: &PathMatcher) -> Option<NginxLocation> {
        self.locations().into_iter().find(|it| {
            if self.has_regex {
                matches_as_regex(&it.text, path, matcher)
            } else {
                path == it.text || (!it.is_exact && path.starts_with(&it.text))
            }
        })
    }
}

/// Returns whether `location ~* "^TEXT"` matches a path.
pub(crate) fn matches_as_regex(text: &str, path: &str, matcher: &PathMatcher) -> bool {
    Pattern::Regex(text.to_owned()).may_match(path)
        && matcher.is_match(&format!("(?i).*(?:^{text}).*"), path)
}

/// Returns the hosts on which ingress-nginx reads every path as a regular expression.
pub(super) fn regex_hosts<'a>(members: &'a [Member<'_>]) -> BTreeSet<&'a str> {
    let (mut hosts, mut claimed) = (BTreeSet::new(), BTreeSet::new());
    let mut first_of_host = BTreeMap::new();
    let is_regex = |member: &Member<'_>, path: &str| {
        member.settings.use_regex || member.settings.rewrite_of(path).is_some()
    };
    for member in members.iter().filter(|it| it.settings.canary.is_none()) {
        for (host, paths) in &member.source.rules {
            first_of_host.entry(host.as_str()).or_insert(member);
            for path in paths {
                let key = (
                    host.as_str(),
                    path.text.as_str(),
                    path.kind == PathType::Exact,
                );
                if claimed.insert(key) && is_regex(member, &path.text) {
                    hosts.insert(host.as_str());
                }
            }
        }
    }
    // Without the path `/`, a named host gets one with the annotations of its oldest Ingress.
    first_of_host.retain(|host, member| {
        !host.is_empty() && !claimed.contains(&(*host, "/", false)) && is_regex(member, "/")
    });
    hosts.extend(first_of_host.into_keys());
    hosts
}
