//! Configuration validation errors, which are collected and reported together.

use maille_process::config::{FieldError, Wording};
use std::fmt;

pub(super) const WORDING: Wording = Wording {
    unknown_field: "unknown field; valid fields are:",
    not_boolean: "must be `true` or `false`, without quotes",
    wrong_type: |expected, found| format!("must be {expected}, not {found}"),
};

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
    /// Omits the errors' lines, because the configuration is often a generated argument.
    pub(super) fn new(mut errors: Vec<FieldError>) -> Self {
        for error in &mut errors {
            error.line = 0;
        }
        Self { errors }
    }

    pub(super) fn single(path: &str, message: impl Into<String>) -> Self {
        Self::new(vec![FieldError {
            path: path.to_owned(),
            line: 0,
            message: message.into(),
        }])
    }
}
