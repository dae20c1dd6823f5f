//! Turns the configuration file into a value, or into all its errors.

use std::path::Path;

use maille_process::config::{self, FieldError, FieldReader, Wording};
use xds_api::yaml;

use super::ConfigError;

const WORDING: Wording = Wording {
    unknown_field: "is not a known field; known fields:",
    not_boolean: "must be `true` or `false`",
    wrong_type: |expected, _| format!("must be {expected}"),
};

/// Reads the file at `path`, and converts its text with `resolve`.
pub(super) fn load<T>(
    path: &Path,
    resolve: impl FnOnce(&str) -> Result<T, Vec<FieldError>>,
) -> Result<T, ConfigError> {
    let path = path.to_owned();
    match xds_api::text::read(&path) {
        Ok(text) => resolve(&text).map_err(|errors| ConfigError::Invalid { path, errors }),
        Err(source) => Err(ConfigError::Read { path, source }),
    }
}

/// Parses `text` and runs `read` on it. Returns the result, or all errors sorted by line.
pub(super) fn read_document<T>(
    text: &str,
    read: impl FnOnce(FieldReader) -> Option<T>,
) -> Result<T, Vec<FieldError>> {
    let root = yaml::parse_one(text).map_err(|error| {
        vec![FieldError {
            path: String::new(),
            line: error.position.line.into(),
            message: format!("is not valid YAML: {}", error.kind),
        }]
    })?;
    config::read(root, WORDING, read).map_err(|mut errors| {
        errors.sort_by_key(|error| (error.line, error.path.clone()));
        errors
    })
}
