//! Output formatting. Results go to stdout as tables, JSON or YAML, and messages go to stderr.

mod format;
mod jsonpath;
mod list;

use std::borrow::Borrow;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anstream::{AutoStream, stderr, stdout};
use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;

use crate::failure::{Failure, FailureContext, Outcome};

pub use format::{Format, FormatParser};
pub use list::ListPrinter;

/// How long an operation may take before a progress message is printed.
pub(crate) const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// Whether the reader of standard output has closed it.
static OUTPUT_CLOSED: AtomicBool = AtomicBool::new(false);

/// Prints a command's results in the selected format.
#[derive(Clone, Copy, Debug)]
pub struct Printer {
    format: Format,
    headers: bool,
}

/// A table's rows, and which of its columns only `-o wide` shows.
#[derive(Debug, Default)]
pub struct Rows {
    columns: Vec<Column>,
    rows: Vec<Vec<String>>,
}

#[derive(Debug)]
struct Column {
    title: String,
    wide: bool,
}

impl Rows {
    /// Creates a table with these columns.
    pub fn new<T: Into<String>>(columns: impl IntoIterator<Item = T>) -> Rows {
        Rows::default().with_columns(columns, false)
    }

    /// Adds columns that only `-o wide` shows.
    #[must_use]
    pub fn wide<T: Into<String>>(self, columns: impl IntoIterator<Item = T>) -> Rows {
        self.with_columns(columns, true)
    }

    fn with_columns(mut self, columns: impl IntoIterator<Item: Into<String>>, wide: bool) -> Rows {
        self.columns.extend(columns.into_iter().map(|title| Column {
            title: title.into(),
            wide,
        }));
        self
    }

    /// Adds a row with one cell per column, including wide ones. Cells may hold untrusted client
    /// text, so each is reduced to one line without control characters.
    pub fn push<T: Into<String>>(&mut self, cells: impl IntoIterator<Item = T>) {
        let cells = cells.into_iter().map(|cell| one_line(&cell.into()));
        self.rows.push(cells.collect());
    }

    /// Lists the rows as `kind/name`, from the columns with these titles.
    fn names(&self) -> String {
        let cell = |row: &[String], title: &str| {
            let at = self.columns.iter().position(|column| column.title == title);
            at.and_then(|at| row.get(at)).cloned().unwrap_or_default()
        };
        let lines = self.rows.iter();
        lines
            .map(|row| format::qualified_name(&cell(row, "kind"), &cell(row, "name")) + "\n")
            .collect()
    }

    /// Renders the table as text.
    pub fn render(&self, wide: bool) -> String {
        let is_shown = |index: usize| {
            self.columns
                .get(index)
                .is_none_or(|column| wide || !column.wide)
        };
        let mut table = Table::new();
        table
            .load_style(presets::NOTHING)
            .set_content_arrangement(ContentArrangement::Disabled);
        table.set_header(
            self.columns
                .iter()
                .filter(|column| wide || !column.wide)
                .map(|column| column.title.to_uppercase()),
        );
        for row in &self.rows {
            table.add_row(
                row.iter()
                    .enumerate()
                    .filter(|(index, _)| is_shown(*index))
                    .map(|(_, cell)| cell.clone()),
            );
        }
        for column in table.column_iter_mut() {
            column.set_padding((0, 2));
        }
        table
            .lines()
            .map(|line| line.trim_end().to_string() + "\n")
            .collect()
    }
}

impl Printer {
    pub fn new(format: Format) -> Printer {
        Printer {
            format,
            headers: true,
        }
    }

    /// Sets whether tables start with a line of column titles.
    #[must_use]
    pub fn with_headers(self, headers: bool) -> Printer {
        Printer { headers, ..self }
    }

    /// Renders rows as a table, or as names for `-o name`.
    pub fn table(self, rows: &Rows) -> String {
        if self.format == Format::Name {
            return rows.names();
        }
        let text = rows.render(self.format == Format::Wide);
        let lines = text.split_inclusive('\n');
        lines.skip(usize::from(!self.headers)).collect()
    }

    /// Returns the selected format.
    pub fn format(self) -> Format {
        self.format
    }

    /// Returns whether the format is machine-readable.
    pub fn is_structured(self) -> bool {
        matches!(
            self.format,
            Format::Json | Format::Yaml | Format::JsonPath(_)
        )
    }

    /// Prints `value` in a machine-readable format, and otherwise `rows`.
    pub fn result<T: Serialize>(self, value: &T, rows: impl FnOnce() -> Rows) -> Outcome {
        if self.is_structured() {
            print_data(&self.render(value)?)
        } else {
            print_data(&self.table(&rows()))
        }
    }

    /// Prints `value` in a machine-readable format, and otherwise `text`.
    pub fn text<T: Serialize>(self, value: &T, text: impl FnOnce() -> String) -> Outcome {
        if self.is_structured() {
            print_data(&self.render(value)?)
        } else {
            print_data(&escape_controls(&text()))
        }
    }

    /// Renders `value` in the machine-readable format.
    fn render<T: Serialize>(self, value: &T) -> Outcome<String> {
        let text = if let Format::JsonPath(template) = self.format {
            let value = serde_json::to_value(value).map_err(|error| error.to_string());
            let text = value.and_then(|value| template.render(&value));
            escape_controls(&text.map_err(|error| {
                Failure::failed(format!("cannot evaluate the JSONPath template: {error}"))
                    .hint("`-o json` shows the value that the template applies to")
            })?)
        } else if self.format == Format::Yaml {
            serde_saphyr::to_string(value).context("cannot write the result as YAML")?
        } else {
            let json = serde_json::to_string_pretty(value);
            escape_json(&json.context("cannot write the result as JSON")?) + "\n"
        };
        Ok(text)
    }
}

/// Writes to stdout. A broken pipe (`| head`) is not an error.
pub fn print_data(text: &str) -> Outcome {
    let mut out = stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {
            OUTPUT_CLOSED.store(true, Ordering::Relaxed);
            Ok(())
        }
        Err(error) => Err(Failure::failed("cannot write to standard output").caused_by(error)),
    }
}

/// Returns whether [`print_data`] has found standard output closed, so that a watch can exit.
pub fn is_output_closed() -> bool {
    OUTPUT_CLOSED.load(Ordering::Relaxed)
}

/// Prints a line to stderr, ignoring write errors.
pub fn eprint(text: &str) {
    let _ignored = writeln!(stderr().lock(), "{}", escape_controls(text));
}

/// Awaits `work`, and prints "waiting for `subject`" if it is slow.
pub async fn with_progress<T>(subject: &str, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    let early = tokio::time::timeout(PROGRESS_DELAY, work.as_mut()).await;
    if let Ok(output) = early {
        return output;
    }
    eprint(&format!("waiting for {subject}"));
    work.await
}

/// Prints a failure with the prefix `error:`, so that colour is not the only signal.
pub fn eprint_failure(failure: &Failure) {
    let mut err = AutoStream::auto(std::io::stderr());
    let failure = escape_controls(&failure.to_string());
    let _ignored = writeln!(err, "\x1b[31;1merror:\x1b[0m {failure}");
}

/// Reduces untrusted text to one line without control characters.
pub fn one_line(text: &str) -> String {
    escape_controls(&text.replace(['\n', '\t'], " "))
}

/// Escapes control characters to prevent terminal injection. Workloads control some of the text,
/// such as their names and NACK messages.
fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Escapes the control characters that JSON allows in a string, but that a terminal interprets.
pub fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        if is_unsafe(c) {
            escaped.push_str(&format!("\\u{:04x}", u32::from(c)));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

fn is_unsafe(c: char) -> bool {
    // Bidirectional overrides reorder the rest of the line.
    let is_override = matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_override || (c.is_control() && !matches!(c, '\n' | '\t'))
}

/// Formats Unix seconds as RFC 3339, or 0 as `-`.
pub fn format_time(unix_seconds: i64) -> String {
    match jiff::Timestamp::from_second(unix_seconds) {
        Ok(time) if unix_seconds != 0 => time.to_string(),
        _ => "-".to_string(),
    }
}

/// Returns `-` for an empty text, because an empty cell shifts the columns for readers and for awk.
pub fn or_dash(text: &str) -> String {
    if text.is_empty() {
        "-".to_string()
    } else {
        text.to_string()
    }
}

/// Formats a number with its noun: `1 proxy`, `2 proxies`.
pub fn pluralize(number: impl std::fmt::Display, singular: &str, plural: &str) -> String {
    let number = number.to_string();
    let noun = if number == "1" { singular } else { plural };
    format!("{number} {noun}")
}

/// Lists at most `max` of `names`, and counts the rest of the `total`: `a, b and 3 more`.
pub fn truncated_list(names: &[impl Borrow<str>], total: usize, max: usize) -> String {
    let shown = &names[..names.len().min(max)];
    match total.saturating_sub(shown.len()) {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

pub fn yes_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members() -> Rows {
        let mut rows = Rows::new(["name", "role"]).wide(["lag"]);
        rows.push(["c1", "leader", "0"]);
        rows.push(["controller-2", "voter", "12"]);
        rows
    }

    #[test]
    fn json_stays_equal_without_raw_control_characters() {
        let text = "a\u{9b}2J\u{202e}é";
        let json = escape_json(&serde_json::Value::from(text).to_string());
        assert_eq!(json, r#""a\u009b2J\u202eé""#);
        assert_eq!(
            serde_json::from_str::<String>(&json).ok().as_deref(),
            Some(text)
        );
    }

    #[test]
    fn a_table_hides_the_wide_columns() {
        assert_eq!(
            members().render(false),
            "NAME          ROLE\nc1            leader\ncontroller-2  voter\n"
        );
    }

    #[test]
    fn wide_shows_every_column() {
        assert_eq!(
            members().render(true),
            "NAME          ROLE    LAG\nc1            leader  0\ncontroller-2  voter   12\n"
        );
    }

    #[test]
    fn newline_in_a_cell_does_not_break_the_row() {
        let mut rows = Rows::new(["node", "refused"]);
        rows.push(["a", "no\nway"]);
        assert_eq!(rows.render(false), "NODE  REFUSED\na     no way\n");
    }

    #[test]
    fn control_characters_are_escaped() {
        let mut rows = Rows::new(["node", "refused"]);
        rows.push(["shop/web\x1b]0;fine\x07", "né\r\u{9b}2J"]);
        let line = r"shop/web\u{1b}]0;fine\u{7}  né\r\u{9b}2J";
        assert_eq!(rows.render(false).lines().nth(1), Some(line));
        assert_eq!(escape_controls("a\tb\n"), "a\tb\n");
    }

    #[test]
    fn only_one_is_singular() {
        let texts = [0, 1, 11].map(|number| pluralize(number, "proxy", "proxies"));
        assert_eq!(texts, ["0 proxies", "1 proxy", "11 proxies"]);
    }

    #[test]
    fn a_missing_time_is_a_dash() {
        assert_eq!(format_time(0), "-");
        assert_eq!(format_time(1_700_000_000), "2023-11-14T22:13:20Z");
    }
}
