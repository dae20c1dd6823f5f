//! Configuration validation errors, which are collected and reported together.

use std::cell::RefCell;
use std::fmt;

/// A validation error in one field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldError {
    /// The field's path, for example `workload.ports[0].port`.
    pub path: String,
    /// The error and how to fix it.
    pub message: String,
}

impl fmt::Display for FieldError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            write!(out, "{}", self.message)
        } else {
            write!(out, "{}: {}", self.path, self.message)
        }
    }
}

/// An invalid configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidConfig {
    /// All errors, in field order.
    pub errors: Vec<FieldError>,
}

impl fmt::Display for InvalidConfig {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, error) in self.errors.iter().enumerate() {
            if index > 0 {
                writeln!(out)?;
            }
            write!(out, "{error}")?;
        }
        Ok(())
    }
}

impl std::error::Error for InvalidConfig {}

impl InvalidConfig {
    pub(super) fn single(path: &str, message: impl Into<String>) -> Self {
        let (path, message) = (path.to_owned(), message.into());
        Self {
            errors: vec![FieldError { path, message }],
        }
    }
}

/// The collector that field readers add errors to.
#[derive(Debug, Default)]
pub(super) struct ConfigErrors {
    errors: RefCell<Vec<FieldError>>,
}

impl ConfigErrors {
    pub(super) fn add(&self, path: impl Into<String>, message: impl Into<String>) {
        self.errors.borrow_mut().push(FieldError {
            path: path.into(),
            message: message.into(),
        });
    }

    pub(super) fn into_result<T>(self, value: Option<T>) -> Result<T, InvalidConfig> {
        let errors = self.errors.into_inner();
        match value {
            Some(value) if errors.is_empty() => Ok(value),
            _ => Err(InvalidConfig { errors }),
        }
    }
}
