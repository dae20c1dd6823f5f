//! A configured value with its position, and the errors that are reported against it.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use serde_json::Value;
use xds_api::yaml::{self, Node};

/// A validation error in a configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldError {
    /// The field's path, such as `listen.xds`. Empty if the error concerns the whole file.
    pub path: String,
    /// 1-based, or 0 if the error has no position.
    pub line: u64,
    /// The problem and how to fix it.
    pub message: String,
}

impl fmt::Display for FieldError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line > 0 {
            write!(out, "line {}: ", self.line)?;
        }
        if !self.path.is_empty() {
            write!(out, "{}: ", self.path)?;
        }
        out.write_str(&self.message)
    }
}

/// A program's wording of the errors that concern the structure of its file.
#[derive(Debug, Clone, Copy)]
pub struct Wording {
    /// The error for an unknown field. The list of known fields follows it.
    pub unknown_field: &'static str,
    /// The error for a value that is not a boolean.
    pub not_boolean: &'static str,
    /// Words the error for a value of another type, given types such as `a list`.
    pub wrong_type: fn(expected: &str, found: &str) -> String,
}

/// The validation errors of one file, shared by its readers and fields.
#[derive(Debug)]
pub(super) struct ConfigErrors {
    pub(super) wording: Wording,
    pub(super) found: RefCell<Vec<FieldError>>,
}

impl ConfigErrors {
    pub(super) fn add(&self, path: String, line: u64, message: impl ToString) {
        let message = message.to_string();
        self.found.borrow_mut().push(FieldError {
            path,
            line,
            message,
        });
    }
}

/// A configured value, against which errors can be reported.
#[derive(Debug)]
pub struct Field<T> {
    /// The value.
    pub value: T,
    /// The line of the field's key, or 0 if the field is absent.
    pub line: u64,
    pub(super) path: String,
    pub(super) errors: Rc<ConfigErrors>,
}

impl<T> Field<T> {
    /// Reports an error in this field.
    pub fn reject(&self, message: impl ToString) {
        self.errors.add(self.path.clone(), self.line, message);
    }

    /// Returns this field with a converted value, or reports why there is none.
    pub(super) fn convert<U>(&self, result: Result<U, impl ToString>) -> Option<Field<U>> {
        let value = result.map_err(|error| self.reject(error)).ok()?;
        Some(self.with(value))
    }

    pub(super) fn with<U>(&self, value: U) -> Field<U> {
        Field {
            value,
            line: self.line,
            path: self.path.clone(),
            errors: Rc::clone(&self.errors),
        }
    }

    fn item<U>(&self, index: usize, value: U) -> Field<U> {
        Field {
            path: format!("{}[{index}]", self.path),
            ..self.with(value)
        }
    }
}

impl Field<String> {
    /// Converts the value. Reports the error and returns `None` if `parse` fails.
    pub fn parse<T>(&self, parse: impl FnOnce(&str) -> Result<T, String>) -> Option<T> {
        Some(self.convert(parse(&self.value))?.value)
    }
}

impl Field<Vec<String>> {
    /// Converts the items. Reports and omits those for which `parse` fails.
    pub fn parse_each<T>(&self, parse: impl Fn(&str) -> Result<T, String>) -> Vec<T> {
        let items = self.value.iter().enumerate();
        items
            .filter_map(|(index, text)| self.item(index, text.clone()).parse(&parse))
            .collect()
    }
}

impl Field<Node> {
    /// Returns the items of a list, or reports that the value is not one.
    pub(super) fn items(&self) -> Option<Vec<Self>> {
        let yaml::Value::List(nodes) = &self.value.value else {
            self.reject(self.wrong_type("a list"));
            return None;
        };
        let nodes = nodes.iter().cloned().enumerate();
        Some(nodes.map(|(index, node)| self.item(index, node)).collect())
    }

    /// Words the error for a value that does not have the `expected` type.
    pub(super) fn wrong_type(&self, expected: &str) -> String {
        let found = match self.value.to_json() {
            Value::Null => "null",
            Value::Bool(_) => "a boolean",
            Value::Number(_) => "a number",
            Value::String(_) => "a string",
            Value::Array(_) => "a list",
            Value::Object(_) => "a mapping",
        };
        (self.errors.wording.wrong_type)(expected, found)
    }
}
