//! Merges the paths and certificates of all Ingresses by host. The oldest claim wins.

mod canaries;
mod checks;
mod implicit;
mod nginx;
mod patterns;
mod refusals;
mod snippets;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::context::Context;
use super::findings::Findings;
use super::matcher::PathMatcher;
use super::member::{Action, Member, MemberStatus};
use super::paths::{self, Pattern};
use super::response::FixedResponse;
use super::settings::ClientCertificates;
use super::source::{Path, PathType};
use super::syntax::covers;
use nginx::NginxServer;
pub(super) use nginx::matches_as_regex;

/// One path of a host, as an nginx location is.
#[derive(Clone, Debug)]
pub(super) struct Location {
    /// The index of its Ingress.
    pub(super) owner: usize,
    /// The path as it is written.
    pub(super) path: (String, PathType),
    pub(super) pattern: Pattern,
    pub(super) rewrite: Option<String>,
    pub(super) action: Action,
    /// The index of a canary Ingress, and its `backendRef`.
    pub(super) canary: Option<(usize, Value)>,
}

/// The source of a host's certificate.
#[derive(Clone, Debug)]
pub(super) enum HostTls {
    Secret(String),
    /// The Gateway's own listener.
    Default,
    /// This `backendRef` terminates TLS.
    Passthrough(Value),
}

#[derive(Debug, Default)]
pub(super) struct Host {
    pub(super) locations: Vec<Location>,
    /// With the index of the Ingress that has specified it.
    pub(super) tls: Option<(usize, HostTls)>,
    /// Likewise.
    pub(super) client_certificates: Option<(usize, ClientCertificates)>,
    pub(super) nginx: NginxServer,
}

impl Host {
    /// Returns the `path`s of the matches for each location.
    pub(super) fn matches(&self, matcher: &PathMatcher) -> Vec<Vec<Value>> {
        let patterns: Vec<_> = self.locations.iter().map(|it| &it.pattern).collect();
        paths::matches(&patterns, matcher)
    }
}

/// All hosts by name. The empty name stands for the rules without a host.
#[derive(Debug, Default)]
pub(super) struct Hosts(pub(super) BTreeMap<String, Host>);

struct Merger<'a> {
    hosts: Hosts,
    members: &'a [Member<'a>],
    context: &'a Context<'a>,
    findings: &'a mut [Findings],
    /// The hosts on which ingress-nginx would read every path as a regular expression.
    regex_hosts: BTreeSet<&'a str>,
}

impl Hosts {
    pub(super) fn merge<'a>(
        members: &'a [Member<'a>],
        context: &'a Context<'a>,
        findings: &'a mut [Findings],
    ) -> Self {
        let mut merger = Merger {
            hosts: Self::default(),
            members,
            context,
            findings,
            regex_hosts: nginx::regex_hosts(members),
        };
        let present = (0..members.len()).filter(|it| members[*it].status != MemberStatus::Absent);
        let (canaries, primaries): (Vec<usize>, Vec<usize>) =
            present.partition(|owner| members[*owner].settings.canary.is_some());
        for step in [Merger::add_rules, Merger::add_default_backend] {
            primaries.iter().for_each(|owner| step(&mut merger, *owner));
        }
        merger.add_snippets(&primaries);
        merger.add_slash_redirects();
        merger.complete_blocks(&primaries);
        canaries.iter().for_each(|owner| merger.add_canary(*owner));
        primaries
            .iter()
            .for_each(|owner| merger.add_other_hosts(*owner));
        merger.end_unmatched_requests();
        merger.report_shared_services();
        merger.report_missing_authorizers();
        merger.hosts
    }
}

impl Merger<'_> {
    /// Returns the action for a response of an Ingress. A refused Ingress blocks the requests.
    fn respond(&self, owner: usize, response: FixedResponse) -> Action {
        if self.members[owner].status == MemberStatus::Served {
            Action::Respond(response)
        } else {
            Action::Block
        }
    }

    fn add_rules(&mut self, owner: usize) {
        let member = &self.members[owner];
        for (name, paths) in &member.source.rules {
            self.add_host(owner, name, paths);
        }
    }

    fn add_host(&mut self, owner: usize, name: &str, paths: &[Path]) {
        let member = &self.members[owner];
        if let Some(redirect) = &member.settings.redirects.root {
            let action = self.respond(owner, redirect.clone());
            self.claim(name, Location::root(owner, PathType::Exact, action));
        }
        let mut passthrough = None;
        for path in paths {
            let location = self.location(owner, name, path);
            if let Action::Forward(Some(backend)) = &location.action
                && member.settings.is_passthrough
                && (passthrough.is_none() || path.text == "/")
            {
                passthrough = Some(HostTls::Passthrough(backend.clone()));
            }
            let server = &mut self.hosts.0.entry(name.to_owned()).or_default().nginx;
            server.has_regex = self.regex_hosts.contains(name);
            server.add(
                owner,
                path,
                member.settings.use_regex || location.rewrite.is_some(),
            );
            let spellings = self.denied_spellings(&location);
            if self.claim(name, location) {
                self.locations(name).extend(spellings);
            }
        }
        if member.has_listeners {
            let tls = passthrough.or_else(|| self.certificate(owner, name, name));
            self.add_tls(owner, name, tls);
        }
        if let Some(own) = &member.settings.client_certificates {
            let host = self.hosts.0.entry(name.to_owned()).or_default();
            host.client_certificates.get_or_insert((owner, own.clone()));
        }
    }

    fn locations(&mut self, name: &str) -> &mut Vec<Location> {
        &mut self.hosts.0.entry(name.to_owned()).or_default().locations
    }

    /// Adds a location, unless an older one has its path. Returns whether it was added.
    fn claim(&mut self, name: &str, location: Location) -> bool {
        let is_same =
            |other: &&Location| other.path == location.path || other.pattern == location.pattern;
        let Some(winner) = self.locations(name).iter().find(is_same).map(|it| it.owner) else {
            self.locations(name).push(location);
            return true;
        };
        if winner != location.owner {
            let (path, winner) = (&location.path.0, self.members[winner].name());
            let message = format!("`{name}{path}` belongs to the older Ingress {winner}");
            self.findings[location.owner].differ("spec.rules", message);
        }
        false
    }

    /// Returns the entry of `spec.tls` for the host `name`, or else for the host `written`.
    fn certificate(&self, owner: usize, name: &str, written: &str) -> Option<HostTls> {
        let entries = &self.members[owner].source.tls;
        let find = |test: &dyn Fn(&[String]) -> bool| {
            entries
                .iter()
                .find(|tls| test(tls.hosts.as_deref().unwrap_or_default()))
        };
        let listing = |host: &str| {
            find(&|hosts| hosts.iter().any(|it| it == host))
                .or_else(|| find(&|hosts| hosts.iter().any(|it| covers(it, host))))
        };
        let entry = listing(name).or_else(|| listing(written));
        let secret = entry
            .or_else(|| find(&<[String]>::is_empty))?
            .secret_name
            .clone();
        Some(
            secret
                .filter(|it| !it.is_empty())
                .map_or(HostTls::Default, HostTls::Secret),
        )
    }

    fn add_tls(&mut self, owner: usize, name: &str, tls: Option<HostTls>) {
        let host = self.hosts.0.entry(name.to_owned()).or_default();
        let has_entries = !self.members[owner].source.tls.is_empty();
        match (&host.tls, tls.filter(|_| !name.is_empty())) {
            (None | Some((_, HostTls::Default)), Some(tls)) => host.tls = Some((owner, tls)),
            (Some((other, _)), Some(HostTls::Passthrough(_))) => {
                let winner = self.members[*other].name();
                let message = format!("the older Ingress {winner} decides on TLS for `{name}`");
                self.findings[owner].differ("ssl-passthrough", message);
            }
            (None, None) if has_entries => {
                let host = if name.is_empty() {
                    "a rule without a host"
                } else {
                    name
                };
                let message =
                    format!("no entry lists {host}, which gets the Gateway's certificate");
                self.findings[owner].differ("spec.tls", message);
            }
            _ => {}
        }
    }

    /// Serves the rest of the Ingress's hosts, or all other requests if it has no rules.
    fn add_default_backend(&mut self, owner: usize) {
        let member = &self.members[owner];
        let backend = member.source.default_backend.as_ref();
        let has_root = if member.status == MemberStatus::Served {
            backend.is_some()
        } else {
            member.takes_unmatched_requests()
        };
        if !has_root {
            return;
        }
        let action = member.action("/", backend, self.context);
        let root = Location::root(owner, PathType::Prefix, action);
        if member.source.is_catch_all {
            self.claim("", root.clone());
        }
        for name in member.source.rules.keys() {
            let locations = &mut self.hosts.0.entry(name.clone()).or_default().locations;
            if locations.iter().all(|other| other.pattern != root.pattern) {
                locations.push(root.clone());
                let all = self.context.ingresses_of(name).iter();
                let mut older = all.take_while(|other| **other < owner);
                if older.any(|other| self.members[*other].settings.canary.is_none()) {
                    let message =
                        format!("serves `{name}`, although an older Ingress has that host");
                    self.findings[owner].differ("spec.defaultBackend", message);
                }
            }
        }
    }

    /// Adds the hosts of `server-alias` and `from-to-www-redirect` that no Ingress has claimed.
    fn add_other_hosts(&mut self, owner: usize) {
        let member = &self.members[owner];
        for name in member.source.rules.keys().filter(|name| !name.is_empty()) {
            for alias in &member.settings.aliases {
                self.add_alias(owner, alias, name);
            }
            let other = name
                .strip_prefix("www.")
                .map_or_else(|| format!("www.{name}"), str::to_owned);
            let redirect = json!({"hostname": name, "statusCode": 308});
            if member.settings.redirects.from_www
                && !name.starts_with('*')
                && !self.hosts.0.contains_key(&other)
            {
                let action = self.respond(owner, FixedResponse::by_filter(redirect).standalone());
                self.claim(&other, Location::root(owner, PathType::Prefix, action));
                if member.has_listeners {
                    self.add_tls(owner, &other, self.certificate(owner, &other, name));
                }
            }
        }
    }

    /// Gives an alias the paths of all Ingresses of a host, so that it bypasses no restriction.
    fn add_alias(&mut self, owner: usize, alias: &str, name: &str) {
        let Some(host) = self
            .hosts
            .0
            .get(name)
            .filter(|_| !self.hosts.0.contains_key(alias))
        else {
            return;
        };
        let namespace = |owner: usize| &self.members[owner].source.namespace;
        let mut locations = host.locations.clone();
        // An Ingress cannot publish another namespace's paths under a new name.
        for location in locations
            .iter_mut()
            .filter(|it| namespace(it.owner) != namespace(owner))
        {
            (location.owner, location.action) = (owner, Action::Block);
        }
        let passthrough = host
            .tls
            .clone()
            .filter(|(other, tls)| *other == owner && matches!(tls, HostTls::Passthrough(_)));
        let copy = Host {
            locations,
            tls: passthrough,
            client_certificates: host.client_certificates.clone(),
            nginx: host.nginx.clone(),
        };
        self.hosts.0.insert(alias.to_owned(), copy);
        if self.members[owner].has_listeners {
            self.add_tls(owner, alias, self.certificate(owner, alias, name));
        }
    }
}

impl Location {
    /// Returns the `rewrite-target` without the groups that do not exist, which nginx replaces with
    /// nothing.
    pub(super) fn rewrite_target(&self) -> Option<String> {
        let missing = self.pattern.groups() + 1..=9;
        let remove = |target: String, group: usize| target.replace(&format!("${group}"), "");
        Some(missing.fold(self.rewrite.clone()?, remove))
    }

    /// Returns whether the rewrite needs an `HTTPPolicy`, because a filter cannot express it.
    pub(super) fn rewrite_needs_policy(&self) -> bool {
        self.rewrite_target()
            .is_some_and(|it| it.contains(['$', '?']))
    }

    /// Creates a location that no path of an Ingress has.
    fn implicit(owner: usize, pattern: Pattern, action: Action) -> Self {
        Self {
            path: (pattern.text().to_owned(), PathType::ImplementationSpecific),
            pattern,
            ..Self::root(owner, PathType::Prefix, action)
        }
    }

    fn root(owner: usize, kind: PathType, action: Action) -> Self {
        Self {
            owner,
            path: ("/".to_owned(), kind),
            pattern: Pattern::new("/", kind, false),
            rewrite: None,
            action,
            canary: None,
        }
    }
}
