//! Partial comparison of JSON, so that a test names only the fields that it is about.

use serde_json::Value;

/// Returns whether `actual` has every field of `expected`. Arrays must have the same length, but
/// may differ in order.
pub fn matches(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(_), Value::Object(fields)) => fields
            .iter()
            .all(|(key, value)| matches(&actual[key.as_str()], value)),
        (Value::Array(items), Value::Array(wanted)) => {
            items.len() == wanted.len() && wanted.iter().all(|item| find(actual, item).is_some())
        }
        _ => actual == expected,
    }
}

/// Returns the first item of an array that has every field of `expected`.
pub fn find<'a>(array: &'a Value, expected: &Value) -> Option<&'a Value> {
    let mut items = array.as_array()?.iter();
    items.find(|item| matches(item, expected))
}
