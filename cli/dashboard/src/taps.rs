//! The running taps of all browser tabs. Each tab polls its own, under an ID that it has chosen.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use cli_core::failure::Outcome;
use maud::Html;

use super::location::Location;
use super::pages::RunningTap;
use super::source::Source;

/// A tap that is not polled for this long belongs to a closed tab.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The taps between two polls, with the end of the last. The controllers limit their number.
#[derive(Default)]
pub(super) struct Taps(RefCell<HashMap<String, (RunningTap, Instant)>>);

impl Taps {
    /// Polls a tap, and starts it first if it is not running. The poll owns the tap meanwhile, so a
    /// browser stops a tap by aborting its poll.
    pub(super) async fn poll(&self, location: &Location, source: &Source) -> Outcome<Html> {
        let id = location.get("id");
        let running = self.0.borrow_mut().remove(id);
        let tap = match running {
            Some((tap, _)) => tap,
            None => RunningTap::start(&location.clone().with("id", ""), source).await?,
        };
        let (html, tap) = tap.poll().await;
        if let Some(tap) = tap {
            let entry = (tap, Instant::now());
            self.0.borrow_mut().insert(id.to_owned(), entry);
        }
        Ok(html)
    }

    pub(super) fn stop_idle(&self) {
        let mut taps = self.0.borrow_mut();
        taps.retain(|_, (_, polled)| polled.elapsed() < IDLE_TIMEOUT);
    }
}
