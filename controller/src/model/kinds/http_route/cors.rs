//! The CORS filter: which origins may send requests and read the responses.

use serde::{Deserialize, Serialize};

use super::{Filter, is_default};

/// Matches everything in any of the lists, where it must be the only item.
pub const WILDCARD: &str = "*";

/// A CORS policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Cors {
    /// Origins as `<scheme>://<host>` with an optional port. The host may be, or start with, `*`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_origins: Vec<String>,
    /// Whether requests may include credentials such as cookies.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_credentials: bool,
    /// The methods allowed in addition to GET, HEAD and POST.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_methods: Vec<String>,
    /// The allowed request headers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_headers: Vec<String>,
    /// The response headers that scripts may read.
    #[serde(default, skip_serializing_if = "is_default")]
    pub expose_headers: Vec<String>,
    /// How long a browser may cache a preflight response, in seconds. Defaults to 5.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_age: Option<u32>,
}

/// Returns the CORS policy in a rule's filters, if any.
pub fn find_cors(filters: &[Filter]) -> Option<&Cors> {
    filters.iter().find_map(|filter| match filter {
        Filter::Cors { cors } => Some(cors),
        _ => None,
    })
}
