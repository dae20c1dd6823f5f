//! Route actions: forward a request to a rule's backends, or respond with an error.

use std::collections::BTreeSet;
use std::sync::Arc;

use xds_api::envoy::config::route::v3::route::Action;
use xds_api::envoy::config::route::v3::route_action::hash_policy::{
    ConnectionProperties, Header, PolicySpecifier,
};
use xds_api::envoy::config::route::v3::route_action::{
    ClusterNotFoundResponseCode, ClusterSpecifier, HashPolicy,
};
use xds_api::envoy::config::route::v3::weighted_cluster::ClusterWeight;
use xds_api::envoy::config::route::v3::{
    DirectResponseAction, Route, RouteAction, WeightedCluster,
};

use super::filter::headers::HeaderChanges;
use super::matching::catch_all_route;
use super::retry::{exclude_timeouts, retry_policy, rule_retries, time_of_all_attempts};
use crate::names::ServicePortRef;
use crate::scope::Dialect;
use crate::translate::messages::{duration, uint32};
use crate::translate::upstream::policy::{PortBalancer, PortPolicy, policy};
use controller_model::kinds::route::BackendRef;
use controller_model::kinds::route::http::Rule;
use controller_model::{Mesh, Name};

/// HTTP status for a request with no usable backend, as Gateway API specifies.
pub(super) const NO_BACKEND_STATUS: u32 = 500;
/// HTTP status for a gRPC call with no usable backend. It maps to UNAVAILABLE.
pub(super) const UNAVAILABLE: u32 = 503;

/// A suffix that no real cluster name has.
const REJECTED_SUFFIX: &str = "refused";

/// Builder for the route actions of one port.
pub(super) struct ActionBuilder<'a> {
    pub(super) dialect: Dialect,
    pub(super) mesh: &'a Mesh,
    /// The port that clients call, or 0 if only the proxy knows it.
    pub(super) listener_port: u16,
    pub(super) policy: &'a PortPolicy,
}

impl ActionBuilder<'_> {
    /// Builds the only route of a port without routes, which forwards to the port's own cluster.
    pub(super) fn default_route(&self, port: &ServicePortRef) -> Route {
        let cluster = ClusterSpecifier::Cluster(port.to_string());
        let action = self.forward(cluster, &Rule::default(), NO_BACKEND_STATUS, None);
        Route {
            name: "default".to_owned(),
            ..catch_all_route(action)
        }
    }

    /// Builds a rule's action, and adds the clusters that it references to `clusters`.
    /// `no_backend_status` is the status to return if there is no backend.
    pub(super) fn for_rule(
        &self,
        route: &Name,
        rule: &Rule,
        no_backend_status: u32,
        clusters: &mut BTreeSet<Arc<str>>,
    ) -> Action {
        let backends = rule.backend_refs.iter();
        let mut weighted: Vec<&BackendRef> =
            backends.filter(|backend| backend.weight > 0).collect();
        let usable: Vec<Arc<str>> = weighted
            .iter()
            .filter_map(|backend| self.usable_cluster(route, backend))
            .collect();
        if rule.refused.is_some() || usable.is_empty() {
            return Action::DirectResponse(DirectResponseAction {
                status: no_backend_status,
            });
        }
        if rule.session_persistence.is_some() && self.dialect == Dialect::Native {
            // A backend without weight keeps its sessions (GEP-1619).
            for backend in rule
                .backend_refs
                .iter()
                .filter(|backend| backend.weight == 0)
            {
                if let Some(cluster) = self.usable_cluster(route, backend) {
                    weighted.push(backend);
                    clusters.insert(cluster);
                }
            }
        }
        let specifier = match weighted.as_slice() {
            [only] if only.filters.is_empty() => {
                ClusterSpecifier::Cluster(ServicePortRef::of_backend(route, only).to_string())
            }
            several => {
                let weights = several.iter().map(|backend| self.weight(route, backend));
                ClusterSpecifier::WeightedClusters(WeightedCluster {
                    clusters: weights.collect(),
                })
            }
        };
        clusters.extend(usable);
        let hash_keys = self.backend_hash_keys(route, &weighted);
        self.forward(specifier, rule, no_backend_status, hash_keys)
    }

    /// Returns the keys by which the backends' balancers hash. Envoy and gRPC read them from the
    /// route.
    fn backend_hash_keys(&self, route: &Name, backends: &[&BackendRef]) -> Option<Vec<HashPolicy>> {
        if self.dialect == Dialect::Native {
            return None;
        }
        let mut keys = Vec::new();
        for backend in backends {
            let balancer = policy(self.mesh, &ServicePortRef::of_backend(route, backend)).balancer;
            if let Some(key) = hash_policy(&balancer).filter(|key| !keys.contains(key)) {
                keys.push(key);
            }
        }
        Some(keys)
    }

    /// Returns the cluster of a backend that exists and may receive traffic.
    pub(super) fn usable_cluster(&self, route: &Name, backend: &BackendRef) -> Option<Arc<str>> {
        let target = ServicePortRef::of_backend(route, backend);
        self.mesh.service_port(&target.service, target.port)?;
        backend.refused.is_none().then(|| target.resource())
    }

    fn weight(&self, route: &Name, backend: &BackendRef) -> ClusterWeight {
        let target = ServicePortRef::of_backend(route, backend);
        let changes = HeaderChanges::new(self.dialect, &backend.filters);
        ClusterWeight {
            // The proxy returns an error for the share of an unknown cluster. A rejected backend's
            // cluster may exist, so it gets a name that cannot.
            name: match backend.refused {
                None => target.to_string(),
                Some(_) => format!("{target}/{REJECTED_SUFFIX}"),
            },
            weight: uint32(backend.weight),
            request_headers_to_add: changes.request_add,
            request_headers_to_remove: changes.request_remove,
            response_headers_to_add: changes.response_add,
            response_headers_to_remove: changes.response_remove,
        }
    }

    fn forward(
        &self,
        to: ClusterSpecifier,
        rule: &Rule,
        no_backend_status: u32,
        hash_keys: Option<Vec<HashPolicy>>,
    ) -> Action {
        let timeouts = rule.timeouts.unwrap_or_default();
        let mut timeout = timeouts.request.or(self.policy.timeout).unwrap_or_default();
        let inherited = self.policy.retries.as_ref();
        let retry = rule.retry.as_ref();
        let of_rule = retry.map(|retry| rule_retries(self.dialect, retry, inherited));
        let retries = of_rule.as_ref().or(inherited);
        // Envoy's per-try timeout ends at the response's headers.
        if self.dialect == Dialect::Envoy
            && let Some(attempt) = rule.backend_timeout()
        {
            let total = time_of_all_attempts(attempt, retries);
            if timeout.is_zero() || total.get() < timeout.get() {
                timeout = total;
            }
        }
        let mut action = RouteAction {
            cluster_specifier: Some(to),
            timeout: Some(duration(timeout)),
            retry_policy: retry_policy(self.dialect, retries, timeouts.backend_request),
            ..Default::default()
        };
        // A rule's own `retry` covers timeouts.
        if self.dialect == Dialect::Envoy && retry.is_none() {
            action.retry_policy.iter_mut().for_each(exclude_timeouts);
        }
        // The native proxy detects gRPC itself when a backend has no cluster, and reads the hash
        // key from the cluster.
        if self.dialect != Dialect::Native {
            action.hash_policy =
                hash_keys.unwrap_or_else(|| Vec::from_iter(hash_policy(&self.policy.balancer)));
            action.set_cluster_not_found_response_code(match no_backend_status {
                UNAVAILABLE => ClusterNotFoundResponseCode::ServiceUnavailable,
                _ => ClusterNotFoundResponseCode::InternalServerError,
            });
        }
        Action::Route(action)
    }
}

/// Returns the key of a hashing balancer: the policy's header, or else the client's address.
fn hash_policy(balancer: &PortBalancer) -> Option<HashPolicy> {
    let key = match &balancer.hash_header {
        Some(name) => PolicySpecifier::Header(Header {
            header_name: name.to_ascii_lowercase(),
        }),
        None => PolicySpecifier::ConnectionProperties(ConnectionProperties { source_ip: true }),
    };
    balancer.algorithm.uses_hash().then_some(HashPolicy {
        policy_specifier: Some(key),
    })
}
