//! Selects a request's route, and the policies that it must pass there.

use super::access::BoundPolicy;
use super::bindings::{BoundVirtualHost, HostView};
use super::path::LenientPath;
use crate::router::Destination;
use http::request::Parts;
use proxy_rules::coverage::{GatewayRule, RoutedHead, RulePosition};
use proxy_rules::snapshot::{HttpPolicy, Route, specificity};
use proxy_wire::http::Failure;
use std::sync::Arc;
use xds_api::match_scope::narrower_hostname;

/// The route of a request.
pub(super) struct SelectedRoute<'a> {
    virtual_hosts: &'a [Arc<BoundVirtualHost>],
    /// The index of the virtual host.
    position: usize,
    /// The index of the route in it.
    pub(super) index: usize,
}

impl<'a> SelectedRoute<'a> {
    /// Returns the first route that matches. Rejects a request that would have an earlier route if
    /// its path were split into segments as a lenient server splits it.
    pub(super) fn select(
        virtual_hosts: &'a [Arc<BoundVirtualHost>],
        head: &Parts,
    ) -> Result<Self, Failure> {
        let find = |path: &str| {
            let mut all = virtual_hosts.iter().enumerate();
            all.find_map(|(position, it)| Some((position, it.destination.select(path, head)?)))
        };
        let path = head.uri.path();
        let selected = find(path).ok_or(Failure::NoRoute)?;
        let is_ambiguous = match LenientPath::of(path) {
            LenientPath::Same => false,
            LenientPath::Other(other) => find(&other).is_some_and(|other| other < selected),
            LenientPath::Traversal => true,
        };
        if is_ambiguous {
            return Err(Failure::BadRequest);
        }
        let (position, index) = selected;
        Ok(Self {
            virtual_hosts,
            position,
            index,
        })
    }

    pub(super) fn destination(&self) -> &'a Destination {
        &self.virtual_hosts[self.position].destination
    }

    pub(super) fn route(&self) -> Option<&'a Route> {
        self.destination().routes.as_ref()?.routes.get(self.index)
    }

    pub(super) fn http_policy(&self) -> Option<&'a HttpPolicy> {
        let policies = &self.virtual_hosts[self.position].http_policies;
        policies.get(self.index)?.as_deref()
    }

    /// Returns the route's policy, and then those of the other routes to the same backend whose
    /// handler the backend may run. `/ADMIN` misses the route for `/admin`, but not its handler.
    pub(super) fn policies(&self, view: &HostView, head: &Parts) -> Vec<&'a BoundPolicy> {
        let hosts = self.virtual_hosts;
        if hosts.iter().all(|it| it.policies.is_empty()) {
            return Vec::new();
        }
        let Some(own) = self.rule(view, (self.position, self.index)) else {
            return Vec::new();
        };
        let policy =
            |(position, index): RulePosition| hosts[position].policies.get(index)?.as_ref();
        let all = hosts.iter().enumerate().flat_map(|(position, host)| {
            let routes = host
                .destination
                .routes
                .as_ref()
                .map_or(0, |it| it.routes.len());
            (0..routes.max(host.policies.len())).map(move |index| (position, index))
        });
        let peer = |at: RulePosition| self.rule(view, at).filter(|it| self.has_backend_of(it));
        let request = RoutedHead::new(head, own);
        let mut found = Vec::from_iter(policy(own.position));
        for at in all.clone() {
            // The rules of one route share its policy.
            if let Some(policy) = policy(at)
                && found.iter().all(|it| !it.is_same(policy))
                && peer(at)
                    .is_some_and(|it| request.is_covered_by(it, all.clone().filter_map(peer)))
            {
                found.push(policy);
            }
        }
        found
    }

    /// Returns a rule, unless it is a detached one for other hosts.
    fn rule<'v>(&'v self, view: &'v HostView, position: RulePosition) -> Option<GatewayRule<'v>> {
        let (bound, index) = (&self.virtual_hosts[position.0], position.1);
        let listener = view.listener.as_ref().and_then(|it| it.hostname.as_deref());
        let mut hostname = narrower_hostname(&bound.hostname, listener.unwrap_or_default());
        let scope = bound.scopes.get(index).and_then(Option::as_deref);
        if let Some(scope) = scope.filter(|it| !it.hostname.is_empty()) {
            specificity(&scope.hostname, &view.host.as_ref()?.name)?;
            hostname = narrower_hostname(hostname, &scope.hostname);
        }
        let matches = match scope.and_then(|it| it.detached.as_ref()) {
            Some(matches) => matches,
            None => {
                &bound
                    .destination
                    .routes
                    .as_ref()?
                    .routes
                    .get(index)?
                    .matches
            }
        };
        Some(GatewayRule {
            position,
            hostname,
            matches,
            scope,
        })
    }

    fn has_backend_of(&self, other: &GatewayRule<'_>) -> bool {
        let (position, index) = other.position;
        let destination = &self.virtual_hosts[position].destination;
        let mut own = self.destination().backend_names(self.index);
        own.any(|name| match other.scope {
            Some(scope) => scope.clusters.iter().any(|it| it == name),
            None => destination.backend_names(index).any(|it| it == name),
        })
    }
}
