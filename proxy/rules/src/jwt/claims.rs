//! The claims of a verified token.

use serde_json::{Map, Value};
use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use xds_api::jwt::{ClaimPattern, SPACE_SEPARATED_CLAIMS, claim_paths};

/// The claims of a verified token. A request has this extension only if its token is valid. Cheap
/// to clone.
#[derive(Clone)]
pub struct Claims(Arc<Map<String, Value>>);

impl Claims {
    /// Wraps the payload of a token.
    pub(crate) fn new(payload: Map<String, Value>) -> Self {
        Self(Arc::new(payload))
    }

    /// Returns a claim as text, if it is a string, a number or a boolean.
    pub fn text(&self, name: &str) -> Option<Cow<'_, str>> {
        match self.get(name)? {
            Value::String(text) => Some(Cow::Borrowed(text)),
            scalar @ (Value::Number(_) | Value::Bool(_)) => Some(scalar.to_string().into()),
            _ => None,
        }
    }

    /// Returns a claim. A top-level one takes precedence over a nested one of the same name.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.find(name, |value| !value.is_null())
    }

    /// Returns whether a claim, one of its elements or one of its scopes matches a rule's value.
    pub fn matches(&self, name: &str, value: &str) -> bool {
        let Some(pattern) = ClaimPattern::parse(value) else {
            return false;
        };
        let is_match = |claim: &Value| match claim {
            Value::String(text) if SPACE_SEPARATED_CLAIMS.contains(&name) => {
                text.split_ascii_whitespace().any(|it| pattern.matches(it))
            }
            Value::Bool(flag) => pattern.matches(if *flag { "true" } else { "false" }),
            Value::Array(items) => items.iter().any(|item| matches_element(pattern, item)),
            other => matches_element(pattern, other),
        };
        self.find(name, is_match).is_some()
    }

    /// Returns the first of the claims that a name may stand for which passes a test.
    fn find(&self, name: &str, test: impl Fn(&Value) -> bool) -> Option<&Value> {
        if !name.contains('.') {
            return self.0.get(name).filter(|value| test(value));
        }
        claim_paths(name).iter().find_map(|path| {
            let (first, members) = path.split_first()?;
            let mut members = members.iter();
            let value = members.try_fold(self.0.get(*first)?, |value, key| value.get(key))?;
            test(value).then_some(value)
        })
    }
}

/// Matches a string or a number. Envoy compares a number only by its value, so rules do too.
fn matches_element(pattern: ClaimPattern<'_>, element: &Value) -> bool {
    match (element, pattern) {
        (Value::String(text), _) => pattern.matches(text),
        (Value::Number(number), ClaimPattern::Exact(text)) => {
            match (number.as_i128(), text.parse::<i128>()) {
                // Neighbouring 64-bit IDs round to the same float.
                (Some(number), Ok(listed)) => number == listed,
                _ => text.parse().ok() == number.as_f64(),
            }
        }
        (Value::Number(_), ClaimPattern::Prefix("")) => true,
        _ => false,
    }
}

impl fmt::Debug for Claims {
    /// Shows only the names, because the values are personal data.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_set().entries(self.0.keys()).finish()
    }
}
