//! Errors of parsing.

use super::{MAX_DEPTH, Position};

/// The reason why an input cannot be read, with its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {}, column {}: {kind}", position.line, position.column)]
pub struct Error {
    /// The position at which reading stopped.
    pub position: Position,
    /// The reason.
    pub kind: ErrorKind,
}

/// The reason why an input cannot be read. No message quotes a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ErrorKind {
    /// The parser's own message.
    #[error("{0}")]
    Syntax(String),
    /// The [`Budget`](super::Budget) is used up.
    #[error("the input is too large once its aliases are expanded; split it, or use fewer aliases")]
    TooLarge,
    /// The nesting exceeds [`MAX_DEPTH`].
    #[error("lists and maps are nested more than {MAX_DEPTH} levels deep; flatten them")]
    TooDeep,
    /// An alias is inside the value that it refers to.
    #[error("an alias refers to a value that contains it; remove the alias")]
    RecursiveAlias,
    /// A key is a list or a map, as in a template that was not rendered.
    #[error(
        "a key must be a string; if this is a template such as `{{{{ .x }}}}`, render it first"
    )]
    ComplexKey,
    /// The value of a merge key is not a map.
    #[error("the merge key `<<` takes a map or a list of maps")]
    InvalidMerge,
    /// A tag is unknown, or does not fit its value.
    #[error("unsupported YAML tag; put a value that starts with `!` in quotes")]
    Tag,
    /// A map has this key twice.
    #[error("duplicate key `{0}`; remove one")]
    DuplicateKey(String),
    /// A second document follows where one is expected.
    #[error("a second document starts here; remove it, or the `---` before it")]
    SeveralDocuments,
}

impl ErrorKind {
    pub(super) const fn at(self, position: Position) -> Error {
        Error {
            position,
            kind: self,
        }
    }
}
