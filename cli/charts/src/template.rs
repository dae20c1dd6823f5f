//! The subset of Go templates that Maille's charts use, so that `maille install` needs no Helm.
//!
//! Supported: actions with trimming, comments, `if`/`else if`, `with`, `range`, `define`,
//! `template`, variables, pipelines, the functions in `functions` and the methods in `files`.
//! Anything else is rejected with its position, so that a chart never renders differently than with
//! Helm. Values are JSON, and maps are iterated in key order, as in Go.

mod evaluate;
mod files;
mod functions;
mod lex;
mod limits;
mod parse;

use std::collections::BTreeMap;

use serde_json::Value;

/// A template error with its position.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}:{column}: {message}")]
pub(crate) struct TemplateError {
    /// The template's file.
    pub(crate) file: String,
    /// 1-based.
    pub(crate) line: usize,
    /// 1-based, in characters.
    pub(crate) column: usize,
    pub(crate) message: String,
}

/// An error at a byte offset, before it is resolved to a file, line and column.
#[derive(Debug)]
struct OffsetError {
    at: usize,
    message: String,
}

impl OffsetError {
    fn new(at: usize, message: impl Into<String>) -> OffsetError {
        OffsetError {
            at,
            message: message.into(),
        }
    }
}

/// A set of templates that may include each other.
#[derive(Debug, Default)]
pub(crate) struct Templates {
    files: BTreeMap<String, String>,
    definitions: BTreeMap<String, Definition>,
}

/// The body of a file, or of a `define` block.
#[derive(Debug)]
struct Definition {
    file: String,
    body: Vec<parse::Node>,
}

impl Templates {
    /// Parses a file and registers it as a template by its name. Its definitions are visible to all
    /// files.
    ///
    /// # Errors
    /// Fails if the text is not a template in the supported subset.
    pub(crate) fn add(&mut self, file: &str, text: &str) -> Result<(), TemplateError> {
        self.files.insert(file.to_owned(), text.to_owned());
        let parsed = lex::tokenize(text).and_then(|tokens| parse::parse_file(tokens, text.len()));
        let parsed = parsed.map_err(|error| self.locate(file, error))?;
        let root = std::iter::once((file.to_owned(), parsed.body));
        for (name, body) in root.chain(parsed.defined) {
            let file = file.to_owned();
            self.definitions.insert(name, Definition { file, body });
        }
        Ok(())
    }

    /// Renders a template by name, with `data` as its dot. Fails if a value has an unexpected type.
    pub(crate) fn render(&self, name: &str, data: &Value) -> Result<String, TemplateError> {
        evaluate::render(self, name, data)
    }

    fn locate(&self, file: &str, error: OffsetError) -> TemplateError {
        let text = self.files.get(file).map_or("", String::as_str);
        let before = text.get(..error.at).unwrap_or(text);
        let line = before.rsplit('\n').next().unwrap_or_default();
        TemplateError {
            file: file.to_owned(),
            line: before.matches('\n').count() + 1,
            column: line.chars().count() + 1,
            message: error.message,
        }
    }
}

#[cfg(test)]
mod tests;
