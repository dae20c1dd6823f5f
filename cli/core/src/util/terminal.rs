//! The full-screen terminal of `maille dev` and `maille top`.

use std::time::Duration;

use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyModifiers};
use ratatui::{DefaultTerminal, Frame};

use crate::failure::{FailureContext, Outcome};

/// The terminal in raw mode. Dropping this restores it, even if a signal stops the command.
#[derive(Debug)]
pub struct Screen(DefaultTerminal);

impl Screen {
    pub fn open() -> Outcome<Self> {
        ratatui::try_init()
            .map(Self)
            .context("cannot open the terminal")
    }

    pub fn draw(&mut self, render: impl FnOnce(&mut Frame<'_>)) -> Outcome {
        self.0
            .draw(render)
            .map(drop)
            .context("cannot draw on the terminal")
    }

    /// Returns the next key that was pressed, without waiting.
    pub fn next_key(&mut self) -> Outcome<Option<KeyEvent>> {
        while event::poll(Duration::ZERO).context("cannot read from the terminal")? {
            if let Event::Key(key) = event::read().context("cannot read from the terminal")? {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

/// Returns whether a key is `q`, Escape or Ctrl-C, which raw mode does not turn into a signal.
pub fn is_quit(key: KeyEvent) -> bool {
    let is_interrupt =
        key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    is_interrupt || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc)
}
