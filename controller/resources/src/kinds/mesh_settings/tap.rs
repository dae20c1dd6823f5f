//! The values that `maille tap` may show.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kinds::{StringFormat, is_default, ordered};

/// Headers that describe a request and carry no credentials.
const DEFAULT_HEADERS: [&str; 8] = [
    "accept",
    "content-length",
    "content-type",
    "grpc-timeout",
    "host",
    "traceparent",
    "user-agent",
    "x-request-id",
];

/// The allow lists of `maille tap`. All other header and query values stay in the proxy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TapSettings {
    /// Request headers whose values are shown, in addition to `accept`, `content-length`,
    /// `content-type`, `grpc-timeout`, `host`, `traceparent`, `user-agent` and `x-request-id`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub headers: Vec<String>,
    /// Query parameters whose values are shown, also in the access log. Names are case-sensitive.
    #[serde(default, skip_serializing_if = "is_default")]
    pub query_parameters: Vec<String>,
}

impl TapSettings {
    /// Returns all headers whose values are shown.
    pub fn visible_headers(&self) -> Vec<String> {
        let defaults = DEFAULT_HEADERS.map(str::to_owned).into_iter();
        defaults.chain(self.headers.iter().cloned()).collect()
    }
}
