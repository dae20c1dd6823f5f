//! Minimal edits to a YAML or JSON text that preserve its formatting.

use std::ops::Range;

use xds_api::yaml::{Node, Style};

/// A set of non-overlapping text replacements.
pub(super) struct TextEdits<'a> {
    text: &'a str,
    changes: Vec<(Range<usize>, String)>,
}

impl<'a> TextEdits<'a> {
    pub(super) const fn new(text: &'a str) -> TextEdits<'a> {
        TextEdits {
            text,
            changes: Vec::new(),
        }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    pub(super) fn apply(mut self) -> String {
        self.changes.sort_by_key(|(range, _)| range.start);
        let mut result = String::with_capacity(self.text.len() + 64 * self.changes.len());
        let mut copied = 0;
        for (range, new) in self.changes {
            result.push_str(&self.text[copied..range.start]);
            result.push_str(&new);
            copied = range.end;
        }
        result + &self.text[copied..]
    }

    /// Inserts `value`, nested under the keys of `path`, as the first entry of a map.
    pub(super) fn add(&mut self, map: &Node, path: &[&str], value: &str) {
        let Some((first, _)) = map.entries().first() else {
            let inside = map.span.range().start + 1;
            return self.push(inside..inside, flow(path, value));
        };
        let at = first.entry.range().start;
        let (before, starts_line) = self.line_prefix(at);
        let column = before.chars().count();
        let new = match (map.style == Style::Flow, starts_line) {
            (true, true) => format!("{},{}{before}", flow(path, value), self.newline()),
            (true, false) => format!("{}, ", flow(path, value)),
            (false, _) => self.block(path, value, column),
        };
        self.push(at..at, new);
    }

    /// Replaces the value of an entry with `value`, nested under the keys of `path`.
    pub(super) fn replace(&mut self, old: &Node, path: &[&str], value: &str) {
        let new = if path.is_empty() {
            value.to_owned()
        } else {
            format!("{{{}}}", flow(path, value))
        };
        let bytes = old.span.range();
        if !bytes.is_empty() {
            let quoted = self.text[bytes.clone()].starts_with('"') && path.is_empty();
            let new = if quoted { format!("\"{new}\"") } else { new };
            return self.push(bytes, new);
        }
        // The value is empty, and its span is at the end of the key.
        let rest = &self.text[bytes.end..];
        let colon = bytes.end + rest.find(':').map_or(0, |length| length + 1);
        self.push(colon..colon, format!(" {new}"));
    }

    /// Removes an entry from a map.
    pub(super) fn remove(&mut self, map: &Node, index: usize) {
        let entries = map.entries();
        let entry = entries[index].0.entry.range();
        let (before, starts_line) = self.line_prefix(entry.start);
        let next = entries
            .get(index + 1)
            .map(|(next, _)| next.entry.range().start);
        let range = if starts_line && map.style != Style::Flow {
            // Remove the entry's whole lines, including a trailing comment.
            let rest = &self.text[entry.end..];
            let line = rest.find('\n').map_or(rest.len(), |length| length + 1);
            entry.start - before.len()..entry.end + line
        } else if let Some(next) = next {
            entry.start..next
        } else if let Some(previous) = index.checked_sub(1) {
            entries[previous].0.entry.range().end..entry.end
        } else {
            entry
        };
        self.push(range, String::new());
    }

    /// Returns the line ending of the first line.
    fn newline(&self) -> &'static str {
        let first = self.text.split_inclusive('\n').next();
        if first.is_some_and(|line| line.ends_with("\r\n")) {
            "\r\n"
        } else {
            "\n"
        }
    }

    /// Replaces a range of bytes.
    pub(super) fn push(&mut self, range: Range<usize>, new: String) {
        self.changes.push((range, new));
    }

    /// Returns the text before an offset on its line, and whether that is only whitespace.
    fn line_prefix(&self, at: usize) -> (&'a str, bool) {
        let start = self.text[..at].rfind('\n').map_or(0, |newline| newline + 1);
        let before = &self.text[start..at];
        (before, before.trim().is_empty())
    }

    /// Formats a block-style entry at `column`, followed by the indentation of the next entry.
    fn block(&self, path: &[&str], value: &str, column: usize) -> String {
        let mut lines = String::new();
        for (depth, name) in path.iter().enumerate() {
            let end = if depth + 1 == path.len() {
                format!(" {value}")
            } else {
                String::new()
            };
            let next = if end.is_empty() {
                column + 2 * (depth + 1)
            } else {
                column
            };
            lines += &format!("{name}:{end}{}{}", self.newline(), " ".repeat(next));
        }
        lines
    }
}

/// Formats an entry in JSON syntax, which is also valid YAML flow style.
fn flow(path: &[&str], value: &str) -> String {
    match path {
        [] => format!("\"{value}\""),
        [name] => format!("\"{name}\": \"{value}\""),
        [name, rest @ ..] => format!("\"{name}\": {{{}}}", flow(rest, value)),
    }
}
