//! The configuration reader. Reads a YAML tree field by field, and collects all errors with their
//! paths and lines.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;

use serde_json::Value;
use xds_api::yaml::{self, Node};

use super::{ConfigError, FieldError};

/// Reads the file at `path`, and converts its text with `resolve`.
pub(super) fn load<T>(
    path: &Path,
    resolve: impl FnOnce(&str) -> Result<T, Vec<FieldError>>,
) -> Result<T, ConfigError> {
    let path = path.to_owned();
    match yaml::read_file(&path) {
        Ok(text) => resolve(&text).map_err(|errors| ConfigError::Invalid { path, errors }),
        Err(source) => Err(ConfigError::Read { path, source }),
    }
}

/// Parses `text` and runs `read` on it. Returns the result, or all errors sorted by line.
pub(super) fn read_document<T>(
    text: &str,
    read: impl FnOnce(FieldReader) -> Option<T>,
) -> Result<T, Vec<FieldError>> {
    let errors = ConfigErrors::default();
    let value = match yaml::parse_one(text) {
        Ok(root) => read(FieldReader::new(String::new(), &root, errors.clone())),
        Err(error) => {
            let message = format!("is not valid YAML: {}", error.kind);
            errors.add("", error.position.line.into(), message);
            None
        }
    };
    let mut errors = errors.0.take();
    errors.sort_by_key(|error| (error.line, error.field.clone()));
    value.filter(|_| errors.is_empty()).ok_or(errors)
}

/// The validation errors of one file, shared by its readers and fields.
#[derive(Clone, Default)]
struct ConfigErrors(Rc<RefCell<Vec<FieldError>>>);

impl ConfigErrors {
    fn add(&self, field: &str, line: u64, message: impl ToString) {
        self.0.borrow_mut().push(FieldError {
            field: field.to_owned(),
            line,
            message: message.to_string(),
        });
    }
}

/// A configured value, against which errors can be reported.
pub(super) struct Field<T> {
    pub(super) value: T,
    pub(super) line: u64,
    path: String,
    errors: ConfigErrors,
}

impl<T> Field<T> {
    /// Reports an error in this field.
    pub(super) fn reject(&self, message: impl ToString) {
        self.errors.add(&self.path, self.line, message);
    }
}

impl Field<String> {
    /// Converts the value. Reports the error and returns `None` if `parse` fails.
    pub(super) fn parse<T>(&self, parse: impl FnOnce(&str) -> Result<T, String>) -> Option<T> {
        parse(&self.value).map_err(|error| self.reject(error)).ok()
    }
}

impl<T> Field<Vec<T>> {
    /// Converts the items. Reports and omits those for which `parse` fails.
    pub(super) fn parse_each<U>(&self, parse: impl Fn(&T) -> Result<U, String>) -> Vec<U> {
        let mut parsed = Vec::new();
        for (index, item) in self.value.iter().enumerate() {
            match parse(item) {
                Ok(item) => parsed.push(item),
                Err(error) => self
                    .errors
                    .add(&format!("{}[{index}]", self.path), self.line, error),
            }
        }
        parsed
    }
}

/// Reader of one YAML mapping. A getter returns `None` if the field is absent or null, or if it has
/// the wrong type, which is reported.
pub(super) struct FieldReader {
    path: String,
    /// The fields that have not been read, with their lines.
    remaining: BTreeMap<String, (u64, Node)>,
    /// The names that have been requested, in order.
    known: Vec<String>,
    errors: ConfigErrors,
}

impl FieldReader {
    fn new(path: String, node: &Node, errors: ConfigErrors) -> Self {
        if !matches!(node.value, yaml::Value::Map(_) | yaml::Value::Null) {
            errors.add(&path, node.position.line.into(), "must be a mapping");
        }
        let entries = node.entries().iter();
        let remaining = entries
            .map(|(key, node)| (key.name.clone(), (key.position.line.into(), node.clone())))
            .collect();
        Self {
            path,
            remaining,
            known: Vec::new(),
            errors,
        }
    }

    fn path_of(&self, name: &str) -> String {
        if self.path.is_empty() {
            name.to_owned()
        } else {
            format!("{}.{name}", self.path)
        }
    }

    /// Reports an error in the field `name`, which may be absent. `line` is 0 if there is none.
    pub(super) fn reject(&self, name: &str, line: u64, message: impl ToString) {
        self.errors.add(&self.path_of(name), line, message);
    }

    /// Removes a field. An absent one is null, at line 0.
    fn take(&mut self, name: &str) -> (u64, Node) {
        self.known.push(name.to_owned());
        self.remaining.remove(name).unwrap_or_default()
    }

    fn field<T>(
        &mut self,
        name: &str,
        convert: impl FnOnce(Value) -> Result<T, &'static str>,
    ) -> Option<Field<T>> {
        let (line, node) = self.take(name);
        if node.is_null() {
            return None;
        }
        let value = convert(node.to_json()).map_err(|error| self.reject(name, line, error));
        Some(Field {
            value: value.ok()?,
            line,
            path: self.path_of(name),
            errors: self.errors.clone(),
        })
    }

    pub(super) fn string(&mut self, name: &str) -> Option<Field<String>> {
        self.field(name, |value| match value {
            Value::String(text) if !text.trim().is_empty() => Ok(text),
            Value::Number(number) if number.is_u64() => Ok(number.to_string()),
            // Without quotes, `off` and `no` are booleans, and `1.5` is a number.
            Value::Bool(_) | Value::Number(_) => Err("must be a string; put it in quotes"),
            _ => Err("must be a non-empty string"),
        })
    }

    /// Reads a string and converts it. Reports the error and returns `None` if `parse` fails.
    pub(super) fn parse<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Option<T> {
        self.string(name)?.parse(parse)
    }

    /// Like `string`, but reports an absent field with `hint`.
    pub(super) fn required(&mut self, name: &str, hint: &str) -> Option<Field<String>> {
        let entry = self.remaining.get(name);
        if entry.is_none_or(|(_, node)| node.is_null()) {
            let line = entry.map_or(0, |(line, _)| *line);
            self.reject(name, line, format!("is missing: {hint}"));
        }
        self.string(name)
    }

    pub(super) fn number(&mut self, name: &str) -> Option<Field<u64>> {
        self.field(name, |value| {
            value.as_u64().ok_or("must be an integer, 0 or more")
        })
    }

    pub(super) fn boolean(&mut self, name: &str) -> Option<bool> {
        let convert = |value: Value| value.as_bool().ok_or("must be `true` or `false`");
        Some(self.field(name, convert)?.value)
    }

    pub(super) fn strings(&mut self, name: &str) -> Option<Field<Vec<String>>> {
        let list = self.field(name, |value| match value {
            Value::Array(items) => Ok(items),
            _ => Err("must be a list"),
        })?;
        let value = list.parse_each(|item| match item {
            Value::String(text) if !text.trim().is_empty() => Ok(text.clone()),
            _ => Err("must be a non-empty string".to_owned()),
        });
        Some(Field {
            value,
            line: list.line,
            path: list.path,
            errors: list.errors,
        })
    }

    /// Reads a map of strings with arbitrary keys. Integers and booleans are converted to strings.
    pub(super) fn string_map(&mut self, name: &str) -> BTreeMap<String, String> {
        let fields = self.section(name);
        let mut strings = BTreeMap::new();
        for (name, (line, node)) in &fields.remaining {
            let text = match node.to_json() {
                Value::String(text) => text,
                Value::Number(number) if number.is_u64() => number.to_string(),
                Value::Bool(flag) => flag.to_string(),
                _ => {
                    fields.reject(name, *line, "must be a string");
                    continue;
                }
            };
            strings.insert(name.clone(), text);
        }
        strings
    }

    /// Returns a reader for a nested mapping, which is empty if the field is absent.
    pub(super) fn section(&mut self, name: &str) -> Self {
        let (_, node) = self.take(name);
        Self::new(self.path_of(name), &node, self.errors.clone())
    }

    /// Like `section`, but returns `None` if the mapping is absent or empty.
    pub(super) fn optional_section(&mut self, name: &str) -> Option<Self> {
        Some(self.section(name)).filter(|fields| !fields.remaining.is_empty())
    }

    /// Reports every unread field as unknown.
    pub(super) fn finish(self) {
        let known = self.known.join(", ");
        for (name, (line, _)) in &self.remaining {
            let message = format!("is not a known field; known fields: {known}");
            self.reject(name, *line, message);
        }
    }
}
