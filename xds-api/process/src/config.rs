//! The configuration reader. Reads a YAML tree field by field, and collects all errors with their
//! paths and lines.
//!
//! A getter of [`FieldReader`] returns `None` if the field is absent or null, or if it is invalid,
//! which the getter reports. Some getters return a [`Field`], against which the caller can report
//! further errors. The others return a parsed value.

mod field;
mod reader;
mod located;
mod keyword;
mod parsed;

pub use field::{Field, FieldError, Wording};
pub use reader::{FieldReader, read};
