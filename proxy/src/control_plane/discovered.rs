//! Which controllers there are, as they say themselves, in memory and in a file.

use crate::config::HostPort;
use crate::files::{self, Format};
use std::error::Error;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::task::spawn_blocking;
use tracing::warn;

/// A line for each.
const MEMBERS: Format = Format {
    magic: *b"MAILLEME",
    version: 1,
};

/// What was heard last.
#[derive(Debug, Default)]
pub(super) struct Told {
    file: Option<PathBuf>,
    last: Mutex<Last>,
}

#[derive(Debug, Default)]
struct Last {
    members: Vec<HostPort>,
    /// Whether the one that said so was reached by what it calls itself.
    reached: bool,
    /// Whether the file has these members.
    stored: bool,
    /// Whether the disk is busy with some.
    storing: bool,
}

impl Told {
    /// Begins with what the file has.
    pub(super) fn kept_in(file: PathBuf) -> Self {
        let text = files::read(&file, MEMBERS).unwrap_or_else(|error| {
            let error = &error as &dyn Error;
            warn!(
                error,
                "cannot read the saved list of controllers; using only the configured ones"
            );
            None
        });
        let stored = text.is_some();
        let text = String::from_utf8(text.unwrap_or_default()).unwrap_or_default();
        let last = Last {
            members: text.lines().filter_map(|one| one.parse().ok()).collect(),
            stored,
            ..Last::default()
        };
        Self {
            file: Some(file),
            last: Mutex::new(last),
        }
    }

    fn locked(&self) -> MutexGuard<'_, Last> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The members, and whether one was reached by what it calls itself.
    pub(super) fn members(&self) -> (Vec<HostPort>, bool) {
        let last = self.locked();
        (last.members.clone(), last.reached)
    }

    /// Takes them in. They are stored where they are others than before, or the disk has not taken them so far: that may take seconds, and nothing waits for it.
    pub(super) fn hear(self: &Arc<Self>, members: &[String], by: &HostPort) {
        let members: Vec<HostPort> = members.iter().filter_map(|one| one.parse().ok()).collect();
        // Pods say nothing, nor do controllers of an earlier version.
        if members.is_empty() {
            return;
        }
        let mut last = self.locked();
        last.reached = members.contains(by);
        let is_new = members != last.members;
        last.stored &= !is_new;
        last.members.clone_from(&members);
        // Those that come while others are being stored wait for a later answer.
        if last.stored || last.storing {
            return;
        }
        let Some(file) = self.file.clone() else {
            return;
        };
        last.storing = true;
        let told = Arc::clone(self);
        spawn_blocking(move || {
            let lines: Vec<String> = members.iter().map(ToString::to_string).collect();
            let written = files::write(&file, MEMBERS, lines.join("\n").as_bytes());
            let mut last = told.locked();
            last.storing = false;
            last.stored = written.is_ok() && last.members == members;
            if let Err(error) = written
                && is_new
            {
                let error = &error as &dyn Error;
                warn!(error, "cannot save the list of controllers");
            }
        });
    }
}
