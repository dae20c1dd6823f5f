//! The table of costs, and the verdict on each row.

use crate::measure::Cost;
use crate::row::Scope;

/// A column of the table.
struct Column {
    title: &'static str,
    figure: fn(&Cost) -> f64,
    /// A smaller figure counts as this one in a ratio, which would otherwise be noise.
    resolution: f64,
}

const COLUMNS: [Column; 4] = [
    Column {
        title: "CLI, ms",
        figure: |cost| cost.cli.cpu.as_secs_f64() * 1e3,
        resolution: 2.0,
    },
    Column {
        title: "CLI, MiB",
        figure: |cost| cost.cli.kib as f64 / 1024.0,
        resolution: 1.0,
    },
    Column {
        title: "controller, ms",
        figure: |cost| cost.controller.cpu.as_secs_f64() * 1e3,
        resolution: 2.0,
    },
    Column {
        title: "controller, MiB",
        figure: |cost| cost.controller.kib as f64 / 1024.0,
        resolution: 1.0,
    },
];

impl Column {
    fn median(&self, costs: &[Cost]) -> f64 {
        let mut figures = Vec::from_iter(costs.iter().map(self.figure));
        figures.sort_by(f64::total_cmp);
        figures[figures.len() / 2]
    }
}

pub(crate) fn print_titles() {
    print_line(&COLUMNS.map(|column| column.title.to_owned()), "limit", "");
}

/// Prints the medians at both sizes and their ratios. Returns the ratios that exceed the limit.
pub(crate) fn print_row(name: &str, scope: Scope, small: &[Cost], large: &[Cost]) -> Vec<String> {
    let mut cells = Vec::new();
    let mut excesses = Vec::new();
    for column in &COLUMNS {
        let small = column.median(small);
        let large = column.median(large);
        let ratio = large.max(column.resolution) / small.max(column.resolution);
        cells.push(format!("{small:.1} {large:>7.1} {ratio:>5.1}x"));
        if ratio > scope.limit() {
            excesses.push(format!("{ratio:.1} times the cost ({})", column.title));
        }
    }
    let verdict = if excesses.is_empty() { "" } else { "over " };
    print_line(&cells, &format!("{verdict}{}x", scope.limit()), name);
    excesses
}

fn print_line(cells: &[String], limit: &str, name: &str) {
    for cell in cells {
        print!("{cell:>22} |");
    }
    println!("{limit:>9} | {name}");
}
