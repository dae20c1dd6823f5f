//! Prints a list of any length, a page at a time.

use serde::Serialize;

use super::{Format, Printer, Rows, print_data};
use crate::failure::Outcome;

/// Enough items to settle the widths of a table's columns, in a few hundred kilobytes.
const PAGE_ITEMS: usize = 256;
const COLUMN_GAP: usize = 2;

/// A list that is being printed. The output is one table, one JSON array or one YAML sequence.
///
/// A column widens when a later page needs that. A JSONPath template may refer to any item, so
/// only that format holds the whole list.
#[derive(Debug)]
pub struct ListPrinter<T> {
    printer: Printer,
    rows: fn(&[T]) -> Rows,
    page: Vec<T>,
    has_printed: bool,
    widths: Vec<usize>,
}

impl<T: Serialize> ListPrinter<T> {
    /// Starts a list. `rows` converts items to the rows of its table.
    pub fn new(printer: Printer, rows: fn(&[T]) -> Rows) -> Self {
        Self {
            printer,
            rows,
            page: Vec::new(),
            has_printed: false,
            widths: Vec::new(),
        }
    }

    /// Adds an item, and prints the page if it is full.
    pub fn push(&mut self, item: T) -> Outcome {
        let text = self.add(item)?;
        if text.is_empty() {
            return Ok(());
        }
        print_data(&text)
    }

    /// Prints the rest. Without this call, a JSON array stays open, so that no reader accepts it.
    pub fn finish(self) -> Outcome {
        print_data(&self.close()?)
    }

    /// Adds an item, and returns the text that is due.
    fn add(&mut self, item: T) -> Outcome<String> {
        let is_paged = !matches!(self.printer.format, Format::JsonPath(_));
        let text = if is_paged && self.page.len() == PAGE_ITEMS {
            self.take_page()?
        } else {
            String::new()
        };
        self.page.push(item);
        Ok(text)
    }

    fn close(mut self) -> Outcome<String> {
        if self.printer.is_structured() && !self.has_printed {
            return self.printer.render(&self.page);
        }
        let mut text = self.take_page()?;
        if self.printer.format == Format::Json {
            text += "\n]\n";
        }
        Ok(text)
    }

    fn take_page(&mut self) -> Outcome<String> {
        let text = match self.printer.format {
            Format::Json => {
                let array = self.printer.render(&self.page)?;
                let items = array.trim_start_matches('[').trim_end_matches("\n]\n");
                let opening = if self.has_printed { ',' } else { '[' };
                format!("{opening}{items}")
            }
            Format::Yaml | Format::JsonPath(_) => self.printer.render(&self.page)?,
            Format::Name => (self.rows)(&self.page).names(),
            Format::Table | Format::Wide => self.table(),
        };
        self.page.clear();
        self.has_printed = true;
        Ok(text)
    }

    fn table(&mut self) -> String {
        let Rows { columns, rows } = (self.rows)(&self.page);
        let titles = Vec::from_iter(columns.iter().map(|column| column.title.to_uppercase()));
        self.widths.resize(columns.len(), 0);
        for row in rows.iter().chain([&titles]) {
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = cell.chars().count().max(*width);
            }
        }

        let header = (self.printer.headers && !self.has_printed).then_some(&titles);
        let mut text = String::new();
        for row in header.into_iter().chain(&rows) {
            let mut line = String::new();
            for ((cell, column), width) in row.iter().zip(&columns).zip(&self.widths) {
                if !column.wide || self.printer.format == Format::Wide {
                    let padded = width + COLUMN_GAP;
                    line += &format!("{cell:padded$}");
                }
            }
            text += line.trim_end();
            text.push('\n');
        }
        text
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::{Value, json};

    use super::*;

    fn rows(items: &[Value]) -> Rows {
        let mut rows = Rows::new(["number", "name"]).wide(["tags"]);
        for item in items {
            rows.push(["number", "name", "tags"].map(|key| item[key].to_string()));
        }
        rows
    }

    #[test]
    fn pages_add_up_to_the_output_of_the_whole_list() {
        let item = |number| json!({"number": number, "name": "a\n]\n", "tags": ["x"]});
        for count in [0, 1, PAGE_ITEMS, PAGE_ITEMS + 1, 3 * PAGE_ITEMS] {
            let items = Vec::from_iter((0..count).map(item));
            for format in [Format::Table, Format::Wide, Format::Json, Format::Yaml] {
                for headers in [true, false] {
                    let printer = Printer::new(format).with_headers(headers);
                    let mut list = ListPrinter::new(printer, rows);
                    let mut text = String::new();
                    for item in &items {
                        text += &list.add(item.clone()).unwrap();
                        assert!(list.page.len() <= PAGE_ITEMS);
                    }
                    text += &list.close().unwrap();
                    let expected = if printer.is_structured() {
                        printer.render(&items).unwrap()
                    } else {
                        printer.table(&rows(&items))
                    };
                    assert_eq!(text, expected, "{count} items as {format:?}");
                }
            }
        }
    }
}
