//! Header modifier filters.

use crate::serialize::readable;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::Serialize;

/// Header modifications. Removals are applied first.
#[derive(Debug, Default, Serialize)]
pub struct HeaderChanges {
    /// Headers to set or append, in order.
    pub set: Vec<HeaderChange>,
    /// Headers to remove.
    #[serde(serialize_with = "readable")]
    pub remove: Vec<HeaderName>,
}

/// A header to set or append.
#[derive(Debug, Serialize)]
pub struct HeaderChange {
    /// The header name.
    #[serde(serialize_with = "readable")]
    pub name: HeaderName,
    /// The header value.
    #[serde(serialize_with = "readable")]
    pub value: HeaderValue,
    /// Whether to append to the existing values instead of replacing them.
    pub append: bool,
}

impl HeaderChanges {
    pub(super) fn apply(&self, headers: &mut HeaderMap) {
        for name in &self.remove {
            headers.remove(name);
        }
        for set in &self.set {
            if set.append {
                headers.append(set.name.clone(), set.value.clone());
            } else {
                headers.insert(set.name.clone(), set.value.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        let parse = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        pairs.iter().map(parse).collect()
    }

    #[test]
    fn changes_remove_then_set_then_add() {
        let mut map = headers(&[("a", "1"), ("b", "2"), ("c", "3")]);
        let set = |name: &'static str, value: &'static str, append| HeaderChange {
            name: HeaderName::from_static(name),
            value: HeaderValue::from_static(value),
            append,
        };
        let changes = HeaderChanges {
            set: vec![set("b", "new", false), set("c", "more", true)],
            remove: vec![HeaderName::from_static("a")],
        };
        changes.apply(&mut map);
        assert_eq!(map, headers(&[("b", "new"), ("c", "3"), ("c", "more")]));
    }
}
