//! The parser of manifests, chart values and configuration files.
//!
//! [`parse`] turns [text](super::text) into documents. JSON is read as YAML. Scalars resolve as in
//! `kubectl` and Helm. A [`Budget`] bounds the memory of all documents of one input together, with
//! their aliases expanded.
//!
//! Errors give a position and never quote a value, because files may contain secrets.

mod budget;
mod documents;
mod error;
mod loader;
mod node;
mod scalar;

pub use budget::{Budget, MAX_DEPTH, MAX_MEMORY_BYTES};
pub use documents::{Document, Documents, parse, parse_one};
pub use error::{Error, ErrorKind};
pub use node::{Key, Node, Position, Span, Style, Value};

#[cfg(test)]
mod tests;
