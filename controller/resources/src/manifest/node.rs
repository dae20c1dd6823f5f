//! Helpers on a document's YAML tree, for validation and its messages.

pub use xds_api::yaml::Position;
pub(super) use xds_api::yaml::{Key, Node, Value};

/// Methods that only the validation of manifests needs.
pub(super) trait NodeExt {
    /// Describes the value for a message.
    fn describe(&self) -> String;

    /// Returns the position of the deepest node on a path such as `spec.rules[0].matches`.
    fn position_of(&self, path: &str) -> Position;

    /// Converts the node to JSON. Unlike in `to_json`, words such as `on` and `off` stay strings.
    fn to_strict_json(&self) -> serde_json::Value;

    /// Removes the first entry with this key from a map.
    fn remove(&mut self, name: &str) -> Option<(Key, Node)>;

    /// Keeps the entries of a map for which `keep` returns true.
    fn retain(&mut self, keep: impl FnMut(&Key, &mut Node) -> bool);

    /// Returns the number of values in the tree.
    fn count(&self) -> usize;
}

impl NodeExt for Node {
    fn describe(&self) -> String {
        match &self.value {
            Value::Null => "null".to_owned(),
            Value::Bool(value) => format!("the boolean `{value}`"),
            Value::Integer(value) => format!("the number {value}"),
            Value::Float(value) => format!("the number {value}"),
            Value::Text(text) => format!("the string `{text}`"),
            Value::List(_) => "a list".to_owned(),
            Value::Map(_) => "an object".to_owned(),
        }
    }

    fn position_of(&self, path: &str) -> Position {
        let mut node = self;
        for step in path.split(['.', '[']).filter(|step| !step.is_empty()) {
            let next = match (&node.value, step.strip_suffix(']')) {
                (Value::List(items), Some(index)) => {
                    index.parse().ok().and_then(|index: usize| items.get(index))
                }
                (Value::Map(_), None) => node.get(step),
                _ => None,
            };
            match next {
                Some(next) => node = next,
                None => break,
            }
        }
        node.position
    }

    fn to_strict_json(&self) -> serde_json::Value {
        match &self.value {
            Value::Text(text) => text.as_str().into(),
            Value::List(items) => items.iter().map(Self::to_strict_json).collect(),
            Value::Map(entries) => entries
                .iter()
                .map(|(key, node)| (key.name.as_str(), node.to_strict_json()))
                .collect(),
            _ => self.to_json(),
        }
    }

    fn remove(&mut self, name: &str) -> Option<(Key, Node)> {
        let Value::Map(entries) = &mut self.value else {
            return None;
        };
        let index = entries.iter().position(|(key, _)| key.name == name)?;
        Some(entries.remove(index))
    }

    fn retain(&mut self, mut keep: impl FnMut(&Key, &mut Node) -> bool) {
        if let Value::Map(entries) = &mut self.value {
            entries.retain_mut(|(key, node)| keep(key, node));
        }
    }

    fn count(&self) -> usize {
        1 + match &self.value {
            Value::List(items) => items.iter().map(Self::count).sum::<usize>(),
            _ => self.entries().iter().map(|(_, node)| node.count()).sum(),
        }
    }
}

/// Builds a tree from a JSON value. Its nodes have no source positions.
pub(super) fn from_json(value: &serde_json::Value) -> Node {
    let value = match value {
        serde_json::Value::Null => Value::Null,
        serde_json::Value::Bool(value) => Value::Bool(*value),
        serde_json::Value::Number(number) => match number.as_i64() {
            Some(integer) => Value::Integer(integer),
            None => Value::Float(number.as_f64().unwrap_or(f64::NAN)),
        },
        serde_json::Value::String(text) => Value::Text(text.clone()),
        serde_json::Value::Array(items) => Value::List(items.iter().map(from_json).collect()),
        serde_json::Value::Object(entries) => {
            let entries = entries.iter().map(|(name, value)| entry(name, value));
            Value::Map(entries.collect())
        }
    };
    Node {
        value,
        ..Node::default()
    }
}

/// Builds a map entry without a source position.
pub(super) fn entry(name: &str, value: &serde_json::Value) -> (Key, Node) {
    let key = Key {
        name: name.to_owned(),
        ..Key::default()
    };
    (key, from_json(value))
}
