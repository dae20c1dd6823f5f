//! Schema validation. The same schemas validate manifests and generate the reference.
//!
//! Validation reports every error in a document. A document that passes always deserializes as its
//! kind.

use std::collections::BTreeSet;

use super::{
    duration,
    format::StringFormat,
    node::{Node, NodeExt, Value},
    problem::Findings,
};

/// The schema of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// An object with named fields.
    Object(&'static [Field]),
    /// An object whose `type` selects the one variant field that must be set, as (tag, field)
    /// pairs.
    Tagged(&'static [Field], &'static [(&'static str, &'static str)]),
    /// A list with a minimum length.
    List(&'static Shape, usize),
    /// A map, with the formats of its keys and values.
    Map(StringFormat, StringFormat),
    /// A string with a format.
    Text(StringFormat),
    /// `true` or `false`.
    Bool,
    /// An integer within inclusive bounds.
    Integer(i128, i128),
    /// One of these strings.
    Enum(&'static [&'static str]),
    /// A duration, such as `10s`, `1h30m` or `250ms`.
    Duration,
    /// A port number or name.
    PortRef,
    /// A retry condition: one of these strings, or a status code.
    RetryOn(&'static [&'static str]),
}

/// A field of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field {
    /// The field's name in manifests.
    pub name: &'static str,
    /// The schema of its value.
    pub shape: Shape,
    /// Whether it is required, or else its default.
    pub presence: Presence,
    /// One sentence for the reference.
    pub doc: &'static str,
}

impl Field {
    /// Returns the key that YAML 1.1 produces for this name if it is unquoted: `on` becomes `true`.
    pub(super) fn yaml_1_1_alias(&self) -> Option<&'static str> {
        (self.name == "on").then_some("true")
    }
}

/// Whether a field is required.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The field must be set.
    Required,
    /// The field is optional, with this description of its default.
    Optional(&'static str),
}

/// A longer word cannot be a misspelling of a known name. This bounds the quadratic edit distance.
pub(super) const MAX_WORD_LEN: usize = 64;

/// A port number.
pub const PORT: Shape = Shape::Integer(1, 65_535);

/// Validates `node` against `shape` and records every error.
pub(super) fn walk(node: &Node, shape: &Shape, path: &str, findings: &mut Findings) {
    if matches!(node.value, Value::Null) {
        findings.error(
            node.position,
            path,
            "missing value; set one, or remove the field",
        );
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
        let names: Vec<&str> = fields.iter().map(|field| field.name).collect();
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
            findings.error(
                key.position,
                field_path,
                format!("duplicate key `{}`; remove one", key.name),
            );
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
        if node.get(field.name).is_none() {
            let message = format!("`{}` is missing: {}", field.name, field.doc);
            findings.error(node.position, join(path, field.name), message);
        }
    }
}

fn unknown_field(name: &str, fields: &[Field]) -> String {
    let known: Vec<&str> = fields.iter().map(|field| field.name).collect();
    match suggest(name, &known) {
        Some(candidate) => format!(
            "unknown field `{name}`; did you mean `{candidate}`? Valid fields: {}",
            known.join(", ")
        ),
        None => format!("unknown field `{name}`; valid fields: {}", known.join(", ")),
    }
}

fn walk_tag(node: &Node, variants: &[(&str, &str)], path: &str, findings: &mut Findings) {
    let Some(tag) = node.get("type").and_then(Node::text) else {
        return;
    };
    let Some((_, required)) = variants.iter().find(|(name, _)| *name == tag) else {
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
        findings.error(
            node.position,
            path,
            format!("expected a list, found {}", node.describe()),
        );
        return;
    };
    if items.len() < min {
        findings.error(
            node.position,
            path,
            "the list is empty; add at least one item",
        );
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
        findings.error(
            node.position,
            path,
            format!("expected a map, found {}", node.describe()),
        );
        return;
    };
    let mut seen = BTreeSet::new();
    for (key, value) in entries {
        let field_path = join(path, &key.name);
        if !seen.insert(&key.name) {
            findings.error(
                key.position,
                field_path.as_str(),
                format!("duplicate key `{}`; remove one", key.name),
            );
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
        (Value::List(_) | Value::Map(_), None) => {
            findings.error(
                node.position,
                path,
                format!("expected a string, found {}", node.describe()),
            );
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
            findings.error(
                node.position,
                path,
                format!("{number} is out of range; use {min} to {max}"),
            );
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

fn walk_choice(node: &Node, words: &[&str], path: &str, findings: &mut Findings) {
    let Some(text) = node.text() else {
        let message = format!(
            "expected one of {}, found {}",
            words.join(", "),
            node.describe()
        );
        findings.error(node.position, path, message);
        return;
    };
    if words.contains(&text) {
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

/// Returns the closest known word, if it is close enough to be the intended one.
pub(super) fn suggest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    if word.len() > MAX_WORD_LEN {
        return None;
    }
    let lower = word.to_lowercase();
    let candidate = known
        .iter()
        .map(|known| (strsim::levenshtein(&lower, &known.to_lowercase()), *known));
    let (distance, candidate) = candidate.min_by_key(|(distance, _)| *distance)?;
    (distance <= 2.min(word.len() / 2).max(1)).then_some(candidate)
}

pub(super) fn join(path: &str, name: &str) -> String {
    if path.is_empty() {
        name.to_owned()
    } else {
        format!("{path}.{name}")
    }
}
