//! Normalization that depends only on a field's type.

use crate::manifest::{
    duration,
    node::{Node, NodeExt, Position, Value},
    schema::{Field, Shape, join},
};

/// Gives keys and scalars their canonical form. `kubectl` and Helm read YAML 1.1, so they turn the
/// key `on` into `true`, and accept `yes` as a boolean and `80.0` as an integer.
pub(in crate::manifest) fn scalars(node: &mut Node, shape: &Shape) {
    if let (Shape::Bool, Some(flag)) = (shape, node.boolean()) {
        node.value = Value::Bool(flag);
    }
    match (&mut node.value, shape) {
        (Value::Map(entries), Shape::Object(fields) | Shape::Tagged(fields, _)) => {
            for (key, value) in entries {
                let is_match = |field: &&Field| {
                    field.name == key.name || field.yaml_1_1_alias() == Some(key.name.as_str())
                };
                if let Some(field) = fields.iter().find(is_match) {
                    key.name.clone_from(&field.name);
                    scalars(value, &field.shape);
                }
            }
        }
        (Value::List(items), Shape::List(item, _)) => {
            items.iter_mut().for_each(|element| scalars(element, item));
        }
        (Value::Text(text), Shape::Duration) => {
            if let Ok(duration) = duration::parse_resource(text) {
                *text = duration.to_string();
            }
        }
        (Value::Float(number), Shape::Integer(..) | Shape::PortRef) if number.fract() == 0.0 => {
            node.value = Value::Integer(*number as i64);
        }
        _ => {}
    }
}

/// Removes known fields that are null, as the API server does, and reports each one to `dropped`.
/// A null in a map such as a selector stays, and is rejected: neither `""` nor a wider selector is
/// a safe guess.
pub(super) fn drop_nulls(
    node: &mut Node,
    shape: &Shape,
    path: &str,
    dropped: &mut dyn FnMut(Position, &str),
) {
    match (&mut node.value, shape) {
        (Value::Map(_), Shape::Object(_) | Shape::Tagged(..)) => {
            node.retain(|key, value| {
                let Some(field) = shape.field(&key.name) else {
                    return true;
                };
                let path = join(path, &field.name);
                if value.is_null() {
                    dropped(key.position, &path);
                }
                drop_nulls(value, &field.shape, &path, dropped);
                !value.is_null()
            });
        }
        (Value::List(items), Shape::List(item, _)) => {
            for (index, element) in items.iter_mut().enumerate() {
                drop_nulls(element, item, &format!("{path}[{index}]"), dropped);
            }
        }
        _ => {}
    }
}

/// Removes known fields whose value is `""`, which Kubernetes' built-in types treat as unset.
pub(super) fn drop_empty_strings(node: &mut Node, shape: &Shape) {
    node.retain(|key, value| value.text() != Some("") || shape.field(&key.name).is_none());
}

/// Returns whether a value is the zero value of its type.
pub(super) fn is_empty(node: &Node) -> bool {
    match &node.value {
        Value::Null | Value::Bool(false) | Value::Integer(0) => true,
        Value::Text(text) => text.is_empty(),
        Value::List(items) => items.is_empty(),
        Value::Map(entries) => entries.is_empty(),
        _ => false,
    }
}

/// Returns the items of a field that holds a list.
pub(super) fn items<'a>(node: &'a mut Node, name: &str) -> Option<&'a mut Vec<Node>> {
    match &mut node.get_mut(name)?.value {
        Value::List(items) => Some(items),
        _ => None,
    }
}
