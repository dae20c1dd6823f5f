//! Config file reader. Reads a YAML tree with positions field by field, to find all errors in one
//! pass.

use std::collections::BTreeMap;

use serde_json::Value;
use xds_api::yaml::{self, Node};

use super::FieldError;

/// Reader of one YAML mapping. Reading a field removes it; fields that remain at the end are
/// unknown.
pub(super) struct FieldReader {
    path: String,
    remaining: BTreeMap<String, (u64, Node)>,
}

/// Collector of validation errors.
#[derive(Default)]
pub(super) struct ConfigErrors(pub(super) Vec<FieldError>);

impl ConfigErrors {
    pub(super) fn add(&mut self, field: impl Into<String>, line: u64, text: impl Into<String>) {
        self.0.push(FieldError {
            field: field.into(),
            line,
            message: text.into(),
        });
    }
}

/// A value with its field path and line, for error messages.
#[derive(Debug, Clone)]
pub(super) struct Spanned<T> {
    pub(super) field: String,
    pub(super) line: u64,
    pub(super) value: T,
}

impl FieldReader {
    pub(super) fn from_root(root: &Node, errors: &mut ConfigErrors) -> Self {
        Self::new(String::new(), root, errors)
    }

    fn new(path: String, node: &Node, errors: &mut ConfigErrors) -> Self {
        if !matches!(node.value, yaml::Value::Map(_) | yaml::Value::Null) {
            errors.add(path.clone(), node.position.line.into(), "must be a mapping");
        }
        let entries = node.entries().iter();
        let remaining = entries
            .map(|(key, node)| (key.name.clone(), (key.position.line.into(), node.clone())))
            .collect();
        Self { path, remaining }
    }

    fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() {
            name.to_owned()
        } else {
            format!("{}.{name}", self.path)
        }
    }

    fn take(&mut self, name: &str) -> Option<Spanned<Value>> {
        let (line, node) = self
            .remaining
            .remove(name)
            .filter(|(_, node)| !node.is_null())?;
        Some(Spanned {
            field: self.path_of(name),
            line,
            value: node.to_json(),
        })
    }

    pub(super) fn string(
        &mut self,
        name: &str,
        errors: &mut ConfigErrors,
    ) -> Option<Spanned<String>> {
        let Spanned { field, line, value } = self.take(name)?;
        match value {
            Value::String(value) if !value.trim().is_empty() => {
                Some(Spanned { field, line, value })
            }
            Value::Number(value) if value.is_u64() => Some(Spanned {
                field,
                line,
                value: value.to_string(),
            }),
            // Without quotes, `off` and `no` are booleans, and `1.5` is a number.
            Value::Bool(_) | Value::Number(_) => {
                errors.add(field, line, "must be a string; put it in quotes");
                None
            }
            _ => {
                errors.add(field, line, "must be a non-empty string");
                None
            }
        }
    }

    pub(super) fn required(
        &mut self,
        name: &str,
        hint: &str,
        errors: &mut ConfigErrors,
    ) -> Option<Spanned<String>> {
        let is_null = |(_, node): &(u64, Node)| node.is_null();
        if self.remaining.get(name).is_none_or(is_null) {
            let line = self.remaining.remove(name).map_or(0, |(line, _)| line);
            errors.add(self.path_of(name), line, format!("is missing: {hint}"));
            return None;
        }
        self.string(name, errors)
    }

    pub(super) fn number(&mut self, name: &str, errors: &mut ConfigErrors) -> Option<Spanned<u64>> {
        let Spanned { field, line, value } = self.take(name)?;
        match value.as_u64() {
            Some(value) => Some(Spanned { field, line, value }),
            None => {
                errors.add(field, line, "must be an integer, 0 or more");
                None
            }
        }
    }

    pub(super) fn boolean(&mut self, name: &str, errors: &mut ConfigErrors) -> Option<bool> {
        let Spanned { field, line, value } = self.take(name)?;
        match value {
            Value::Bool(value) => Some(value),
            _ => {
                errors.add(field, line, "must be `true` or `false`");
                None
            }
        }
    }

    /// Reads a map of strings with arbitrary keys. Integers and booleans are converted to strings.
    pub(super) fn string_map(
        &mut self,
        name: &str,
        errors: &mut ConfigErrors,
    ) -> BTreeMap<String, String> {
        let fields = self.section(name, errors);
        let mut strings = BTreeMap::new();
        for (name, (line, node)) in fields.remaining {
            let text = match node.to_json() {
                Value::String(text) => text,
                Value::Number(number) if number.is_u64() => number.to_string(),
                Value::Bool(flag) => flag.to_string(),
                _ => {
                    let field = format!("{}.{name}", fields.path);
                    errors.add(field, line, "must be a string");
                    continue;
                }
            };
            strings.insert(name, text);
        }
        strings
    }

    pub(super) fn strings(
        &mut self,
        name: &str,
        errors: &mut ConfigErrors,
    ) -> Option<Spanned<Vec<String>>> {
        let Spanned { field, line, value } = self.take(name)?;
        let Value::Array(items) = value else {
            errors.add(field, line, "must be a list");
            return None;
        };
        let mut strings = Vec::new();
        for (index, item) in items.into_iter().enumerate() {
            match item {
                Value::String(text) if !text.trim().is_empty() => strings.push(text),
                _ => errors.add(
                    format!("{field}[{index}]"),
                    line,
                    "must be a non-empty string",
                ),
            }
        }
        Some(Spanned {
            field,
            line,
            value: strings,
        })
    }

    /// Returns a reader for a nested mapping, which is empty if the field is absent.
    pub(super) fn section(&mut self, name: &str, errors: &mut ConfigErrors) -> FieldReader {
        let (_, node) = self.remaining.remove(name).unwrap_or_default();
        Self::new(self.path_of(name), &node, errors)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    /// Reports every unread field as unknown.
    pub(super) fn finish(self, known: &[&str], errors: &mut ConfigErrors) {
        let known = known.join(", ");
        for (name, (line, _)) in &self.remaining {
            errors.add(
                self.path_of(name),
                *line,
                format!("is not a known field; known fields: {known}"),
            );
        }
    }
}
