//! Extends the paths of refused Ingresses to every request that they would have matched, either at
//! the gateway or in ingress-nginx.

use super::{Location, Merger};
use crate::blocks;
use crate::context::OtherRoute;
use crate::findings::PROTECTION_GAP;
use crate::member::{Action, MemberStatus};
use crate::paths::{Cover, Pattern};
use crate::source::PathType;

impl Merger<'_> {
    /// Runs after all paths are claimed, and before aliases copy them.
    pub(super) fn complete_blocks(&mut self, owners: &[usize]) {
        for owner in owners.iter().copied() {
            let member = &self.members[owner];
            for name in member.source.rules.keys() {
                match member.status {
                    MemberStatus::Served | MemberStatus::Absent => {}
                    MemberStatus::Blocked | MemberStatus::BlockedByPrefix => {
                        self.cover_paths(owner, name)
                    }
                    MemberStatus::BlockedByHost => self.close_host(owner, name),
                }
            }
        }
    }

    fn cover_paths(&mut self, owner: usize, name: &str) {
        let Some(host) = self.hosts.0.get_mut(name) else {
            return;
        };
        let has_invalid_route = self.members[owner].status == MemberStatus::BlockedByPrefix;
        let (matcher, findings) = (&self.context.matcher, &mut self.findings[owner]);
        let routes = self.context.other_routes(name);
        // Returns a cover, and whether it must replace the pattern.
        let mut cover_of = |pattern: &Pattern, path: &str, precedes_exact: bool| {
            let is_regex = matches!(pattern, Pattern::Regex(text) if text != "/");
            let cover = blocks::spellings(pattern, precedes_exact)?;
            if has_invalid_route || (is_regex && matcher.compile(&cover.expression).is_none()) {
                let start = pattern.literal_start();
                let message = format!("in place of `{path}`, all of `{name}{start}*` is blocked");
                findings.note("spec.rules", message);
                return Some((blocks::by_prefix(pattern), true));
            }
            if !is_regex && let Some(route) = routes.iter().find(|it| is_shadowed(it, &cover)) {
                let (namespace, route) = route.name();
                let message = format!(
                    "other spellings of `{name}{path}` are not blocked, so that HTTPRoute \
                     {namespace}/{route} keeps its requests"
                );
                findings.differ(PROTECTION_GAP, message);
                return None;
            }
            Some((cover, is_regex))
        };
        let mut added = Vec::new();
        let expressions = host.nginx.has_regex.then(|| host.nginx.locations());
        for expression in expressions
            .into_iter()
            .flatten()
            .filter(|it| it.owner == owner)
        {
            let pattern = Pattern::Regex(expression.text);
            host.locations
                .retain(|it| it.owner != owner || it.pattern != pattern);
            if let Some((mut cover, _)) = cover_of(&pattern, &expression.path.0, true) {
                cover.text = expression.rank;
                added.push(Location {
                    pattern: Pattern::Cover(cover),
                    path: expression.path,
                    ..Location::root(owner, PathType::Prefix, Action::Block)
                });
            }
        }
        for location in host.locations.iter_mut().filter(|it| it.owner == owner) {
            match cover_of(&location.pattern, &location.path.0, false) {
                Some((cover, true)) => location.pattern = Pattern::Cover(cover),
                Some((cover, false)) => added.push(Location {
                    pattern: Pattern::Cover(cover),
                    ..location.clone()
                }),
                None => {}
            }
        }
        host.locations.extend(added);
    }

    /// Blocks all paths of a host, apart from ACME challenges. Older Ingresses of other namespaces
    /// keep their paths, so that a newer one cannot disable their site.
    fn close_host(&mut self, owner: usize, name: &str) {
        let (members, refused) = (self.members, self.members[owner].name());
        let is_protected = |other: usize| {
            other < owner && members[other].source.namespace != members[owner].source.namespace
        };
        let is_blocked = |it: &mut Location| {
            it.owner == owner || !(it.pattern.is_acme_challenge() || is_protected(it.owner))
        };
        let locations = &mut self.hosts.0.entry(name.to_owned()).or_default().locations;
        for location in locations.extract_if(.., is_blocked) {
            let message = format!("the refused Ingress {refused} blocks all paths of `{name}`");
            self.findings[location.owner].differ("spec.rules", message);
        }
        if let Some(other) = locations.iter().find(|it| !it.pattern.is_acme_challenge()) {
            let other = members[other.owner].name();
            let message = format!("the older Ingress {other} may serve its paths of `{name}`");
            self.findings[owner].differ(PROTECTION_GAP, message);
        }
        let root = Location::root(owner, PathType::Prefix, Action::Block);
        if locations.iter().all(|it| it.pattern != root.pattern) {
            locations.push(root);
        }
    }
}

/// Returns whether a cover would take requests from an HTTPRoute, because an expression precedes
/// every prefix.
fn is_shadowed(route: &OtherRoute, cover: &Cover) -> bool {
    let start = cover.start.to_ascii_lowercase();
    !route.is_ingress()
        && route.paths().any(|(rule, path)| {
            let prefix = path["value"].as_str().unwrap_or("/").to_ascii_lowercase();
            let serves = rule["backendRefs"][0].is_object() || rule["filters"][0].is_object();
            let is_prefix = path["type"].is_null() || path["type"] == "PathPrefix";
            serves && is_prefix && prefix.starts_with(&start)
        })
}
