//! The CORS filter: which origins may send requests and read the responses.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Filter, Rule};
use crate::kinds::{ObjectValidator, StringFormat, is_default, ordered};

/// Matches everything in any of the lists, where it must be the only item.
pub const WILDCARD: &str = "*";
const PREFLIGHT_METHOD: &str = "OPTIONS";

/// A CORS policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct Cors {
    /// The allowed origins, such as `https://shop.example`, `https://*.example:8443` or `*`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Origin))]
    pub allow_origins: Vec<String>,
    /// Whether requests may include credentials, such as cookies. Default: `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_credentials: bool,
    /// The allowed methods, or `*`. Default: GET, HEAD, POST.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Method))]
    pub allow_methods: Vec<String>,
    /// The allowed request headers, or `*`. Default: the CORS-safelisted headers.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub allow_headers: Vec<String>,
    /// The response headers that scripts may read, or `*`. Default: the CORS-safelisted headers.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub expose_headers: Vec<String>,
    /// How long a browser may cache a preflight response, in seconds. Default: 5.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(min = 1, max = i32::MAX))]
    pub max_age: Option<u32>,
}

impl Cors {
    pub(super) fn validate(&self, rule: &Rule, at: &str, validator: &mut ObjectValidator<'_>) {
        for (field, list) in [
            ("allowOrigins", &self.allow_origins),
            ("allowMethods", &self.allow_methods),
            ("allowHeaders", &self.allow_headers),
        ] {
            if list.len() > 1 && list.iter().any(|item| item == WILDCARD) {
                let message =
                    "`*` cannot be combined with other values; remove `*` or the other values";
                validator.error(format!("{at}.{field}"), message);
            }
        }
        if self.allow_origins.is_empty() {
            let message = "no origins are allowed; set `allowOrigins`";
            validator.warning(at, message);
        }
        if self.allow_credentials && self.expose_headers.iter().any(|item| item == WILDCARD) {
            let message = "with `allowCredentials`, browsers treat `*` as a literal header name; list the headers";
            validator.warning(format!("{at}.exposeHeaders"), message);
        }
        let mut methods = rule.matches.iter().map(|item| item.method.as_deref());
        if !rule.matches.is_empty()
            && methods.all(|method| method.is_some_and(|item| item != PREFLIGHT_METHOD))
        {
            let message = "this rule does not match OPTIONS, so it cannot respond to CORS preflight requests; remove `method` from the match";
            validator.warning(at, message);
        }
    }
}

/// Returns the CORS policy in a rule's filters, if any.
pub fn find_cors(filters: &[Filter]) -> Option<&Cors> {
    filters.iter().find_map(|filter| match filter {
        Filter::Cors { cors } => Some(cors),
        _ => None,
    })
}
