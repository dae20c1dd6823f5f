//! The claims of a verified token.

use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use xds_api::jwt::SCOPE_CLAIM;

/// The top-level claims of a verified token. A request has this extension only if its token is
/// valid. Cheap to clone.
#[derive(Clone)]
pub struct Claims(Arc<BTreeMap<String, Claim>>);

struct Claim {
    /// The text of a string, a number or a boolean.
    text: Option<String>,
    /// The values that authorization rules can match.
    values: Vec<String>,
}

impl Claims {
    /// Indexes the payload of a token.
    pub fn new(payload: &Map<String, Value>) -> Self {
        let claims = payload.iter();
        let claims = claims.map(|(name, value)| (name.clone(), Claim::new(name, value)));
        Self(Arc::new(claims.collect()))
    }

    /// Returns a claim as text, if it is a string, a number or a boolean.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.text.as_deref()
    }

    /// Returns the values of a claim that rules can match: a string, a boolean, the strings of a
    /// list, or the words of `scope`. Envoy cannot match a number as text, so rules do not either.
    pub fn values(&self, name: &str) -> &[String] {
        let claim = self.0.get(name);
        claim
            .map(|claim| claim.values.as_slice())
            .unwrap_or_default()
    }
}

impl fmt::Debug for Claims {
    /// Shows only the names, because the values are personal data.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_set().entries(self.0.keys()).finish()
    }
}

impl Claim {
    fn new(name: &str, value: &Value) -> Self {
        let text = match value {
            Value::String(text) => Some(text.clone()),
            Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
            _ => None,
        };
        let values = match value {
            Value::String(text) if name == SCOPE_CLAIM => {
                text.split_ascii_whitespace().map(str::to_owned).collect()
            }
            Value::String(_) | Value::Bool(_) => Vec::from_iter(text.clone()),
            Value::Array(items) => {
                let strings = items.iter().filter_map(Value::as_str);
                strings.map(str::to_owned).collect()
            }
            _ => Vec::new(),
        };
        Self { text, values }
    }
}
