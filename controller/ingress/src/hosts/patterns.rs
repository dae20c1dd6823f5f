//! Decides which requests a path of an Ingress matches.

use serde_json::json;

use super::{Location, Merger};
use crate::blocks;
use crate::member::{Action, Member, MemberStatus};
use crate::paths::{Cover, Pattern};
use crate::response::FixedResponse;
use crate::source::{Path, PathType};
use crate::syntax::is_standard_path;

impl Merger<'_> {
    pub(super) fn location(&mut self, owner: usize, host: &str, path: &Path) -> Location {
        let member = &self.members[owner];
        let rewrite = member.settings.rewrite_of(&path.text);
        let has_operators = path.text.contains(['(', '*', '[', '$', '?', '|', '\\']);
        let is_own_regex = member.settings.use_regex || rewrite.is_some();
        let mut is_regex = false;
        if is_own_regex || self.regex_hosts.contains(host) {
            // The path restricts more requests as an expression, or makes sense only as one.
            let is_needed = is_own_regex || has_operators || member.settings.restricts();
            let obstacle = self.obstacle_to_expression(owner, host, path, is_needed);
            is_regex = obstacle.is_none();
            self.report_expression(owner, host, path, obstacle, is_own_regex);
        }
        if has_operators && !is_regex {
            let message = format!("`{}` is matched literally; set `use-regex`", path.text);
            self.findings[owner].note("spec.rules", message);
        }
        let mut pattern = Pattern::new(&path.text, path.kind, is_regex);
        if let Some(cover) = self.special_cover(owner, host, path, &pattern) {
            pattern = Pattern::Cover(cover);
        }
        Location {
            owner,
            path: (path.text.clone(), path.kind),
            pattern,
            rewrite: rewrite.map(str::to_owned),
            action: member.action(&path.text, path.backend.as_ref(), self.context),
            canary: None,
        }
    }

    /// Returns the location for the other spellings of a denied path. Another path's backend would
    /// otherwise get them.
    pub(super) fn denied_spellings(&self, location: &Location) -> Option<Location> {
        let mut cover = blocks::spellings(&location.pattern, false)?;
        let action = match &location.action {
            Action::Respond(response) if response.denies() => location.action.clone(),
            Action::Forward(_) if self.members[location.owner].settings.snippets.denies_all => {
                // It follows the path itself, which may redirect to HTTPS before it denies.
                cover.text.pop();
                Action::Respond(FixedResponse::new(json!({"status": 403})))
            }
            _ => return None,
        };
        Some(Location {
            pattern: Pattern::Cover(cover),
            action,
            ..location.clone()
        })
    }

    /// Returns why a path does not become the expression that it is in ingress-nginx. An open path
    /// would take requests from the restricted ones, so another namespace must not cause that.
    fn obstacle_to_expression(
        &self,
        owner: usize,
        host: &str,
        path: &Path,
        is_needed: bool,
    ) -> Option<&'static str> {
        if path.text == "/" || self.members[owner].source.is_solver {
            return (path.text == "/" && path.kind == PathType::Exact)
                .then_some("it would be a prefix");
        }
        let namespace = &self.members[owner].source.namespace;
        let members = self.members_of(host);
        let mut own = members.filter(|it| it.source.namespace == *namespace);
        let is_foreign = !is_needed
            && own
                .clone()
                .flat_map(Member::regex_hosts)
                .all(|it| it != host);
        (is_foreign && own.any(|it| it.settings.restricts() || it.settings.snippets.response.is_some()))
            .then_some("only another namespace asks for that, and it could take the requests of a restricted path")
    }

    fn report_expression(
        &mut self,
        owner: usize,
        host: &str,
        path: &Path,
        obstacle: Option<&str>,
        is_own: bool,
    ) {
        let (findings, text) = (&mut self.findings[owner], &path.text);
        if let Some(obstacle) = obstacle {
            let message =
                format!("`{host}{text}` does not become a regular expression, because {obstacle}");
            findings.differ("spec.rules", message);
        } else if text != "/" && !is_own && !self.members[owner].source.is_solver {
            let message = format!(
                "`{host}{text}` is a case-insensitive regular expression, as in ingress-nginx, \
                 because the host has `use-regex` or `rewrite-target`"
            );
            findings.note("spec.rules", message);
        }
    }

    /// Returns the expression for a path that no pattern of its own expresses.
    fn special_cover(
        &self,
        owner: usize,
        host: &str,
        path: &Path,
        pattern: &Pattern,
    ) -> Option<Cover> {
        let member = &self.members[owner];
        let (is_served, is_standard) = (
            member.status == MemberStatus::Served,
            is_standard_path(&path.text),
        );
        let is_plain =
            !member.settings.use_regex && member.settings.rewrite_of(&path.text).is_none();
        match pattern {
            Pattern::Exact(_) | Pattern::Segments(_) if !is_standard && !is_served => {
                blocks::spellings(pattern, false)
            }
            Pattern::Exact(text) if !is_standard => Some(Cover::literal(text, "$")),
            Pattern::Segments(_) if !is_standard => {
                Some(Cover::literal(pattern.literal_start(), "(?:/.*)?$"))
            }
            // ingress-nginx leaves `/a` to the exact path, whose expression is the same otherwise.
            Pattern::Regex(text)
                if is_served
                    && is_plain
                    && path.kind == PathType::Prefix
                    && !text.ends_with('/')
                    && self.has_exact_path(host, text) =>
            {
                Some(Cover {
                    text: text.clone(),
                    start: pattern.literal_start().to_owned(),
                    expression: Pattern::Regex(format!("{text}/")).expression(),
                    precedes_exact: false,
                    priority: 0,
                })
            }
            _ => None,
        }
    }

    /// Returns the Ingresses that have a rule for a host, oldest first.
    fn members_of(&self, host: &str) -> impl Iterator<Item = &Member<'_>> + Clone {
        let indexes = self.context.ingresses_of(host).iter();
        indexes.map(|index| &self.members[*index])
    }

    /// Returns whether an exact path is yet to be added to a host.
    fn has_exact_path(&self, host: &str, text: &str) -> bool {
        let primaries = self
            .members_of(host)
            .filter(|it| it.settings.canary.is_none());
        let mut paths = primaries
            .filter_map(|it| it.source.rules.get(host))
            .flatten();
        let first = paths.clone().find(|it| it.text == text);
        first.is_some_and(|it| it.kind == PathType::Prefix)
            && paths.any(|it| it.text == text && it.kind == PathType::Exact)
    }
}
