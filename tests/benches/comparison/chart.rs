//! The bar charts of the performance page, as SVG.

use std::fmt::Write;
use std::path::Path;

use anyhow::Context;

use super::table::Row;

/// A product's name in the chart, its colour, and its contenders. The best of them counts.
const PRODUCTS: [(&str, &str, &[&str]); 4] = [
    ("Maille", "#0b6bcb", &["maille"]),
    ("HAProxy", "#7d8791", &["haproxy", "haproxy-h2"]),
    ("nginx", "#7d8791", &["nginx"]),
    ("Envoy", "#c3c9d0", &["envoy", "envoy-h2"]),
];
const WIDTH: usize = 720;
const MARGIN: usize = 12;
/// The left edge of the bars, after the names of the cases.
const BAR_START: usize = 120;
/// The length of a case's longest bar, which leaves space for its label.
const MAX_BAR: f64 = 460.0;
const LINE_HEIGHT: usize = 16;
/// The space between two cases.
const GAP: usize = 10;

/// The rows under one heading.
pub(super) struct Section {
    pub(super) title: &'static str,
    pub(super) rows: Vec<Row>,
}

/// Draws a group of bars for each row. Each group has its own scale.
pub(super) fn write(path: &Path, sections: &[Section]) -> anyhow::Result<()> {
    let (mut shapes, mut y) = (String::new(), MARGIN);
    for Section { title, rows } in sections {
        text(&mut shapes, MARGIN as f64, y, "bold", title)?;
        y += LINE_HEIGHT + GAP;
        for row in rows {
            y = draw_row(&mut shapes, y, row)? + GAP;
        }
    }
    let svg = format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {y}" width="{WIDTH}"
  font-family="sans-serif" font-size="12" fill="#1f2328">
<rect width="100%" height="100%" fill="white"/>
{shapes}</svg>
"##
    );
    std::fs::write(path, svg).with_context(|| format!("writing {}", path.display()))
}

/// Draws the bars from `y` down, and returns their lower edge.
fn draw_row(shapes: &mut String, mut y: usize, row: &Row) -> anyhow::Result<usize> {
    let mut bars = Vec::new();
    for (product, colour, contenders) in PRODUCTS {
        let medians = contenders.iter().filter_map(|name| row.medians.get(name));
        let best = medians.copied().reduce(f64::min);
        bars.extend(best.map(|micros| (product, colour, micros)));
    }
    let longest = bars.iter().map(|(.., micros)| *micros).fold(0.0, f64::max);
    text(shapes, MARGIN as f64, y, "normal", row.case)?;
    for (product, colour, micros) in bars {
        let (width, height) = (MAX_BAR * micros / longest, LINE_HEIGHT - 2);
        writeln!(
            shapes,
            r#"<rect x="{BAR_START}" y="{y}" width="{width:.0}" height="{height}" fill="{colour}"/>"#
        )?;
        let label = format!("{product}, {micros:.0} µs");
        text(shapes, (BAR_START + 6) as f64 + width, y, "normal", &label)?;
        y += LINE_HEIGHT;
    }
    Ok(y)
}

/// Writes one line whose upper edge is at `y`.
fn text(shapes: &mut String, x: f64, y: usize, weight: &str, content: &str) -> std::fmt::Result {
    let baseline = y + LINE_HEIGHT * 3 / 4;
    writeln!(
        shapes,
        r#"<text x="{x:.0}" y="{baseline}" font-weight="{weight}">{content}</text>"#
    )
}
