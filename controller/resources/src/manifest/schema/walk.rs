//! Schema validation. It reports every error in a document. A document that passes always
//! deserializes as its kind.

use std::collections::BTreeSet;

use super::{Field, Presence, Shape, join, suggest};
use crate::kinds::StringFormat;
use crate::manifest::duration;
use crate::manifest::node::{Node, NodeExt, Value};
use crate::manifest::problem::Findings;

/// Validates `node` against `shape` and records every error.
pub(in crate::manifest) fn walk(node: &Node, shape: &Shape, path: &str, findings: &mut Findings) {
    if matches!(node.value, Value::Null) {
        let message = "missing value; set one, or remove the field";
        findings.error(node.position, path, message);
        return;
    }
    match shape {
        Shape::Object(fields) => walk_object(node, fields, path, findings),
        Shape::Tagged(fields, variants) => {
            walk_object(node, fields, path, findings);
            walk_tag(node, variants, path, findings);
        }
        Shape::List(item, min) => walk_list(node, item, *min, path, findings),
        Shape::Map(keys, values) => walk_map(node, *keys, *values, path, findings),
        Shape::Text(format) => walk_text(node, *format, path, findings),
        Shape::Bool if matches!(node.value, Value::Bool(_)) => {}
        Shape::Bool => {
            let message = format!("expected `true` or `false`, found {}", node.describe());
            findings.error(node.position, path, message);
        }
        Shape::Integer(min, max) => walk_integer(node, *min, *max, path, findings),
        Shape::Enum(words) => walk_choice(node, words, path, findings),
        Shape::Duration => walk_duration(node, path, findings),
        Shape::PortRef if node.text().is_some_and(|text| text.parse::<u64>().is_err()) => {
            walk_text(node, StringFormat::Label, path, findings)
        }
        Shape::PortRef => walk_integer(node, 1, 65_535, path, findings),
        Shape::RetryOn(words) if node.text().is_some() => walk_choice(node, words, path, findings),
        Shape::RetryOn(_) => walk_integer(node, 400, 599, path, findings),
    }
}

fn walk_object(node: &Node, fields: &[Field], path: &str, findings: &mut Findings) {
    let Value::Map(entries) = &node.value else {
        let names: Vec<&str> = fields.iter().map(|field| &*field.name).collect();
        let message = format!(
            "expected an object with {}, found {}",
            names.join(", "),
            node.describe()
        );
        findings.error(node.position, path, message);
        return;
    };
    let mut seen = BTreeSet::new();
    for (key, value) in entries {
        let field_path = join(path, &key.name);
        if !seen.insert(&key.name) {
            let message = format!("duplicate key `{}`; remove one", key.name);
            findings.error(key.position, field_path, message);
            continue;
        }
        match fields.iter().find(|field| field.name == key.name) {
            Some(field) => walk(value, &field.shape, &field_path, findings),
            None => findings.error(key.position, field_path, unknown_field(&key.name, fields)),
        }
    }
    for field in fields
        .iter()
        .filter(|field| field.presence == Presence::Required)
    {
        if node.get(&field.name).is_none() {
            let message = format!("`{}` is missing: {}", field.name, field.doc);
            findings.error(node.position, join(path, &field.name), message);
        }
    }
}

fn unknown_field(name: &str, fields: &[Field]) -> String {
    let known: Vec<&str> = fields.iter().map(|field| &*field.name).collect();
    match suggest(name, &known) {
        Some(candidate) => format!(
            "unknown field `{name}`; did you mean `{candidate}`? Valid fields: {}",
            known.join(", ")
        ),
        None => format!("unknown field `{name}`; valid fields: {}", known.join(", ")),
    }
}

fn walk_tag(node: &Node, variants: &[(String, String)], path: &str, findings: &mut Findings) {
    let Some(tag) = node.get("type").and_then(Node::text) else {
        return;
    };
    let Some((_, required)) = variants.iter().find(|(name, _)| name == tag) else {
        return;
    };
    if node.get(required).is_none() {
        let message = format!("type {tag} requires the field `{required}`");
        findings.error(node.position, join(path, required), message);
    }
    for (_, other) in variants.iter().filter(|(_, field)| field != required) {
        if let Some(value) = node.get(other) {
            let message =
                format!("`{other}` is not allowed with type {tag}; remove it, or change the type");
            findings.error(value.position, join(path, other), message);
        }
    }
}

fn walk_list(node: &Node, item: &Shape, min: usize, path: &str, findings: &mut Findings) {
    let Value::List(items) = &node.value else {
        let message = format!("expected a list, found {}", node.describe());
        findings.error(node.position, path, message);
        return;
    };
    if items.len() < min {
        let message = "the list is empty; add at least one item";
        findings.error(node.position, path, message);
    }
    for (index, value) in items.iter().enumerate() {
        walk(value, item, &format!("{path}[{index}]"), findings);
    }
}

fn walk_map(
    node: &Node,
    keys: StringFormat,
    values: StringFormat,
    path: &str,
    findings: &mut Findings,
) {
    let Value::Map(entries) = &node.value else {
        let message = format!("expected a map, found {}", node.describe());
        findings.error(node.position, path, message);
        return;
    };
    let mut seen = BTreeSet::new();
    for (key, value) in entries {
        let field_path = join(path, &key.name);
        if !seen.insert(&key.name) {
            let message = format!("duplicate key `{}`; remove one", key.name);
            findings.error(key.position, field_path.as_str(), message);
        }
        if let Err(message) = keys.check(&key.name) {
            findings.error(key.position, field_path.as_str(), message);
        }
        walk_text(value, values, &field_path, findings);
    }
}

fn walk_text(node: &Node, format: StringFormat, path: &str, findings: &mut Findings) {
    match (&node.value, node.text()) {
        (_, Some(text)) => {
            if let Err(message) = format.check(text) {
                findings.error(node.position, path, message);
            }
        }
        (Value::Null, None) => {
            let message = "missing value; set one, or write `\"\"` for an empty string";
            findings.error(node.position, path, message);
        }
        (Value::List(_) | Value::Map(_), None) => {
            let message = format!("expected a string, found {}", node.describe());
            findings.error(node.position, path, message);
        }
        _ => {
            let message = format!(
                "expected a string, found {}; put it in quotes",
                node.describe()
            );
            findings.error(node.position, path, message);
        }
    }
}

fn walk_integer(node: &Node, min: i128, max: i128, path: &str, findings: &mut Findings) {
    match node.value {
        Value::Integer(number) if (min..=max).contains(&i128::from(number)) => {}
        Value::Integer(number) => {
            let message = format!("{number} is out of range; use {min} to {max}");
            findings.error(node.position, path, message);
        }
        _ => {
            let message = format!(
                "expected an integer from {min} to {max}, found {}",
                node.describe()
            );
            findings.error(node.position, path, message);
        }
    }
}

fn walk_choice(node: &Node, words: &[String], path: &str, findings: &mut Findings) {
    let Some(text) = node.text() else {
        let message = format!(
            "expected one of {}, found {}",
            words.join(", "),
            node.describe()
        );
        findings.error(node.position, path, message);
        return;
    };
    if words.iter().any(|word| word == text) {
        return;
    }
    let known = words
        .iter()
        .map(|word| format!("`{word}`"))
        .collect::<Vec<_>>()
        .join(", ");
    let message = match (words, suggest(text, words)) {
        ([only], _) => format!("unsupported value `{text}`; use `{only}`"),
        (_, Some(candidate)) => {
            format!("unsupported value `{text}`; did you mean `{candidate}`? Valid values: {known}")
        }
        (_, None) => format!("unsupported value `{text}`; use one of {known}"),
    };
    findings.error(node.position, path, message);
}

fn walk_duration(node: &Node, path: &str, findings: &mut Findings) {
    match (&node.value, node.text()) {
        (_, Some(text)) => {
            if let Err(error) = duration::parse_resource(text) {
                findings.error(node.position, path, error);
            }
        }
        (Value::Integer(number), None) => {
            let message = format!("{number} has no unit; use `{number}s` or `{number}ms`");
            findings.error(node.position, path, message);
        }
        _ => {
            let message = format!(
                "expected a duration such as `10s`, found {}",
                node.describe()
            );
            findings.error(node.position, path, message);
        }
    }
}
