//! The collector of errors and warnings for cross-field validation.

use std::collections::BTreeSet;

/// Whether a problem rejects the object.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Severity {
    Error,
    Warning,
}

/// Reports the problems of one object to a function, which receives each field path and message.
pub struct ObjectValidator<'a>(pub(crate) &'a mut dyn FnMut(Severity, &str, String));

impl std::fmt::Debug for ObjectValidator<'_> {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("ObjectValidator").finish_non_exhaustive()
    }
}

impl ObjectValidator<'_> {
    pub fn error(&mut self, path: impl AsRef<str>, message: impl Into<String>) {
        self.0(Severity::Error, path.as_ref(), message.into());
    }

    pub fn warning(&mut self, path: impl AsRef<str>, message: impl Into<String>) {
        self.0(Severity::Warning, path.as_ref(), message.into());
    }

    /// Reports each item that repeats an earlier one. Items are given as (path, key).
    pub(crate) fn reject_duplicates<T: Ord>(
        &mut self,
        items: impl IntoIterator<Item = (String, T)>,
        noun: &str,
    ) {
        let mut seen = BTreeSet::new();
        for (path, item) in items {
            if !seen.insert(item) {
                self.error(path, format!("duplicate {noun}; remove one"));
            }
        }
    }
}

/// Returns the items of a list with their paths, which are `<at>.<field>[<index>]`.
pub fn items<'a, T>(at: &str, field: &str, list: &'a [T]) -> impl Iterator<Item = (String, &'a T)> {
    let numbered = list.iter().enumerate();
    numbered.map(move |(index, item)| (format!("{at}.{field}[{index}]"), item))
}
