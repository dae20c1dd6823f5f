//! The type of a scalar, by the rules of `kubectl` and Helm.

use std::borrow::Cow;

use base64::{Engine, prelude::BASE64_STANDARD};

use super::Value;

/// Resolves a scalar without quotes or tag.
///
/// The extra booleans of YAML 1.1 stay text, because `on` and `off` are also words of our own
/// formats. [`Node::boolean`](super::Node::boolean) resolves them.
pub(super) fn plain(text: Cow<'_, str>) -> Value {
    match &*text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => Value::Bool(true),
        "false" | "False" | "FALSE" => Value::Bool(false),
        _ => number(&text).unwrap_or_else(|| Value::Text(text.into_owned())),
    }
}

/// Resolves a scalar with a tag such as `!!str`. Returns `None` for an unknown or unfitting tag.
pub(super) fn tagged(tag: &str, text: &str) -> Option<Value> {
    match (tag, plain(text.into())) {
        ("str" | "timestamp", _) => Some(Value::Text(text.to_owned())),
        ("binary", _) => {
            let encoded: String = text.split_whitespace().collect();
            let bytes = BASE64_STANDARD.decode(encoded).ok()?;
            String::from_utf8(bytes).ok().map(Value::Text)
        }
        ("bool", Value::Text(word)) => legacy_boolean(&word).map(Value::Bool),
        ("null", value @ Value::Null)
        | ("bool", value @ Value::Bool(_))
        | ("int" | "float", value @ Value::Integer(_))
        | ("float", value @ Value::Float(_)) => Some(value),
        _ => None,
    }
}

pub(super) fn legacy_boolean(text: &str) -> Option<bool> {
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Some(true),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Some(false),
        _ => None,
    }
}

fn number(text: &str) -> Option<Value> {
    if !text.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | '.')) {
        return None;
    }
    let text = text.replace('_', "");
    let float = || text.parse().ok().filter(|float: &f64| float.is_finite());
    integer(&text)
        .map(Value::Integer)
        .or_else(|| float().map(Value::Float))
}

/// Parses an integer. A leading zero means octal, as in the file mode `0644`.
fn integer(text: &str) -> Option<i64> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (radix, digits) = match unsigned.as_bytes() {
        [b'0', b'x' | b'X', ..] => (16, &unsigned[2..]),
        [b'0', b'o' | b'O', ..] => (8, &unsigned[2..]),
        [b'0', b'b' | b'B', ..] => (2, &unsigned[2..]),
        [b'0', _, ..] => (8, &unsigned[1..]),
        _ => (10, unsigned),
    };
    if digits.starts_with(['+', '-']) {
        return None;
    }
    let magnitude = i64::from_str_radix(digits, radix).ok()?;
    let sign = if text.starts_with('-') { -1 } else { 1 };
    Some(sign * magnitude)
}
