//! The filter that responds with a redirect.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{PathModifier, Rule};
use crate::kinds::{ObjectValidator, StringFormat, is_default, ordered};

const STATUSES: [u16; 5] = [301, 302, 303, 307, 308];

/// A redirect response.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Redirect {
    /// The scheme of the redirect location. Default: same as the request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub scheme: Option<Scheme>,
    /// The host of the redirect location. Default: same as the request.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Hostname))]
    pub hostname: Option<String>,
    /// The path of the redirect location. Default: same as the request.
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<PathModifier>,
    /// The port of the redirect location. Default: the default port of `scheme` if that is set,
    /// otherwise the listener's port.
    #[serde(default, skip_serializing_if = "is_default")]
    pub port: Option<u16>,
    /// The status code: 301, 302, 303, 307 or 308. Default: 302.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 301, max = 308))]
    pub status_code: Option<u16>,
}

/// A URL's scheme.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Scheme {
    Http,
    Https,
}

impl Redirect {
    pub(super) fn validate(&self, rule: &Rule, at: &str, validator: &mut ObjectValidator<'_>) {
        if let Some(code) = self.status_code.filter(|code| !STATUSES.contains(code)) {
            validator.error(
                format!("{at}.statusCode"),
                format!("{code} is not a supported redirect status; use 301, 302, 303, 307 or 308"),
            );
        }
        let unchanged = self.scheme.is_none()
            && self.hostname.is_none()
            && self.path.is_none()
            && self.port.is_none();
        if unchanged {
            // Only a warning: after a POST, a 303 to the same URL makes the client GET it.
            let message = "this redirect points to the original URL; set `scheme`, `hostname`, `path` or `port`";
            validator.warning(at, message);
        }
        if let Some(path) = &self.path {
            path.validate(rule, &format!("{at}.path"), validator);
        }
    }
}
