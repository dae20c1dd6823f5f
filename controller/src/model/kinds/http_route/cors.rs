//! `CORS`: which other sites' scripts may call, and see the answers.

use serde::{Deserialize, Serialize};

use super::{Filter, is_default};

/// What stands for everything in each of the lists, and then alone.
pub const WILDCARD: &str = "*";

/// What browsers are told of other sites.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Cors {
    /// `<scheme>://<host>` with or without a port; the host may be or begin with `*`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_origins: Vec<String>,
    /// Whether cookies and the like may come along.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_credentials: bool,
    /// Beside GET, HEAD and POST.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_methods: Vec<String>,
    /// Of requests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allow_headers: Vec<String>,
    /// Of answers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub expose_headers: Vec<String>,
    /// Seconds for which a browser need not ask again; 5 where it is absent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub max_age: Option<u32>,
}

/// The one among a rule's filters.
pub fn find_cors(filters: &[Filter]) -> Option<&Cors> {
    filters.iter().find_map(|filter| match filter {
        Filter::Cors { cors } => Some(cors),
        _ => None,
    })
}
