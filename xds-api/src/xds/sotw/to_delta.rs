//! Conversion of state-of-the-world requests to delta requests.

use std::collections::BTreeSet;

use crate::envoy::service::discovery::v3::{DeltaDiscoveryRequest, DiscoveryRequest};
use crate::xds::server::{Server, WILDCARD, is_plain};
use crate::xds::type_url::TypeUrl;

impl Server {
    /// Converts a request to its delta from the earlier ones, for [`Server::request`].
    ///
    /// `version_info` is ignored: the nonce identifies the response, and `error_detail` alone marks
    /// a NACK. Names apply regardless of the nonce, because the client may not repeat them.
    pub fn to_delta(&self, request: DiscoveryRequest) -> DeltaDiscoveryRequest {
        let (subscribe, unsubscribe) = match TypeUrl::parse(&request.type_url) {
            Some(kind) => self.diff_names(kind, &request),
            None => Default::default(),
        };
        DeltaDiscoveryRequest {
            node: request.node,
            type_url: request.type_url,
            resource_names_subscribe: subscribe,
            resource_names_unsubscribe: unsubscribe,
            response_nonce: request.response_nonce,
            error_detail: request.error_detail,
            ..Default::default()
        }
    }

    fn diff_names(&self, kind: TypeUrl, request: &DiscoveryRequest) -> (Vec<String>, Vec<String>) {
        let locators = request.resource_locators.iter();
        let plain = locators
            .filter(|locator| is_plain(locator))
            .map(|locator| &locator.name);
        let listed: BTreeSet<&str> = request
            .resource_names
            .iter()
            .chain(plain)
            .map(String::as_str)
            .collect();
        if listed.is_empty() && self.is_legacy_wildcard(kind) {
            return Default::default();
        }
        let is_subscribed = |name: &str| match name {
            // An explicit `*` ends the legacy wildcard: an empty list then means no subscription.
            WILDCARD => self.is_wildcard(kind) && !self.is_legacy_wildcard(kind),
            name => self.subscribed_names(kind).contains(name),
        };
        let added = listed.iter().filter(|name| !is_subscribed(name));
        let subscribe = added.map(|name| (*name).to_owned()).collect();
        let wildcard = self.is_wildcard(kind).then_some(WILDCARD);
        let before = self
            .subscribed_names(kind)
            .iter()
            .map(|name| &**name)
            .chain(wildcard);
        let removed = before.filter(|name| !listed.contains(name));
        (subscribe, removed.map(str::to_owned).collect())
    }
}
