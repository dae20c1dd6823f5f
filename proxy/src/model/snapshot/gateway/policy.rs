//! The policies of a gateway's listener or route rule.

use crate::model::snapshot::{InboundPort, RateLimitPolicy};
use serde::Serialize;
use std::sync::Arc;

/// The authorization, JWT and rate limit policies of a listener or of a route rule.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct GatewayPolicy {
    /// The rules and the JWT verifier, in the form that `policy::authorize` takes. Its mTLS mode is
    /// permissive.
    pub access: Arc<InboundPort>,
    /// The rate limit policies, in the order of evaluation. They have no ports and no matches.
    pub rate_limits: Vec<Arc<RateLimitPolicy>>,
}
