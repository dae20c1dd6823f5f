//! Accessors for untyped JSON, in which a missing field counts as empty.

use serde_json::Value;

pub trait ValueExt {
    /// Iterates over an array. Any other value has no items.
    fn items(&self) -> impl Iterator<Item = &Value>;

    /// Returns a string's text, or an empty text for any other value.
    fn text(&self) -> &str;

    /// Returns the `<namespace>/<name>` of a Kubernetes object.
    fn qualified_name(&self) -> String;
}

impl ValueExt for Value {
    fn items(&self) -> impl Iterator<Item = &Value> {
        self.as_array().into_iter().flatten()
    }

    fn text(&self) -> &str {
        self.as_str().unwrap_or_default()
    }

    fn qualified_name(&self) -> String {
        let text = |key: &str| self["metadata"][key].text();
        format!("{}/{}", text("namespace"), text("name"))
    }
}
