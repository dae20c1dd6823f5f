//! Finds the location or the other route that gets a client's request.

use std::collections::BTreeMap;

use serde_json::Value;

use super::context::{Context, OtherRoute};
use super::hosts::{Host, Hosts, Location, matches_as_regex};
use super::manifest::is_generated_name;
use super::matcher::Precedence;
use super::member::{Action, Member};
use super::source::{Input, Source};

/// A location that matches a request.
#[derive(Clone, Copy)]
pub(super) struct Selection<'a> {
    pub(super) host: &'a Host,
    pub(super) location: &'a Location,
    precedence: Precedence,
    /// Whether its match also gets unrelated paths.
    pub(super) is_catch_all: bool,
}

/// Another route that may get a request in place of a location.
pub(super) struct Rival {
    /// Its kind, namespace and name.
    pub(super) name: String,
    /// The namespace of an Ingress, which the Gateway does not serve.
    pub(super) unserved_namespace: Option<String>,
    /// Whether its match for the request is a specific one, and it has policies.
    pub(super) has_policies: bool,
}

pub(super) struct Lookup<'a> {
    members: &'a [Member<'a>],
    hosts: &'a Hosts,
    context: &'a Context<'a>,
    /// The `path`s of each location's matches, for the hosts that have been searched.
    matches: BTreeMap<&'a str, Vec<Vec<Value>>>,
    other_routes: BTreeMap<String, Vec<OtherRoute>>,
}

impl<'a> Lookup<'a> {
    pub(super) fn new(
        members: &'a [Member<'a>],
        hosts: &'a Hosts,
        context: &'a Context<'a>,
    ) -> Self {
        Self {
            members,
            hosts,
            context,
            matches: BTreeMap::new(),
            other_routes: BTreeMap::new(),
        }
    }

    /// Returns the location that the gateway selects among those with exactly this hostname.
    pub(super) fn select(&mut self, hostname: &str, path: &str) -> Option<Selection<'a>> {
        let (name, host) = self.hosts.0.get_key_value(hostname)?;
        let context = self.context;
        let matches = self.matches.entry(name);
        let matches = matches.or_insert_with(|| host.matches(&context.matcher));
        let candidates = host.locations.iter().zip(matches.iter());
        let candidates = candidates.filter(|(location, _)| location.pattern.may_match(path));
        let candidates =
            candidates.flat_map(|(location, all)| all.iter().map(move |it| (location, it)));
        let selections = candidates.filter_map(|(location, condition)| {
            Some(Selection {
                host,
                location,
                precedence: context.matcher.evaluate(condition, path)?,
                is_catch_all: is_catch_all(condition, path, context),
            })
        });
        selections.max_by_key(|it| it.precedence)
    }

    /// Returns the other routes with exactly this hostname that may precede `selection`. Their
    /// conditions on methods and headers are ignored, because a check has the client's headers.
    pub(super) fn rivals(
        &mut self,
        hostname: &str,
        path: &str,
        selection: Option<Selection<'_>>,
    ) -> Vec<Rival> {
        let context = self.context;
        let routes = self.other_routes.entry(hostname.to_owned());
        routes.or_insert_with(|| context.other_routes(hostname));
        let rival = |route: &OtherRoute| {
            let (namespace, name) = route.name();
            let (kind, has_policies) = if route.is_ingress() {
                let may_precede =
                    self.ingress_may_precede(&route.manifest, hostname, path, selection);
                may_precede.then_some(("Ingress", false))?
            } else {
                (
                    "HTTPRoute",
                    self.route_has_policies(route, path, selection)?,
                )
            };
            Some(Rival {
                name: format!("{kind} {namespace}/{name}"),
                unserved_namespace: route.is_ingress().then(|| namespace.to_owned()),
                has_policies,
            })
        };
        self.other_routes[hostname]
            .iter()
            .filter_map(rival)
            .collect()
    }

    fn ingress_may_precede(
        &self,
        ingress: &Value,
        hostname: &str,
        path: &str,
        selection: Option<Selection<'_>>,
    ) -> bool {
        let own = selection.map_or("", |it| it.location.path.0.as_str());
        let class = None;
        let source = Source::read(&Input { ingress, class });
        let mut paths = source.rules.get(hostname).into_iter().flatten();
        paths.any(|it| {
            let is_match = path.starts_with(&it.text)
                || matches_as_regex(&it.text, path, &self.context.matcher);
            is_match && it.text.len() >= own.len() && it.text != own
        })
    }

    /// Returns [`Rival::has_policies`], or `None` if no rule of an HTTPRoute may get the request.
    fn route_has_policies(
        &self,
        route: &OtherRoute,
        path: &str,
        selection: Option<Selection<'_>>,
    ) -> Option<bool> {
        let mut found = None;
        for (rule, condition) in route.paths() {
            let mut filters = rule["filters"].as_array().into_iter().flatten();
            let has_policies = route.has_policies || filters.any(|it| it["type"] == "ExternalAuth");
            let precedence = self.context.matcher.evaluate(condition, path);
            if precedence.is_some()
                && precedence >= selection.map(|it| it.precedence)
                && !selection.is_some_and(|it| self.is_export_of(it.location, route, rule))
            {
                let is_specific = !is_catch_all(condition, path, self.context);
                found = found.max(Some(has_policies && is_specific));
            }
        }
        found
    }

    /// Returns whether a rule comes from `maille migrate ingress` for the Ingress of a location,
    /// and has got neither other backends nor its first policy since.
    fn is_export_of(&self, location: &Location, route: &OtherRoute, rule: &Value) -> bool {
        let (member, (namespace, name)) = (&self.members[location.owner], route.name());
        let Action::Forward(Some(own)) = &location.action else {
            return false;
        };
        let mut backends = rule["backendRefs"].as_array().into_iter().flatten();
        let expects_policies = member.settings.restricts() || location.rewrite_needs_policy();
        namespace == member.source.namespace
            && is_generated_name(name, member.source)
            && backends.all(|it| it["name"] == own["name"] && it["port"] == own["port"])
            && (expects_policies || !route.has_policies)
    }
}

/// Returns whether the gateway would not send a check for `path` through a match.
fn is_catch_all(condition: &Value, path: &str, context: &Context<'_>) -> bool {
    let unrelated = path.replacen('/', "/unrelated", 1);
    let is_match = |path: &str| context.matcher.evaluate(condition, path).is_some();
    is_match("/") || is_match(&unrelated)
}
