//! Validation errors and warnings, with their source positions.

use std::fmt;

use super::node::Position;

/// The limit on errors, and on warnings, per input. More would not help, and each takes memory.
pub const MAX_PROBLEMS: usize = 1_000;
/// The length limit of a message, a path or a file name. All three can quote input of any length.
const MAX_TEXT_BYTES: usize = 1_024;

/// Cuts the middle out of an overlong text, which keeps the advice at the end of a message.
pub(super) fn truncate_middle(text: String) -> String {
    if text.len() <= MAX_TEXT_BYTES {
        return text;
    }
    let head = text.floor_char_boundary(MAX_TEXT_BYTES / 2);
    let tail = text.ceil_char_boundary(text.len() - MAX_TEXT_BYTES / 2);
    format!("{}…{}", &text[..head], &text[tail..])
}

/// A validation error, or a warning about input that is probably unintended.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ManifestProblem {
    /// The file's name as the user gave it.
    pub file: String,
    /// The position in the file. Line 0 means that there is none.
    pub position: Position,
    /// The field's path, for example `spec.rules[0].backendRefs[1].weight`; may be empty.
    pub path: String,
    /// A description of the problem and its fix.
    pub message: String,
}

impl fmt::Display for ManifestProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        if self.position.line > 0 {
            write!(f, ":{}:{}", self.position.line, self.position.column)?;
        }
        if self.path.is_empty() {
            write!(f, ": {}", self.message)
        } else {
            write!(f, ": {}: {}", self.path, self.message)
        }
    }
}

/// The errors and warnings of one document, without a file name yet.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) errors: Vec<Finding>,
    pub(super) warnings: Vec<Finding>,
    /// Whether the number and the length of the findings are limited.
    is_bounded: bool,
}

/// A problem in one document.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) position: Position,
    pub(super) path: String,
    pub(super) message: String,
}

impl Finding {
    pub(super) fn in_file(self, file: &str) -> ManifestProblem {
        ManifestProblem {
            file: file.to_owned(),
            position: self.position,
            path: self.path,
            message: self.message,
        }
    }
}

impl Findings {
    /// Returns a collector for the text of a request. Objects from Kubernetes need no bounds,
    /// because the API server limits their size.
    pub(super) fn bounded() -> Self {
        Self {
            is_bounded: true,
            ..Self::default()
        }
    }

    pub(super) fn error(
        &mut self,
        position: Position,
        path: impl Into<String>,
        message: impl Into<String>,
    ) {
        let finding = Finding {
            position,
            path: path.into(),
            message: message.into(),
        };
        record(&mut self.errors, finding, self.is_bounded);
    }

    pub(super) fn warning(
        &mut self,
        position: Position,
        path: impl Into<String>,
        message: impl Into<String>,
    ) {
        let finding = Finding {
            position,
            path: path.into(),
            message: message.into(),
        };
        record(&mut self.warnings, finding, self.is_bounded);
    }
}

fn record(findings: &mut Vec<Finding>, finding: Finding, is_bounded: bool) {
    if !is_bounded {
        findings.push(finding);
    } else if findings.len() < MAX_PROBLEMS {
        findings.push(Finding {
            position: finding.position,
            path: truncate_middle(finding.path),
            message: truncate_middle(finding.message),
        });
    }
}
