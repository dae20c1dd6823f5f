//! The structure of a file: its mappings, and their missing, conflicting and unknown fields.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use xds_api::yaml::{Node, Value};

use super::field::{ConfigErrors, Field, FieldError, Wording};

/// Runs `convert` on a document. Returns its result, or all errors in the order of reading.
pub fn read<T>(
    root: Node,
    wording: Wording,
    convert: impl FnOnce(FieldReader) -> Option<T>,
) -> Result<T, Vec<FieldError>> {
    let found = RefCell::default();
    let errors = Rc::new(ConfigErrors { wording, found });
    let value = convert(FieldReader::new(Field {
        value: root,
        line: 0,
        path: String::new(),
        errors: Rc::clone(&errors),
    }));
    let errors = errors.found.take();
    match value {
        Some(value) if errors.is_empty() => Ok(value),
        _ => Err(errors),
    }
}

/// A reader of one YAML mapping. Call `finish` to report the fields that were not read.
#[derive(Debug)]
pub struct FieldReader {
    path: String,
    /// The fields that have not been read, with their lines.
    remaining: BTreeMap<String, (u64, Node)>,
    /// The names that have been requested, in order.
    known: Vec<String>,
    errors: Rc<ConfigErrors>,
}

impl FieldReader {
    fn new(field: Field<Node>) -> Self {
        let node = &field.value;
        if !matches!(node.value, Value::Map(_) | Value::Null) {
            let message = field.wrong_type("a mapping");
            field
                .errors
                .add(field.path.clone(), node.position.line.into(), message);
        }
        let entries = node.entries().iter();
        let remaining = entries
            .map(|(key, node)| (key.name.clone(), (key.position.line.into(), node.clone())))
            .collect();
        Self {
            path: field.path,
            remaining,
            known: Vec::new(),
            errors: field.errors,
        }
    }

    fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() {
            name.to_owned()
        } else {
            format!("{}.{name}", self.path)
        }
    }

    fn field(&self, name: &str, (line, value): (u64, Node)) -> Field<Node> {
        Field {
            value,
            line,
            path: self.path_of(name),
            errors: Rc::clone(&self.errors),
        }
    }

    /// Removes a field. An absent one is null, at line 0.
    pub(super) fn remove(&mut self, name: &str) -> Field<Node> {
        self.known.push(name.to_owned());
        let entry = self.remaining.remove(name).unwrap_or_default();
        self.field(name, entry)
    }

    /// Removes a field. Returns `None` if it is absent or null.
    pub(super) fn take(&mut self, name: &str) -> Option<Field<Node>> {
        Some(self.remove(name)).filter(|field| !field.value.is_null())
    }

    /// Removes all unread fields, and returns them with their names.
    pub(super) fn take_all(&mut self) -> Vec<(String, Field<Node>)> {
        let entries = std::mem::take(&mut self.remaining).into_iter();
        entries
            .map(|(name, entry)| (name.clone(), self.field(&name, entry)))
            .collect()
    }

    /// Reports an error in the field `name`, which may be absent.
    pub fn error(&self, name: &str, message: impl ToString) {
        self.error_at(name, 0, message);
    }

    /// Like `error`, with a line.
    pub fn error_at(&self, name: &str, line: u64, message: impl ToString) {
        self.errors.add(self.path_of(name), line, message);
    }

    /// Returns whether an unread field is present and not null.
    pub fn has(&self, name: &str) -> bool {
        self.remaining
            .get(name)
            .is_some_and(|(_, node)| !node.is_null())
    }

    /// Reports a field that is absent.
    pub fn require(&self, name: &str) {
        if !self.has(name) {
            self.error(name, "is missing");
        }
    }

    /// Reports a conflict if more than one of the fields is present.
    pub fn at_most_one_of(&self, names: &[&str]) {
        let present: Vec<_> = names.iter().copied().filter(|it| self.has(it)).collect();
        if present.len() > 1 {
            let others = present[1..].join(" and ");
            let text = format!("cannot be combined with {others}; remove one of them");
            self.error(present[0], text);
        }
    }

    /// Reports a list or mapping with more than `max` entries.
    pub fn limit_entries(&self, name: &str, entries: usize, max: usize) {
        if entries > max {
            self.error(name, format!("must have at most {max} entries"));
        }
    }

    /// Reads a nested mapping. An absent one is empty.
    pub fn mapping(&mut self, name: &str) -> Self {
        Self::new(self.remove(name))
    }

    /// Reads a nested mapping, if it is present.
    pub fn optional_mapping(&mut self, name: &str) -> Option<Self> {
        self.take(name).map(Self::new)
    }

    /// Reads a nested mapping, if it has any field.
    pub fn nonempty_mapping(&mut self, name: &str) -> Option<Self> {
        Some(self.mapping(name)).filter(|fields| !fields.remaining.is_empty())
    }

    /// Reads a list of mappings. An absent one is empty.
    pub fn mappings(&mut self, name: &str) -> Vec<Self> {
        let items = self.take(name).and_then(|list| list.items());
        items.into_iter().flatten().map(Self::new).collect()
    }

    /// Reports the unread fields as unknown.
    pub fn finish(self) {
        let message = format!(
            "{} {}",
            self.errors.wording.unknown_field,
            self.known.join(", ")
        );
        for (name, (line, _)) in &self.remaining {
            // Without a space after its colon, a value such as a token becomes part of the key.
            let name = name.split_inclusive([':', '=', ' ']).next().unwrap_or(name);
            self.error_at(name, *line, &message);
        }
    }
}
