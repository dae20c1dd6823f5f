//! Which controllers there are, as they say themselves, in memory and in a file.

use crate::config::HostPort;
use crate::files::{self, FileFormat};
use std::error::Error;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::task::spawn_blocking;
use tracing::warn;

/// A line for each.
const MEMBERS_FORMAT: FileFormat = FileFormat {
    magic: *b"MAILLEME",
    version: 1,
};

/// What was heard last.
#[derive(Debug, Default)]
pub(super) struct DiscoveredControllers {
    file: Option<PathBuf>,
    state: Mutex<DiscoveryState>,
}

#[derive(Debug, Default)]
struct DiscoveryState {
    members: Vec<HostPort>,
    /// Whether the one that said so was reached by what it calls itself.
    routable: bool,
    /// Whether the file has these members.
    stored: bool,
    /// Whether the disk is busy with some.
    storing: bool,
}

impl DiscoveredControllers {
    /// Begins with what the file has.
    pub(super) fn load(file: PathBuf) -> Self {
        let text = files::read(&file, MEMBERS_FORMAT).unwrap_or_else(|error| {
            let error = &error as &dyn Error;
            warn!(
                error,
                "cannot read the saved list of controllers; using only the configured ones"
            );
            None
        });
        let stored = text.is_some();
        let text = String::from_utf8(text.unwrap_or_default()).unwrap_or_default();
        let state = DiscoveryState {
            members: text
                .lines()
                .filter_map(|entry| entry.parse().ok())
                .collect(),
            stored,
            ..DiscoveryState::default()
        };
        Self {
            file: Some(file),
            state: Mutex::new(state),
        }
    }

    fn lock(&self) -> MutexGuard<'_, DiscoveryState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The members, and whether one was reached by what it calls itself.
    pub(super) fn members(&self) -> (Vec<HostPort>, bool) {
        let state = self.lock();
        (state.members.clone(), state.routable)
    }

    /// Takes them in. They are stored where they are others than before, or the disk has not taken them so far: that may take seconds, and nothing waits for it.
    pub(super) fn update(self: &Arc<Self>, members: &[String], via: &HostPort) {
        let members: Vec<HostPort> = members
            .iter()
            .filter_map(|entry| entry.parse().ok())
            .collect();
        // Pods say nothing, nor do controllers of an earlier version.
        if members.is_empty() {
            return;
        }
        let mut state = self.lock();
        state.routable = members.contains(via);
        let is_new = members != state.members;
        state.stored &= !is_new;
        state.members.clone_from(&members);
        // Those that come while others are being stored wait for a later answer.
        if state.stored || state.storing {
            return;
        }
        let Some(file) = self.file.clone() else {
            return;
        };
        state.storing = true;
        let this = Arc::clone(self);
        spawn_blocking(move || {
            let lines: Vec<String> = members.iter().map(ToString::to_string).collect();
            let written = files::write(&file, MEMBERS_FORMAT, lines.join("\n").as_bytes());
            let mut state = this.lock();
            state.storing = false;
            state.stored = written.is_ok() && state.members == members;
            if let Err(error) = written
                && is_new
            {
                let error = &error as &dyn Error;
                warn!(error, "cannot save the list of controllers");
            }
        });
    }
}
