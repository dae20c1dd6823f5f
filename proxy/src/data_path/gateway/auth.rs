//! Runs the external and basic authentication of a gateway's listener and route.

use super::GatewayServer;
use super::access::{BoundPolicy, outside_client};
use super::bindings::HostView;
use super::route_selection::SelectedRoute;
use crate::data_path::auth::{CheckedRequest, HostRoutes, ResponseHeaders};
use crate::data_path::router::{Destination, RecordedRequest, Router};
use crate::model::snapshot::AuthCheck;
use crate::protocol::http::Body;
use http::Response;
use http::request::Parts;
use std::net::Ipv4Addr;
use std::ops::ControlFlow;
use std::sync::Arc;

/// Returns the checks of these policies, each once.
pub(super) fn checks_of<'a>(
    policies: impl Iterator<Item = &'a BoundPolicy>,
) -> Vec<Arc<AuthCheck>> {
    let mut checks = Vec::new();
    for check in policies.flat_map(|policy| &policy.access.auth_checks) {
        if !checks.contains(check) {
            checks.push(check.clone());
        }
    }
    checks
}

/// A request whose route has been selected.
pub(super) struct RoutedRequest<'a> {
    pub(super) server: &'a GatewayServer,
    pub(super) view: &'a HostView,
    pub(super) route: &'a SelectedRoute<'a>,
}

impl RoutedRequest<'_> {
    /// Returns the headers to add to the response, or else the response that rejects the request.
    pub(super) async fn enforce(
        self,
        checks: &[Arc<AuthCheck>],
        request: &mut RecordedRequest,
    ) -> ControlFlow<Response<Body>, ResponseHeaders> {
        let record = &mut request.recorder.record;
        let address = record.client.address.map(|it| it.ip());
        let checked = CheckedRequest {
            head: &mut request.head,
            body: &mut request.body,
            client: outside_client(address.unwrap_or(Ipv4Addr::UNSPECIFIED.into())),
            routes: Some(&self),
        };
        let authenticator = &self.server.authenticator;
        authenticator.enforce(checks, checked, record).await
    }
}

impl HostRoutes for RoutedRequest<'_> {
    /// Never selects the request's own route, or one that also serves `/`. Without a route to the
    /// authorizer, an application that responds 200 to any path would allow every request.
    fn select(&self, check: &Parts) -> Option<(&Router, &Destination)> {
        let route = SelectedRoute::select(&self.view.virtual_hosts, check).ok()?;
        let destination = route.destination();
        let is_own =
            std::ptr::eq(destination, self.route.destination()) && route.index == self.route.index;
        let matches = &destination
            .routes
            .as_ref()?
            .routes
            .get(route.index)?
            .matches;
        let is_catch_all = matches.matches_with_path("/", check);
        (!is_own && !is_catch_all).then_some((&self.server.router, destination))
    }
}
