//! RDS: the HTTP routes of a service port. `gateway` has those of a Gateway, and `l4` routes opaque
//! connections.

pub(super) mod matching;
mod retry;
mod session;
mod action;
mod idempotency;
pub(super) mod fault;
pub(super) mod filter;
pub(super) mod connection_auth;
pub(super) mod gateway;
pub(super) mod l4;
pub(super) mod server_side;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::{Route, RouteConfiguration};
use xds_api::type_url::TypeUrl;

use self::action::{ActionBuilder, NO_BACKEND_STATUS, UNAVAILABLE};
use self::connection_auth::reject_logins;
use self::filter::RuleRoutes;
use self::matching::route_match;
use super::messages::route_configuration;
use super::upstream::pods::PodTarget;
use super::upstream::policy::policy;
use super::upstream::protocol::{may_be_http, protocol_of};
use super::{TranslatedResource, cluster_links};
use crate::names::{PodPort, ServicePortRef};
use crate::scope::Dialect;
use controller_capabilities::{Feature, SupportLevel};
use controller_model::kinds::fields::retry_methods::RetryMethods;
use controller_model::kinds::route::BackendRejection;
use controller_model::kinds::route::grpc_match;
use controller_model::kinds::route::http::mirror::{all_backends, all_backends_mut};
use controller_model::kinds::route::http::{Filter, Match, Rule};
use controller_model::kinds::route::precedence::{Precedence, precedence};
use controller_model::kinds::route::tcp::TcpRule;
use controller_model::kinds::{GrpcRouteSpec, HttpRouteSpec, Object, TcpRouteSpec};
use controller_model::{Kind, Mesh, Name, ObjectKey};

/// One match of one rule, the unit that Gateway API orders by precedence.
struct RouteCandidate<'a> {
    route: &'a Name,
    rule_number: usize,
    rule: Cow<'a, Rule>,
    condition: Match,
    precedence: Precedence,
    /// The status to return if there is no backend.
    no_backend_status: u32,
    /// The label of an `HTTPRoute`.
    retry_methods: Option<RetryMethods>,
}

/// Translates a port's routes. `client` is the clients' namespace, if it has consumer routes.
pub(crate) fn translate(
    dialect: Dialect,
    mesh: &Mesh,
    name: Arc<str>,
    port: &ServicePortRef,
    client: Option<&str>,
) -> Option<TranslatedResource> {
    let (mut configuration, clusters) = route_config(dialect, mesh, &name, port, client)?;
    if dialect == Dialect::Envoy {
        reject_logins(mesh, protocol_of(mesh, port)?, &mut configuration);
    }
    let links = cluster_links(clusters);
    Some(TranslatedResource::new(name, &configuration, links))
}

/// Builds a port's route config and returns it with the clusters that it references.
pub(crate) fn route_config(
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
    let actions = ActionBuilder {
        dialect,
        mesh,
        listener_port: port.port,
        policy: &policy,
    };
    let mut effective = mesh.effective_routes(&port.service, port.port, client);
    if dialect != Dialect::Grpc {
        // Other dialects receive L4 routes in the port's listener.
        effective.retain(|route| !route.kind().routes_connections());
    }
    let mut candidates = candidates(mesh, &effective);
    for candidate in &mut candidates {
        drop_unsupported(dialect, &mut candidate.rule);
        if dialect == Dialect::Envoy {
            candidate.refuse_backends(|backend| !mesh.envoy_may_use(backend, client));
        }
    }
    // The stable sort leaves ties in order of route name, then position within the route.
    candidates.sort_by_key(|candidate| candidate.precedence);
    let (mut routes, mut clusters) = (Vec::new(), BTreeSet::new());
    for candidate in &candidates {
        let translated = candidate.translate(&actions);
        let owner = effective.iter().find(|key| key.name == *candidate.route);
        let (owner, rule) = (owner.copied(), candidate.rule.name.as_deref());
        routes.extend(fault::apply(&actions, port, owner, rule, translated.routes));
        clusters.extend(translated.clusters);
    }
    // A service with routes serves only the requests that they match.
    if effective.is_empty() {
        let default = default_routes(&actions, port);
        routes = fault::apply(&actions, port, None, None, default);
        clusters.insert(port.resource());
    }
    Some((route_configuration(name, routes), clusters))
}

/// Translates the routes of a pod's port, which send all requests to the pod.
pub(crate) fn translate_pod(
    dialect: Dialect,
    mesh: &Mesh,
    name: Arc<str>,
    port: &PodPort,
) -> Option<TranslatedResource> {
    let pod = PodTarget::new(mesh, port).filter(|pod| may_be_http(pod.protocol))?;
    let cluster = ServicePortRef::parse(&name)?;
    let actions = ActionBuilder {
        dialect,
        mesh,
        listener_port: cluster.port,
        policy: &pod.policy(mesh, port),
    };
    let mut configuration = route_configuration(&name, default_routes(&actions, &cluster));
    if dialect == Dialect::Envoy {
        reject_logins(mesh, pod.protocol, &mut configuration);
    }
    let links = vec![(TypeUrl::Cluster, name.clone())];
    Some(TranslatedResource::new(name, &configuration, links))
}

/// Builds the routes of a port to which no route is attached.
fn default_routes(actions: &ActionBuilder<'_>, port: &ServicePortRef) -> Vec<Route> {
    let routes = vec![actions.default_route(port)];
    let rule = Rule::default();
    let condition = Match::default();
    if idempotency::needs_limit(actions, &rule, &condition, None) {
        return idempotency::limit(actions.dialect, &rule, &condition, routes);
    }
    routes
}

impl RouteCandidate<'_> {
    /// Marks the backends and mirrors whose Service is forbidden, so that they get no requests.
    fn refuse_backends(&mut self, is_forbidden: impl Fn(&Name) -> bool) {
        let route = self.route;
        if !all_backends(&self.rule.backend_refs, &self.rule.filters)
            .any(|(_, backend)| is_forbidden(&backend.service(route)))
        {
            return;
        }
        let rule = self.rule.to_mut();
        for (_, backend) in all_backends_mut(&mut rule.backend_refs, &mut rule.filters) {
            if is_forbidden(&backend.service(route)) {
                backend.refused = Some(BackendRejection::RefNotPermitted);
            }
        }
    }

    fn translate<'a>(&'a self, actions: &'a ActionBuilder<'a>) -> RuleRoutes<'a> {
        let name = match &self.rule.name {
            Some(rule) => format!("{}#{rule}", self.route),
            None => format!("{}#{}", self.route, self.rule_number),
        };
        let mut clusters = BTreeSet::new();
        let action = actions.for_rule(
            self.route,
            &self.rule,
            self.no_backend_status,
            &mut clusters,
        );
        let mut extensions = BTreeMap::new();
        if matches!(action, Action::Route(_)) {
            let dialect = actions.dialect;
            extensions.extend(retry::native_extension(
                dialect,
                &self.rule,
                RetryMethods::All,
            ));
            if let Some(config) = &self.rule.session_persistence {
                extensions.extend(session::route_extension(dialect, &name, config));
            }
        }
        let route = Route {
            name,
            typed_per_filter_config: extensions,
            r#match: Some(route_match(&self.condition)),
            action: Some(action),
            ..Default::default()
        };
        let mut out = RuleRoutes {
            actions,
            owner: self.route,
            rule: &self.rule,
            condition: &self.condition,
            routes: vec![route],
            clusters,
        };
        out.apply_filters();
        if idempotency::needs_limit(actions, out.rule, out.condition, self.retry_methods) {
            out.routes = idempotency::limit(actions.dialect, out.rule, out.condition, out.routes);
        }
        out
    }
}

/// Lists every match of every rule, by route name. All routes of a port are of one kind.
fn candidates<'a>(mesh: &'a Mesh, routes: &[&'a ObjectKey]) -> Vec<RouteCandidate<'a>> {
    let expand = |route: &&'a ObjectKey| match route.kind() {
        Kind::HttpRoute => {
            let entry = mesh.http_routes().get(&route.name);
            entry.map(|entry| http_candidates(&route.name, &entry.object))
        }
        Kind::GrpcRoute => {
            let entry = mesh.grpc_routes().get(&route.name);
            entry.map(|entry| grpc_candidates(&route.name, &entry.object.spec))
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

fn http_candidates<'a>(
    route: &'a Name,
    object: &'a Object<HttpRouteSpec>,
) -> Vec<RouteCandidate<'a>> {
    let mut out = Vec::new();
    for (rule_number, rule) in object.spec.rules.iter().enumerate() {
        out.extend(or_match_all(&rule.matches).map(|condition| RouteCandidate {
            route,
            rule_number,
            rule: Cow::Borrowed(rule),
            precedence: precedence(&condition),
            condition,
            no_backend_status: NO_BACKEND_STATUS,
            retry_methods: RetryMethods::of(&object.metadata),
        }));
    }
    out
}

fn grpc_candidates<'a>(route: &'a Name, spec: &'a GrpcRouteSpec) -> Vec<RouteCandidate<'a>> {
    let mut out = Vec::new();
    for (rule_number, rule) in spec.rules.iter().enumerate() {
        let conditions = or_match_all(&rule.matches).map(grpc_match::without_leading_dot);
        out.extend(conditions.map(|condition| RouteCandidate {
            route,
            rule_number,
            rule: Cow::Owned(rule.to_http_rule()),
            precedence: grpc_match::precedence(&condition),
            condition: grpc_match::to_http_match(&condition),
            no_backend_status: UNAVAILABLE,
            retry_methods: None,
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
        retry_methods: None,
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
