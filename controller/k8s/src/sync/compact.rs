//! Custom resources in compact form.
//!
//! Each new leader lists all routes and policies, and keeps them for their statuses. As a `Value`,
//! a small route with its status takes over ten times the memory of its text.

use serde_json::Value;

/// A JSON value, held as text.
#[derive(Debug)]
pub(crate) struct CompactJson(Box<str>);

impl CompactJson {
    pub(crate) fn new(value: &Value) -> Self {
        Self(value.to_string().into())
    }

    pub(crate) fn to_value(&self) -> Value {
        // The value was itself parsed from JSON, so its depth is within the parser's limit.
        serde_json::from_str(&self.0).unwrap_or_default()
    }
}
