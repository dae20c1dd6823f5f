//! Route filters, one file each.
//!
//! To add a filter, write its file and list it in [`FILTERS`]. Its row in `capabilities/table.rs`
//! decides which dialects receive it.

mod cors;
pub(super) mod headers;
mod mirror;
mod redirect;
mod rewrite;

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::{Route, RouteAction};
use xds_api::envoy::extensions::filters::network::http_connection_manager::v3::HttpFilter;
use xds_api::google::protobuf::Any;

use super::action::ActionBuilder;
use super::fault::{FAULT_FILTER, envoy_fault_filters};
use super::session;
use crate::translate::messages::http_filter;
use controller_capabilities::Feature;
use controller_model::kinds::route::http::{Match, Rule};
use controller_model::{Mesh, Name};

/// All filters, in the order in which they change a route. A listener has their Envoy HTTP filters
/// in the same order.
const FILTERS: &[RouteFilter] = &[
    redirect::FILTER,
    rewrite::FILTER,
    mirror::FILTER,
    headers::FILTER,
    cors::FILTER,
];

/// The translation of one type of filter.
struct RouteFilter {
    /// The filter's row in the capability table.
    feature: Feature,
    /// Changes the routes of a rule that has such a filter.
    apply: fn(&mut RuleRoutes<'_>),
    /// The HTTP filter that an Envoy listener needs for such routes, unless the router suffices.
    envoy_filter: Option<EnvoyFilter>,
}

/// An HTTP filter in an Envoy listener.
struct EnvoyFilter {
    name: &'static str,
    config: fn() -> Any,
}

/// The xDS routes for one match of one rule, while the rule's filters are applied to them.
pub(super) struct RuleRoutes<'a> {
    pub(super) actions: &'a ActionBuilder<'a>,
    /// The name of the `HTTPRoute` or `GRPCRoute`.
    pub(super) owner: &'a Name,
    pub(super) rule: &'a Rule,
    pub(super) condition: &'a Match,
    /// One route, unless a redirect needs two.
    pub(super) routes: Vec<Route>,
    /// The clusters that the routes reference.
    pub(super) clusters: BTreeSet<Arc<str>>,
}

impl RuleRoutes<'_> {
    /// Applies the rule's filters.
    pub(super) fn apply_filters(&mut self) {
        for translation in FILTERS {
            let mut features = self.rule.filters.iter().map(Feature::from_filter);
            if features.any(|feature| feature == translation.feature) {
                (translation.apply)(self);
            }
        }
    }

    /// Returns the action that forwards requests, or `None` if the proxy responds itself.
    fn forward_action(&mut self) -> Option<&mut RouteAction> {
        match &mut self.routes.first_mut()?.action {
            Some(Action::Route(action)) => Some(action),
            _ => None,
        }
    }
}

/// Returns the names of the Envoy HTTP filters that a service's routes and policies need, each with
/// the namespace of the objects that need it.
pub(crate) fn envoy_filters_in_use<'a>(
    mesh: &'a Mesh,
    service: &Name,
) -> BTreeSet<(&'a str, &'static str)> {
    let in_use = mesh
        .attached_filters(service)
        .filter_map(|(namespace, filter)| {
            let feature = Feature::from_filter(filter);
            let translation = FILTERS.iter().find(|other| other.feature == feature)?;
            Some((namespace, translation.envoy_filter.as_ref()?.name))
        });
    let faults = mesh.namespaces_with_policies(mesh.fault_policies(), service);
    let faults = faults
        .into_iter()
        .map(|namespace| (namespace, FAULT_FILTER));
    let sessions = mesh
        .attached_routes(service)
        .filter(|route| session::is_used_by(mesh, route))
        .map(|route| (route.name.namespace.as_str(), session::ENVOY_FILTER));
    in_use.chain(faults).chain(sessions).collect()
}

/// Builds the HTTP filters of an Envoy's listener for a service. Changing them closes connections,
/// so the fault filters are always present, and a consumer route adds its filters only for its own
/// namespace, `client`.
pub(crate) fn envoy_filters(mesh: &Mesh, service: &Name, client: Option<&str>) -> Vec<HttpFilter> {
    let mut in_use = envoy_filters_in_use(mesh, service);
    in_use.retain(|(namespace, _)| *namespace == service.namespace || Some(*namespace) == client);
    let has_sessions = in_use
        .iter()
        .any(|(_, name)| *name == session::ENVOY_FILTER);
    FILTERS
        .iter()
        .filter_map(|translation| translation.envoy_filter.as_ref())
        .filter(|filter| in_use.iter().any(|(_, name)| *name == filter.name))
        .map(|filter| http_filter(filter.name, (filter.config)()))
        .chain(envoy_fault_filters())
        .chain(has_sessions.then(session::envoy_filter))
        .collect()
}
