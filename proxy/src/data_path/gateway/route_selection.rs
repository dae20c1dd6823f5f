//! Selects a request's route, and the policies that it must pass there.

use super::access::BoundPolicy;
use super::bindings::BoundVirtualHost;
use super::path::LenientPath;
use crate::data_path::router::Destination;
use crate::model::matcher::RequestPath;
use crate::model::snapshot::{HttpPolicy, Route};
use crate::protocol::http::Failure;
use http::request::Parts;
use std::sync::Arc;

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
    pub(super) fn policies(&self, head: &Parts) -> Vec<&'a BoundPolicy> {
        if self.virtual_hosts.iter().all(|it| it.policies.is_empty()) {
            return Vec::new();
        }
        let own = self.virtual_hosts[self.position].policies.get(self.index);
        let mut found = Vec::from_iter(own.and_then(Option::as_ref));
        let path = RequestPath::parse(head.uri.path());
        for (position, host) in self.virtual_hosts.iter().enumerate() {
            let routes = host.destination.routes.iter().flat_map(|it| &it.routes);
            for (index, route) in routes.enumerate() {
                if (position, index) == (self.position, self.index) {
                    if route.matches.always_matches(&path, head) {
                        return found;
                    }
                } else if let Some(Some(policy)) = host.policies.get(index)
                    && route.matches.may_match(&path, head)
                    && self.has_backend_of(&host.destination, index)
                {
                    found.push(policy);
                }
            }
        }
        found
    }

    fn has_backend_of(&self, other: &Destination, index: usize) -> bool {
        let mut own = self.destination().backend_names(self.index);
        own.any(|name| other.backend_names(index).any(|it| it == name))
    }
}
