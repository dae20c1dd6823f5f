//! Draws `maille top` in the terminal, and handles its keys.

use std::time::Duration;

use cli_core::failure::Outcome;
use cli_core::printer::{one_line, pluralize};
use cli_core::util::terminal::{Screen, is_quit};
use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::{Row, Table};

use super::table::{COLUMNS, Order, TopTable};
use crate::commands::observe::tap::TapSession;

/// Short enough to respond to keys, and long enough to use little CPU.
const FRAME_INTERVAL: Duration = Duration::from_millis(200);

/// Shows the table until the user quits or the tap ends.
pub(super) async fn show(session: &mut TapSession, table: &mut TopTable) -> Outcome {
    session.silence();
    let (mut screen, mut order) = (Screen::open()?, Order::Count);
    let mut frames = tokio::time::interval(FRAME_INTERVAL);
    loop {
        tokio::select! {
            response = session.next() => match response? {
                Some(response) => table.add(response),
                None => return Ok(()),
            },
            _ = frames.tick() => {
                while let Some(key) = screen.next_key()? {
                    order = match key.code {
                        _ if is_quit(key) => return Ok(()),
                        KeyCode::Char('c') => Order::Count,
                        KeyCode::Char('e') => Order::Errors,
                        KeyCode::Char('l') => Order::Latency,
                        _ => order,
                    };
                }
                screen.draw(|frame| draw(frame, table, order, session.attached()))?;
            }
        }
    }
}

fn draw(frame: &mut Frame<'_>, table: &TopTable, order: Order, sidecars: usize) {
    let [body, footer] =
        Layout::vertical([Constraint::Fill(1), Constraint::Length(1)]).areas(frame.area());
    let sorted = table.sorted(order);
    let visible = sorted.iter().take(body.height.into());
    let cells: Vec<_> = visible
        .map(|row| row.cells().map(|cell| one_line(&cell)))
        .collect();
    let width = |(index, title): (usize, &str)| {
        let widest = cells.iter().map(|row| row[index].chars().count()).max();
        let width = u16::try_from(widest.unwrap_or(0).max(title.len())).unwrap_or(u16::MAX);
        // The names and the errors give way when the terminal is narrow.
        if (1..=3).contains(&index) || title == "errors" {
            Constraint::Max(width)
        } else {
            Constraint::Length(width)
        }
    };
    let widths: Vec<_> = COLUMNS.into_iter().enumerate().map(width).collect();
    let header = Row::new(COLUMNS.map(str::to_uppercase)).bold();
    let rows = Table::new(cells.into_iter().map(Row::new), widths);
    frame.render_widget(rows.header(header).column_spacing(2), body);
    let help = format!(
        "{}, sorted by {}.  c count  e errors  l latency  q quit",
        pluralize(sidecars, "sidecar", "sidecars"),
        format!("{order:?}").to_lowercase()
    );
    let warning = table.warnings().next().map(|warning| one_line(warning));
    frame.render_widget(Line::from(warning.unwrap_or(help)).reversed(), footer);
}
