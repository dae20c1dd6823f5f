//! The listener, the rules and the policies with which a Gateway serves a host on a port.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use xds_api::gateway::{ANY_HOST, SHARDS, shard_of};

use controller_model::gateway::{
    GatewayPolicies, ResolvedGateway, ResolvedListener, Resolver, listener_policies, rule_policies,
};
use controller_model::kinds::route::precedence::Precedence;
use controller_model::policies::protective::is_protective;
use controller_model::policies::rule_match::{Probe, RequestSet};
use controller_model::{Kind, Mesh, Name, ObjectKey};

/// The routes of a Gateway by hostname, each list in the order that breaks ties.
pub(super) type HostRoutes<'a> = BTreeMap<&'a str, Vec<&'a ObjectKey>>;

/// One match of a rule.
#[derive(Debug, PartialEq)]
pub(super) struct TableRule {
    pub(super) route: ObjectKey,
    pub(super) index: usize,
    pub(super) requests: RequestSet,
    /// Includes those that get no traffic yet, because a later change may fix them.
    pub(super) backends: BTreeSet<Name>,
    pub(super) policies: Vec<ObjectKey>,
    rank: (bool, Precedence),
}

/// The routing of one host on one port.
#[derive(Debug, PartialEq)]
pub(super) struct HostTable {
    /// The policies of the listener.
    pub(super) policies: Vec<ObjectKey>,
    /// The first that matches serves a request. Each follows the rank of its hostname, which is
    /// lower for a more specific one.
    pub(super) rules: Vec<(usize, Rc<TableRule>)>,
}

impl HostTable {
    /// Returns the rule that serves a request, and all policies that the request must pass. Those
    /// include the policies of other matching rules for the same backend.
    pub(super) fn route(
        &self,
        probe: Probe<'_>,
        includes: fn(&TableRule) -> bool,
    ) -> Option<(&TableRule, Vec<ObjectKey>)> {
        let rules = self.rules.iter().filter(|(_, it)| includes(it));
        let mut matching = rules.filter(|(_, it)| it.requests.contains(probe));
        let (first_rank, first) = matching.next()?;
        let mut policies = [&self.policies[..], &first.policies[..]].concat();
        for (rank, other) in matching {
            let is_exception = first
                .requests
                .is_exception(&other.requests, first_rank < rank);
            if !is_exception && !other.backends.is_disjoint(&first.backends) {
                let shared = other.policies.iter().cloned();
                policies.extend(shared.filter(|it| it.kind() != Kind::HttpPolicy));
            }
        }
        Some((&**first, policies))
    }
}

/// Builds the tables of one mesh, and caches their parts.
pub(super) struct GatewayTables<'a> {
    mesh: &'a Mesh,
    gateways: Resolver<'a>,
    /// The IDs of each Gateway's closed listeners.
    closed: BTreeMap<Name, BTreeSet<String>>,
    listeners: BTreeMap<(Name, String), Vec<ObjectKey>>,
    rules: BTreeMap<ObjectKey, Vec<Rc<TableRule>>>,
}

impl<'a> GatewayTables<'a> {
    pub(super) const fn new(mesh: &'a Mesh) -> Self {
        Self {
            mesh,
            gateways: Resolver::new(mesh),
            closed: BTreeMap::new(),
            listeners: BTreeMap::new(),
            rules: BTreeMap::new(),
        }
    }

    pub(super) fn gateway(&mut self, name: &Name) -> Option<Arc<ResolvedGateway>> {
        self.gateways.gateway(name)
    }

    pub(super) fn host_routes(&self, gateway: &ResolvedGateway) -> HostRoutes<'a> {
        let (mesh, mut hosts) = (self.mesh, HostRoutes::new());
        for shard in 0..SHARDS {
            for route in gateway.shard_routes(mesh, shard) {
                for hostname in hostnames(mesh, route).filter(|it| shard_of(it) == shard) {
                    hosts.entry(hostname).or_default().push(route);
                }
            }
        }
        for route in gateway.all_connection_routes(mesh) {
            for hostname in hostnames(mesh, route) {
                hosts.entry(hostname).or_default().push(route);
            }
        }
        hosts
    }

    /// Returns `None` if no listener takes the host. A wildcard stands for its hosts without a more
    /// specific name. A closed listener counts, because it may be served later.
    pub(super) fn table(
        &mut self,
        gateway: &ResolvedGateway,
        routes: &HostRoutes<'a>,
        (host, port): (&str, u16),
    ) -> Option<HostTable> {
        let (mesh, patterns) = (self.mesh, patterns(host));
        let closed = self.closed.entry(gateway.name.clone()).or_insert_with(|| {
            let listeners = gateway.closed_listeners(mesh).into_iter();
            listeners.map(|it| it.id.clone()).collect()
        });
        let is_closed = |listener: &ResolvedListener| closed.contains(&listener.id);
        let mut ranked = patterns.iter().enumerate();
        let (listener_rank, listener) = ranked.find_map(|(rank, pattern)| {
            let listener = gateway.listeners.iter().find(|it| {
                it.port == port && listener_host(it) == pattern && (it.is_served || is_closed(it))
            });
            Some((rank, listener?))
        })?;
        let mut rules = Vec::<(usize, Rc<TableRule>)>::new();
        for (rank, pattern) in patterns.iter().enumerate() {
            let (start, named) = (rules.len(), routes.get(pattern.as_str()));
            for route in named
                .into_iter()
                .flatten()
                .filter(|it| listener.has_route(mesh, it))
            {
                let cached = self.rules.entry((*route).clone());
                let cached = cached.or_insert_with(|| table_rules(mesh, route)).iter();
                rules.extend(cached.map(|it| (rank.min(listener_rank), Rc::clone(it))));
            }
            rules[start..].sort_by_key(|(_, it)| it.rank);
        }
        Some(HostTable {
            policies: self.listener_policies(gateway, listener),
            rules,
        })
    }

    /// Returns the policies of each listener that a route attaches to.
    pub(super) fn entrances(&mut self, route: &ObjectKey) -> Vec<Vec<ObjectKey>> {
        let (mesh, mut found) = (self.mesh, Vec::new());
        for name in mesh.gateways_of(route) {
            if let Some(gateway) = self.gateway(&name) {
                let listeners = gateway.listeners_for(mesh, route).into_iter();
                found.extend(listeners.map(|it| self.listener_policies(&gateway, it)));
            }
        }
        found
    }

    /// Returns the Gateways of a route that another controller serves.
    pub(super) fn foreign_gateways(&mut self, route: &ObjectKey) -> BTreeSet<Name> {
        let (mesh, mut names) = (self.mesh, self.mesh.gateways_of(route));
        names.retain(|it| mesh.gateways().contains_key(it) && self.gateway(it).is_none());
        names
    }

    fn listener_policies(
        &mut self,
        gateway: &ResolvedGateway,
        listener: &ResolvedListener,
    ) -> Vec<ObjectKey> {
        let (mesh, key) = (self.mesh, (gateway.name.clone(), listener.id.clone()));
        let find = || policy_keys(mesh, &listener_policies(mesh, gateway, listener));
        self.listeners.entry(key).or_insert_with(find).clone()
    }
}

/// Returns a route's hostnames, or the wildcard for all.
pub(super) fn hostnames<'a>(
    mesh: &'a Mesh,
    route: &ObjectKey,
) -> impl Iterator<Item = &'a str> + use<'a> {
    let listed = mesh.hostnames_of(route);
    let any = listed.is_empty().then_some(ANY_HOST);
    listed.iter().map(String::as_str).chain(any)
}

/// Returns a listener's hostname, or the wildcard for all.
pub(super) fn listener_host(listener: &ResolvedListener) -> &str {
    match listener.hostname.as_str() {
        "" => ANY_HOST,
        hostname => hostname,
    }
}

/// Returns the hostnames that match a host, the most specific first.
pub(super) fn patterns(host: &str) -> Vec<String> {
    let suffixes = host.match_indices('.').map(|(at, _)| &host[at..]);
    let wildcards = suffixes.chain([""]).map(|it| format!("{ANY_HOST}{it}"));
    let mut patterns: Vec<String> = std::iter::once(host.to_owned()).chain(wildcards).collect();
    patterns.dedup();
    patterns
}

/// Returns the policies that protect.
pub(super) fn policy_keys(mesh: &Mesh, all: &GatewayPolicies<'_>) -> Vec<ObjectKey> {
    let authorization = all.authorization.iter();
    let limits = all.rate_limits.iter();
    let names = authorization
        .map(|it| (Kind::AuthorizationPolicy, it.0))
        .chain(limits.map(|it| (Kind::RateLimitPolicy, it.0)))
        .chain(all.http.iter().map(|it| (Kind::HttpPolicy, it.0)))
        .chain(all.jwt.map(|it| (Kind::JwtPolicy, it.0)))
        .chain(all.basic_auth.map(|it| (Kind::BasicAuthPolicy, it.0)))
        .chain(all.external_auth.map(|it| (Kind::ExternalAuthPolicy, it.0)));
    let keys = names.map(|(kind, name)| ObjectKey::new(kind, name.clone()));
    keys.filter(|key| is_protective(mesh, key)).collect()
}

fn table_rules(mesh: &Mesh, route: &ObjectKey) -> Vec<Rc<TableRule>> {
    let (rules, is_grpc) = (mesh.rules_of(route), route.kind() == Kind::GrpcRoute);
    let mut found = Vec::new();
    for (index, precedence, condition) in mesh.rule_matches(route) {
        let (rule, mut requests) = (rules[index], RequestSet::new(condition));
        if is_grpc {
            requests.require_grpc();
        }
        let backends = rule.backend_refs.iter();
        found.push(Rc::new(TableRule {
            route: route.clone(),
            index,
            requests,
            backends: backends.map(|it| it.service(&route.name)).collect(),
            policies: policy_keys(mesh, &rule_policies(mesh, route, rule.name)),
            rank: (!is_grpc, precedence),
        }));
    }
    found
}
