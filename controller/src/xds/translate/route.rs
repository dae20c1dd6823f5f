//! RDS: the HTTP routes of a service port.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::{Route, RouteConfiguration, VirtualHost};
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::TranslatedResource;
use super::action::{ActionBuilder, NO_BACKEND_STATUS, UNAVAILABLE};
use super::matching::{Precedence, precedence, route_match};
use super::policy::policy;
use super::protocol::{may_be_http, protocol_of};
use super::{cors, grpc_route};
use crate::capabilities::{Feature, SupportLevel};
use crate::model::kinds::http_route::cors::find_cors;
use crate::model::kinds::http_route::{Filter, Match, Rule};
use crate::model::kinds::tcp_route::TcpRule;
use crate::model::kinds::{GrpcRouteSpec, HttpRouteSpec, TcpRouteSpec};
use crate::model::{Kind, Mesh, Name, ObjectKey};
use crate::xds::names::ServicePortRef;
use crate::xds::scope::Dialect;

/// One match of one rule, the unit that Gateway API orders by precedence.
struct RouteCandidate<'a> {
    route: &'a Name,
    rule_number: usize,
    rule: Cow<'a, Rule>,
    condition: Match,
    precedence: Precedence,
    /// The status to return if there is no backend.
    no_backend_status: u32,
}

/// Translates a port's routes. `client` is the clients' namespace, if it has consumer routes.
pub(in crate::xds) fn translate(
    dialect: Dialect,
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client: Option<&str>,
) -> Option<TranslatedResource> {
    let (configuration, clusters) = route_config(dialect, mesh, &name, port, client)?;
    let links = clusters.into_iter().map(|name| (TypeUrl::Cluster, name));
    let links = links.collect();
    Some(TranslatedResource::new(
        Resource::new(name, &configuration),
        links,
    ))
}

/// Builds a port's route config and returns it with the clusters that it references.
pub(in crate::xds) fn route_config(
    dialect: Dialect,
    mesh: &Mesh,
    name: &str,
    port: &ServicePortRef,
    client: Option<&str>,
) -> Option<(RouteConfiguration, BTreeSet<Arc<str>>)> {
    if !may_be_http(protocol_of(mesh, port)?) {
        return None;
    }
    let policy = policy(mesh, port);
    let mut actions = ActionBuilder::new(dialect, mesh, port, &policy);
    let mut effective = mesh.effective_routes(&port.service, port.port, client);
    if dialect != Dialect::Grpc {
        // Other dialects receive L4 routes in the port's listener.
        effective.retain(|route| !route.kind().routes_connections());
    }
    let mut candidates = candidates(mesh, &effective);
    for candidate in &mut candidates {
        drop_unsupported(dialect, &mut candidate.rule);
    }
    // The stable sort leaves ties in order of route name, then position within the route.
    candidates.sort_by_key(|candidate| candidate.precedence);
    let mut routes: Vec<Route> = candidates
        .iter()
        .flat_map(|candidate| candidate.routes(&mut actions))
        .collect();
    // A service with routes serves only the requests that they match.
    if effective.is_empty() {
        routes.push(Route {
            name: "default".to_owned(),
            r#match: Some(route_match(&Match::default())),
            action: Some(actions.default_action()),
            ..Default::default()
        });
    }
    let host = VirtualHost {
        name: name.to_owned(),
        domains: vec!["*".to_owned()],
        routes,
    };
    let configuration = RouteConfiguration {
        name: name.to_owned(),
        virtual_hosts: vec![host],
    };
    Some((configuration, actions.clusters()))
}

impl RouteCandidate<'_> {
    fn routes(&self, actions: &mut ActionBuilder<'_>) -> Vec<Route> {
        let name = match &self.rule.name {
            Some(rule) => format!("{}#{rule}", self.route),
            None => format!("{}#{}", self.route, self.rule_number),
        };
        let mut variants = actions.for_rule(
            self.route,
            &self.rule,
            &self.condition,
            self.no_backend_status,
        );
        let mut changes = actions.header_changes(&self.rule.filters);
        actions.order_header_changes(&mut variants, &mut changes);
        let cors = find_cors(&self.rule.filters);
        if cors.is_some() {
            changes.response_add.push(cors::vary_origin());
            let replaced = cors::REPLACED_HEADERS.map(str::to_owned);
            changes.response_remove.extend(replaced);
        }
        let policies = cors.map(cors::policies).unwrap_or_default();
        let route = |(path, action): (Option<_>, Action)| {
            let mut condition = route_match(&self.condition);
            if path.is_some() {
                condition.path_specifier = path;
            }
            Route {
                name: name.clone(),
                r#match: Some(condition),
                action: Some(action),
                request_headers_to_add: changes.request_add.clone(),
                request_headers_to_remove: changes.request_remove.clone(),
                response_headers_to_add: changes.response_add.clone(),
                response_headers_to_remove: changes.response_remove.clone(),
                typed_per_filter_config: policies.clone(),
            }
        };
        variants.into_iter().map(route).collect()
    }
}

/// Lists every match of every rule, by route name. `references` ensures they are of one kind.
fn candidates<'a>(mesh: &'a Mesh, routes: &[&'a ObjectKey]) -> Vec<RouteCandidate<'a>> {
    let expand = |route: &&'a ObjectKey| match route.kind() {
        Kind::HttpRoute => {
            let entry = mesh.http_routes().get(&route.name);
            entry.map(|entry| http_candidates(&route.name, &entry.object.spec))
        }
        Kind::GrpcRoute => {
            let entry = mesh.grpc_routes().get(&route.name);
            entry.map(|entry| grpc_candidates(&route.name, &entry.object.spec, mesh.level()))
        }
        Kind::TcpRoute => {
            let entry = mesh.tcp_routes().get(&route.name);
            entry.map(|entry| tcp_candidates(&route.name, &entry.object.spec))
        }
        // A `TLSRoute` matches on SNI, which a request does not have.
        _ => None,
    };
    routes.iter().filter_map(expand).flatten().collect()
}

fn http_candidates<'a>(route: &'a Name, spec: &'a HttpRouteSpec) -> Vec<RouteCandidate<'a>> {
    let mut out = Vec::new();
    for (rule_number, rule) in spec.rules.iter().enumerate() {
        out.extend(or_match_all(&rule.matches).map(|condition| RouteCandidate {
            route,
            rule_number,
            rule: Cow::Borrowed(rule),
            precedence: precedence(&condition),
            condition,
            no_backend_status: NO_BACKEND_STATUS,
        }));
    }
    out
}

fn grpc_candidates<'a>(
    route: &'a Name,
    spec: &'a GrpcRouteSpec,
    level: u32,
) -> Vec<RouteCandidate<'a>> {
    let mut out = Vec::new();
    for (rule_number, rule) in spec.rules.iter().enumerate() {
        let conditions = or_match_all(&rule.matches)
            .map(|grpc_match| grpc_route::without_leading_dot(grpc_match, level));
        out.extend(conditions.map(|condition| RouteCandidate {
            route,
            rule_number,
            rule: Cow::Owned(rule.to_http_rule()),
            precedence: grpc_route::precedence(&condition),
            condition: grpc_route::to_http_match(&condition),
            no_backend_status: UNAVAILABLE,
        }));
    }
    out
}

/// Converts a `TCPRoute` to request routes, for gRPC clients, which cannot split connections.
fn tcp_candidates<'a>(route: &'a Name, spec: &TcpRouteSpec) -> Vec<RouteCandidate<'a>> {
    let any = |(rule_number, rule): (usize, &TcpRule)| RouteCandidate {
        route,
        rule_number,
        rule: Cow::Owned(Rule {
            name: rule.name.clone(),
            backend_refs: rule.backend_refs.clone(),
            refused: rule.refused.clone(),
            ..Rule::default()
        }),
        precedence: precedence(&Match::default()),
        condition: Match::default(),
        no_backend_status: UNAVAILABLE,
    };
    spec.rules.iter().enumerate().map(any).collect()
}

/// Removes the filters that a dialect does not support. If one is not mere tuning, the rule rejects
/// all requests that it matches.
fn drop_unsupported(dialect: Dialect, rule: &mut Cow<'_, Rule>) {
    let support = |filter: &Filter| Feature::from_filter(filter).support(dialect);
    let backend_filters = rule
        .backend_refs
        .iter()
        .flat_map(|backend| &backend.filters);
    let filters = rule.filters.iter().chain(backend_filters);
    let unsupported: Vec<SupportLevel> = filters
        .map(support)
        .filter(|support| !support.is_sent())
        .collect();
    if unsupported.is_empty() {
        return;
    }
    let rule = rule.to_mut();
    rule.filters.retain(|filter| support(filter).is_sent());
    for backend in &mut rule.backend_refs {
        backend.filters.retain(|filter| support(filter).is_sent());
    }
    let rejection = unsupported
        .iter()
        .find(|support| matches!(support, SupportLevel::Rejected(_)));
    if let Some(rejection) = rejection {
        rule.refused = Some(rejection.to_string());
    }
}

/// Returns the matches, or a match-all if there are none.
fn or_match_all<M: Clone + Default>(conditions: &[M]) -> impl Iterator<Item = M> + '_ {
    let any = conditions.is_empty().then(M::default);
    conditions.iter().cloned().chain(any)
}
