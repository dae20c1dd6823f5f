//! The file as a tree with positions, read field by field, so that every mistake is found in one pass.

use std::collections::BTreeMap;

use serde_json::Value;
use xds_api::yaml::{self, Node};

use super::Mistake;

/// One mapping being read. Fields are taken out of it; what is left at the end is unknown.
pub(super) struct Fields {
    path: String,
    left: BTreeMap<String, (u64, Node)>,
}

/// Where mistakes are collected.
#[derive(Default)]
pub(super) struct Mistakes(pub(super) Vec<Mistake>);

impl Mistakes {
    pub(super) fn add(&mut self, field: impl Into<String>, line: u64, text: impl Into<String>) {
        self.0.push(Mistake {
            field: field.into(),
            line,
            text: text.into(),
        });
    }
}

/// A value together with the place that a later complaint about it names.
#[derive(Debug, Clone)]
pub(super) struct At<T> {
    pub(super) field: String,
    pub(super) line: u64,
    pub(super) value: T,
}

impl Fields {
    pub(super) fn of_file(root: &Node, mistakes: &mut Mistakes) -> Self {
        Self::of(String::new(), root, mistakes)
    }

    fn of(path: String, node: &Node, mistakes: &mut Mistakes) -> Self {
        if !matches!(node.value, yaml::Value::Map(_) | yaml::Value::Null) {
            mistakes.add(path.clone(), node.position.line.into(), "must be a mapping");
        }
        let entries = node.entries().iter();
        let left = entries
            .map(|(key, node)| (key.name.clone(), (key.position.line.into(), node.clone())))
            .collect();
        Self { path, left }
    }

    fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() {
            name.to_owned()
        } else {
            format!("{}.{name}", self.path)
        }
    }

    fn take(&mut self, name: &str) -> Option<At<Value>> {
        let (line, node) = self.left.remove(name).filter(|(_, node)| !node.is_null())?;
        Some(At {
            field: self.path_of(name),
            line,
            value: node.to_json(),
        })
    }

    pub(super) fn text(&mut self, name: &str, mistakes: &mut Mistakes) -> Option<At<String>> {
        let At { field, line, value } = self.take(name)?;
        match value {
            Value::String(value) if !value.trim().is_empty() => Some(At { field, line, value }),
            Value::Number(value) if value.is_u64() => Some(At {
                field,
                line,
                value: value.to_string(),
            }),
            // Without quotes, `off` and `no` are booleans, and `1.5` is a number.
            Value::Bool(_) | Value::Number(_) => {
                mistakes.add(field, line, "must be a string; put it in quotes");
                None
            }
            _ => {
                mistakes.add(field, line, "must be a non-empty string");
                None
            }
        }
    }

    pub(super) fn required(
        &mut self,
        name: &str,
        why: &str,
        mistakes: &mut Mistakes,
    ) -> Option<At<String>> {
        let says_nothing = |(_, node): &(u64, Node)| node.is_null();
        if self.left.get(name).is_none_or(says_nothing) {
            let line = self.left.remove(name).map_or(0, |(line, _)| line);
            mistakes.add(self.path_of(name), line, format!("is missing: {why}"));
            return None;
        }
        self.text(name, mistakes)
    }

    pub(super) fn number(&mut self, name: &str, mistakes: &mut Mistakes) -> Option<At<u64>> {
        let At { field, line, value } = self.take(name)?;
        match value.as_u64() {
            Some(value) => Some(At { field, line, value }),
            None => {
                mistakes.add(field, line, "must be an integer, 0 or more");
                None
            }
        }
    }

    pub(super) fn truth(&mut self, name: &str, mistakes: &mut Mistakes) -> Option<bool> {
        let At { field, line, value } = self.take(name)?;
        match value {
            Value::Bool(value) => Some(value),
            _ => {
                mistakes.add(field, line, "must be `true` or `false`");
                None
            }
        }
    }

    /// A mapping from names to texts, whatever the names; numbers and truth values are taken as they are written.
    pub(super) fn named_texts(
        &mut self,
        name: &str,
        mistakes: &mut Mistakes,
    ) -> BTreeMap<String, String> {
        let fields = self.fields(name, mistakes);
        let mut texts = BTreeMap::new();
        for (name, (line, node)) in fields.left {
            let text = match node.to_json() {
                Value::String(text) => text,
                Value::Number(number) if number.is_u64() => number.to_string(),
                Value::Bool(truth) => truth.to_string(),
                _ => {
                    let field = format!("{}.{name}", fields.path);
                    mistakes.add(field, line, "must be a string");
                    continue;
                }
            };
            texts.insert(name, text);
        }
        texts
    }

    pub(super) fn texts(&mut self, name: &str, mistakes: &mut Mistakes) -> Option<At<Vec<String>>> {
        let At { field, line, value } = self.take(name)?;
        let Value::Array(items) = value else {
            mistakes.add(field, line, "must be a list");
            return None;
        };
        let mut texts = Vec::new();
        for (place, item) in items.into_iter().enumerate() {
            match item {
                Value::String(text) if !text.trim().is_empty() => texts.push(text),
                _ => mistakes.add(
                    format!("{field}[{place}]"),
                    line,
                    "must be a non-empty string",
                ),
            }
        }
        Some(At {
            field,
            line,
            value: texts,
        })
    }

    /// A mapping inside this one; an empty one where it is absent.
    pub(super) fn fields(&mut self, name: &str, mistakes: &mut Mistakes) -> Fields {
        let (_, node) = self.left.remove(name).unwrap_or_default();
        Self::of(self.path_of(name), &node, mistakes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.left.is_empty()
    }

    /// Complains of everything that nobody asked for.
    pub(super) fn finish(self, known: &[&str], mistakes: &mut Mistakes) {
        let known = known.join(", ");
        for (name, (line, _)) in &self.left {
            mistakes.add(
                self.path_of(name),
                *line,
                format!("is not a known field; known fields: {known}"),
            );
        }
    }
}
