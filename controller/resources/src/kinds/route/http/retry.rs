//! The `retry` field of an `HTTPRoute` rule (GEP-1731).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kinds::{Duration, is_default, ordered};

/// The retries of one rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct RouteRetry {
    /// The HTTP status codes to retry.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(inner(range(min = 400, max = 599)))]
    pub codes: Vec<u16>,
    /// The maximum number of retries after the first attempt. Default: 1.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = 10))]
    pub attempts: Option<u32>,
    /// The minimum delay before a retry. Later retries may wait up to ten times as long.
    /// Default: no minimum, and at most 250ms.
    #[serde(default, skip_serializing_if = "is_default")]
    pub backoff: Option<Duration>,
}
