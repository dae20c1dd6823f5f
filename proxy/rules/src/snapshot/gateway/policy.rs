//! The policies of a gateway's listener or route rule.

use crate::matcher::RouteMatch;
use crate::snapshot::{InboundPort, RateLimitPolicy};
use serde::Serialize;
use std::sync::Arc;

/// The authorization, JWT and rate limit policies of a listener or of a route rule.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct GatewayPolicy {
    /// The rules and the JWT verifier, in the form that `policy::authorize` takes. Its mTLS mode is
    /// permissive.
    pub access: Arc<InboundPort>,
    /// The rate limit policies, in the order of evaluation. They have no ports and no matches.
    pub rate_limits: Vec<Arc<RateLimitPolicy>>,
}

/// The requests of other rules to which a rule's policy applies too.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RuleScope {
    /// The clusters of the rule's permitted backends, even if they get no traffic.
    pub clusters: Vec<String>,
    /// Whether the policy applies where a rule that is not more specific takes a request.
    pub covers_overlaps: bool,
    /// Whether the rule belongs to a `GRPCRoute`.
    pub is_grpc: bool,
    /// The match of a rule that is not attached to the listener, and has no route.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detached: Option<RouteMatch>,
    /// Restricts a detached rule to these hosts. Empty matches all.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub hostname: String,
}
