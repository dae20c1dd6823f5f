//! Detection of route rules that get no traffic, because an older route has the same match for the
//! same host or Service port. A gateway's protected rule is also compared with broader matches.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use xds_api::gateway::{ANY_HOST, shard_of};

use super::gateways::name_of;
use crate::gateways::overlaps::{GatewayOverlaps, RuleOverlap, TakenRequests, rule_overlaps};
use controller_model::gateway::{ResolvedGateway, Resolver, hostnames_intersect};
use controller_model::{AnyObject, Kind, Mesh, Name, ObjectKey};

/// A field path and a warning, by route.
type ShadowWarnings = BTreeMap<ObjectKey, (String, String)>;

/// A set of routes that compete for the same traffic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RouteGroup {
    /// The HTTP and gRPC routes of a Gateway that have a hostname in a shard.
    Shard(Name, u8),
    /// The TLS and TCP routes of a Gateway.
    Connections(Name),
    /// The routes of one namespace for a Service's port.
    Port(Name, u16, String),
}

/// Finds the shadowed rules of one mesh. Each group is searched once, because it may have thousands
/// of routes.
#[derive(Debug)]
pub(super) struct ShadowFinder<'a> {
    mesh: &'a Mesh,
    gateways: RefCell<Resolver<'a>>,
    groups: RefCell<BTreeMap<RouteGroup, ShadowWarnings>>,
    overlaps: RefCell<BTreeMap<Name, GatewayOverlaps>>,
}

impl<'a> ShadowFinder<'a> {
    pub(super) const fn new(mesh: &'a Mesh) -> Self {
        Self {
            mesh,
            gateways: RefCell::new(Resolver::new(mesh)),
            groups: RefCell::new(BTreeMap::new()),
            overlaps: RefCell::new(BTreeMap::new()),
        }
    }

    /// Returns the field path and a warning for a shadowed rule of a stored route.
    pub(super) fn find(&self, object: &AnyObject) -> Option<(String, String)> {
        object.route()?;
        let route = ObjectKey::new(object.kind(), name_of(object));
        let mut groups = self.groups.borrow_mut();
        let found = groups_of(self.mesh, &route).into_iter().find_map(|group| {
            let warnings = groups.entry(group).or_insert_with_key(|it| self.search(it));
            warnings.get(&route).cloned()
        });
        let found = found.or_else(|| self.find_protected(&route))?;
        // The webhook asks about a version that is not stored yet.
        (self.mesh.parsed(&route)?.to_json() == object.to_json()).then_some(found)
    }

    /// Finds a protected rule that loses a match to any other, such as one with a hostname. Also
    /// reports a route for which that is unknown.
    fn find_protected(&self, route: &ObjectKey) -> Option<(String, String)> {
        let (mesh, mut overlaps) = (self.mesh, self.overlaps.borrow_mut());
        let gateways = mesh.gateways_of(route).into_iter();
        let mut gateways = gateways.filter(|_| mesh.is_restricted(route));
        gateways.find_map(|gateway| {
            let entry = overlaps.entry(gateway.clone());
            let all = entry.or_insert_with_key(|it| rule_overlaps(mesh, it));
            let is_shadow =
                |it: &&RuleOverlap| it.protected.0 == *route && it.taken == TakenRequests::All;
            if let Some(found) = all.found.iter().find(is_shadow) {
                let text = format!(
                    "is shadowed: {} takes precedence, by its `hostnames` or its match, and gets the rule's requests; change one of the two",
                    found.taker.0
                );
                return Some((format!("spec.rules[{}]", found.protected.1), text));
            }
            all.unfinished.contains(route).then(|| {
                let text = format!(
                    "may be shadowed or bypassed without a report: Gateway {gateway} has too many rules for its hosts to compare them all; give the routes exact `hostnames`, or fewer matches"
                );
                ("spec.rules".to_owned(), text)
            })
        })
    }

    fn search(&self, group: &RouteGroup) -> ShadowWarnings {
        let (mesh, mut claims) = (self.mesh, RuleClaims::default());
        let (name, shard) = match group {
            RouteGroup::Port(service, port, namespace) => {
                let traffic = format!("port {port} of Service {service}");
                for route in mesh.routes_at(service, *port, namespace) {
                    // The hostnames of a TLSRoute select its connections at a Service too.
                    if route.kind() != Kind::TlsRoute {
                        claims.add(mesh, route, &traffic, &[""]);
                    }
                }
                return claims.warnings;
            }
            RouteGroup::Shard(name, shard) => (name, Some(*shard)),
            RouteGroup::Connections(name) => (name, None),
        };
        if let Some(gateway) = self.gateways.borrow_mut().gateway(name) {
            let routes = match shard {
                Some(shard) => gateway.shard_routes(mesh, shard),
                None => gateway.all_connection_routes(mesh),
            };
            for route in routes {
                claims.add_hosts(mesh, &gateway, route, shard);
            }
        }
        claims.warnings
    }
}

fn groups_of(mesh: &Mesh, route: &ObjectKey) -> BTreeSet<RouteGroup> {
    let mut groups = BTreeSet::new();
    for gateway in mesh.gateways_of(route) {
        let shards = mesh.shards_of(route).into_iter();
        groups.extend(shards.map(|shard| RouteGroup::Shard(gateway.clone(), shard)));
        if route.kind().routes_connections() {
            groups.insert(RouteGroup::Connections(gateway));
        }
    }
    let parents = mesh.parents_of(route).iter();
    for service in parents.filter_map(|parent| parent.service(&route.name)) {
        let ports = mesh.service(&service).into_iter().flat_map(|it| &it.ports);
        let namespace = &route.name.namespace;
        groups
            .extend(ports.map(|it| RouteGroup::Port(service.clone(), it.port, namespace.clone())));
    }
    groups
}

/// The first route for each match. Routes must be added in order of precedence.
#[derive(Default)]
struct RuleClaims<'m> {
    /// By the traffic's description, the listener, the kind of route and the match.
    owners: BTreeMap<(String, String, Kind, String), &'m ObjectKey>,
    warnings: ShadowWarnings,
}

impl<'m> RuleClaims<'m> {
    fn add_hosts(
        &mut self,
        mesh: &Mesh,
        gateway: &ResolvedGateway,
        route: &'m ObjectKey,
        shard: Option<u8>,
    ) {
        let (listed, listeners) = (mesh.hostnames_of(route), gateway.listeners_for(mesh, route));
        let any = listed.is_empty().then_some(ANY_HOST);
        let hostnames = listed.iter().map(String::as_str).chain(any);
        for hostname in hostnames.filter(|it| shard.is_none_or(|shard| shard_of(it) == shard)) {
            let shared = listeners
                .iter()
                .filter(|it| hostnames_intersect(hostname, &it.hostname));
            let ids: Vec<&str> = shared.map(|it| it.id.as_str()).collect();
            let traffic = match hostname {
                ANY_HOST => format!("Gateway {}", gateway.name),
                _ => format!("`{hostname}` at Gateway {}", gateway.name),
            };
            self.add(mesh, route, &traffic, &ids);
        }
    }

    /// Claims a route's matches on some listeners. A match is shadowed only if it gets none of
    /// them, because a redirect on one listener is meant to win.
    fn add(&mut self, mesh: &Mesh, route: &'m ObjectKey, traffic: &str, listeners: &[&str]) {
        for (rule, condition) in matches(mesh, route) {
            let (mut winner, mut is_served) = (None, false);
            for &listener in listeners {
                let key = (
                    traffic.to_owned(),
                    listener.to_owned(),
                    route.kind(),
                    condition.clone(),
                );
                let owner = *self.owners.entry(key).or_insert(route);
                is_served |= owner == route;
                winner = winner.or(Some(owner));
            }
            if let Some(winner) = winner.filter(|_| !is_served) {
                let text = format!(
                    "is shadowed for {traffic}: {winner} has the same match and takes precedence; change one of the two, or delete it"
                );
                let warning = (format!("spec.rules[{rule}]"), text);
                self.warnings.entry(route.clone()).or_insert(warning);
            }
        }
    }
}

/// Returns each match of a route in a canonical form, with the index of its rule.
fn matches(mesh: &Mesh, route: &ObjectKey) -> Vec<(usize, String)> {
    let stored = mesh
        .stored(route)
        .and_then(|it| serde_json::from_str(it.json).ok());
    let stored: Value = stored.unwrap_or_default();
    let rules = stored["spec"]["rules"].as_array().into_iter().flatten();
    let of_rule = |(index, rule): (usize, &Value)| {
        let listed = rule["matches"].as_array().cloned();
        let conditions = listed.unwrap_or_else(|| vec![json!({})]).into_iter();
        conditions.map(move |condition| (index, canonical(condition)))
    };
    rules.enumerate().flat_map(of_rule).collect()
}

fn canonical(mut condition: Value) -> String {
    if let Some(fields) = condition.as_object_mut() {
        let any_path = json!({"type": "PathPrefix", "value": "/"});
        fields.retain(|_, value| *value != any_path && *value != json!({}));
        for list in fields.values_mut().filter_map(Value::as_array_mut) {
            list.sort_by_cached_key(Value::to_string);
        }
    }
    condition.to_string()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use xds_api::node::LEVEL;

    use crate::{join_messages, warnings};
    use controller_model::testing::{TestLog, service};
    use controller_model::{Kind, Name, ObjectKey};

    #[test]
    fn the_route_that_loses_to_an_older_one_is_named() {
        let object = |kind: &str, name: &str, spec: &str| {
            format!(
                "{{apiVersion: gateway.networking.k8s.io/v1, kind: {kind}, metadata: {{name: {name}}}, spec: {{{spec}}}}}"
            )
        };
        // Routes from before an upgrade keep their order.
        for (level, order) in [(LEVEL, ["site", "a-new"]), (2, ["a-new", "site"])] {
            let mut log = TestLog::at_level(level);
            let listeners =
                "gatewayClassName: maille, listeners: [{name: http, port: 80, protocol: HTTP}]";
            log.put(&(service("web") + &object("Gateway", "edge", listeners)))
                .into_result()
                .unwrap();
            for (name, hosts) in [
                ("site", "a.example"),
                ("a-new", "a.example"),
                ("site", "a.example, b.example"),
            ] {
                let spec = format!(
                    "parentRefs: [{{name: edge}}], hostnames: [{hosts}], rules: [{{backendRefs: [{{name: web, port: 80}}]}}]"
                );
                log.put(&object("HTTPRoute", name, &spec))
                    .into_result()
                    .unwrap();
            }
            log.set_level(LEVEL);
            let mesh = log.state.mesh();
            let [winner, loser] = order.map(|name| {
                let key = ObjectKey::new(Kind::HttpRoute, Name::new("default", name));
                join_messages(&warnings(mesh, &mesh.parsed(&key).unwrap()))
            });
            assert_eq!(winner, "");
            let expected = format!(
                "spec.rules[0]: is shadowed for `a.example` at Gateway default/edge: HTTPRoute default/{}",
                order[0]
            );
            assert!(loser.starts_with(&expected), "{loser}");
        }
    }
}
