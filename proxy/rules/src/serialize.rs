//! `serialize_with` helpers for the config dump, which is derived from the config types.

use http::{HeaderName, HeaderValue, StatusCode};
use regex::Regex;
use serde::{Serialize, Serializer};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// A foreign type's form in the config dump.
pub(crate) trait Readable {
    fn to_json(&self) -> Value;
}

/// Serializes a duration (as `"1.5s"`), a header name or value, a regex, a status code, or an
/// `Option` or `Vec` of one of these.
pub(crate) fn readable<S: Serializer>(value: &impl Readable, out: S) -> Result<S::Ok, S::Error> {
    value.to_json().serialize(out)
}

/// Serializes a map in key order, so that dumps can be diffed.
pub(crate) fn sorted<S: Serializer, K: Ord + Serialize, V: Serialize>(
    map: impl IntoIterator<Item = (K, V)>,
    out: S,
) -> Result<S::Ok, S::Error> {
    BTreeMap::from_iter(map).serialize(out)
}

impl Readable for Duration {
    fn to_json(&self) -> Value {
        format!("{}s", self.as_secs_f64()).into()
    }
}

impl Readable for HeaderName {
    fn to_json(&self) -> Value {
        self.as_str().into()
    }
}

impl Readable for HeaderValue {
    fn to_json(&self) -> Value {
        String::from_utf8_lossy(self.as_bytes()).into()
    }
}

impl Readable for Regex {
    fn to_json(&self) -> Value {
        self.as_str().into()
    }
}

impl Readable for StatusCode {
    fn to_json(&self) -> Value {
        self.as_u16().into()
    }
}

impl<T: Readable> Readable for Option<T> {
    fn to_json(&self) -> Value {
        self.as_ref().map_or(Value::Null, T::to_json)
    }
}

impl<T: Readable> Readable for Vec<T> {
    fn to_json(&self) -> Value {
        self.iter().map(T::to_json).collect()
    }
}
