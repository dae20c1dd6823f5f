//! A small part of Go's templates, as much as Maille's charts use, so that `maille install` renders them without Helm.
//!
//! Known: actions with trimming, comments, `if`/`else if`, `with`, `range`, `define`, `template`, variables, pipelines, and the functions listed in `functions`.
//! Everything else is refused with its position: a chart that Helm would render otherwise must not pass. Values are JSON; a map is walked in the order of its keys, as Go does.

mod evaluate;
mod functions;
mod lex;
mod limits;
mod parse;

use std::collections::BTreeMap;

use serde_json::Value;

/// What is wrong in a template, and where.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}:{line}:{column}: {message}")]
pub struct TemplateError {
    /// The template's file.
    pub file: String,
    /// From 1.
    pub line: usize,
    /// From 1, in characters.
    pub column: usize,
    /// What is wrong.
    pub message: String,
}

/// Something wrong at a byte of a text whose name is not known there.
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
pub struct Templates {
    files: BTreeMap<String, String>,
    definitions: BTreeMap<String, Definition>,
}

/// A file's own text, or what stands between `define` and `end`.
#[derive(Debug)]
struct Definition {
    file: String,
    body: Vec<parse::Node>,
}

impl Templates {
    /// Reads a file. What it defines can be included from every other; the file itself is a template by its name.
    ///
    /// # Errors
    /// The text is no template of the part that is known here.
    pub fn add(&mut self, file: &str, text: &str) -> Result<(), TemplateError> {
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

    /// Renders a template by its name, with `data` as its dot.
    ///
    /// # Errors
    /// A value is not what the template takes it for.
    pub fn render(&self, name: &str, data: &Value) -> Result<String, TemplateError> {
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
