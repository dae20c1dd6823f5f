//! The `sessionPersistence` field of an `HTTPRoute` or `GRPCRoute` rule (GEP-1619).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::kinds::{Duration, StringFormat, is_default, ordered};

/// The session persistence of one rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct SessionPersistence {
    /// The name of the cookie or header, up to 128 characters. Rules must not share a name.
    /// Default: `x-session-` and a hash of the names of the route and the rule.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub session_name: Option<String>,
    /// How long a session lasts after it was established, at least `1s`. Default: no limit.
    #[serde(default, skip_serializing_if = "is_default")]
    pub absolute_timeout: Option<Duration>,
    /// Where the session token is carried. Default: `Cookie`.
    #[serde(rename = "type", default)]
    pub session_type: SessionType,
    /// Settings for the type `Cookie`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub cookie_config: Option<CookieConfig>,
}

impl SessionPersistence {
    /// Returns whether the cookie outlives the browser's session.
    pub fn is_permanent(&self) -> bool {
        let config = self.cookie_config.unwrap_or_default();
        config.lifetime_type == CookieLifetime::Permanent
    }
}

/// The carrier of a session token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SessionType {
    #[default]
    Cookie,
    Header,
}

/// The settings of a session cookie.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct CookieConfig {
    /// A `Permanent` cookie has `absoluteTimeout` as its `Max-Age`. A `Session` cookie lasts until
    /// the browser exits. Default: `Session`.
    #[serde(default)]
    pub lifetime_type: CookieLifetime,
}

/// How long a client stores a cookie.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum CookieLifetime {
    #[default]
    Session,
    Permanent,
}
