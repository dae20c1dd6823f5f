//! Controller addresses discovered at run time, cached in memory and in a file.

use parking_lot::{Mutex, MutexGuard};
use proxy_core::config::HostPort;
use proxy_core::util::files;
use proxy_core::util::files::FileFormat;
use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::task::spawn_blocking;
use tracing::warn;

/// The file format: one address per line.
const MEMBERS_FORMAT: FileFormat = FileFormat {
    magic: *b"MAILLEME",
    version: 1,
};

/// The member list that a controller last reported.
#[derive(Debug, Default)]
pub(super) struct DiscoveredControllers {
    file: Option<PathBuf>,
    state: Mutex<DiscoveryState>,
}

#[derive(Debug, Default)]
struct DiscoveryState {
    members: Vec<HostPort>,
    /// Whether the reporting controller was reached at its own reported address.
    routable: bool,
    /// Whether the file contains these members.
    stored: bool,
    /// Whether a write is in progress.
    storing: bool,
}

impl DiscoveredControllers {
    /// Loads the members from `file`, and saves later updates there.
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
            members: text.lines().filter_map(|line| line.parse().ok()).collect(),
            stored,
            ..DiscoveryState::default()
        };
        Self {
            file: Some(file),
            state: Mutex::new(state),
        }
    }

    fn lock(&self) -> MutexGuard<'_, DiscoveryState> {
        self.state.lock()
    }

    /// Returns the members, and whether one was reached at its reported address.
    pub(super) fn members(&self) -> (Vec<HostPort>, bool) {
        let state = self.lock();
        (state.members.clone(), state.routable)
    }

    /// Records the members. If they changed or are not yet saved, writes them in the background,
    /// because that may take seconds.
    pub(super) fn update(self: &Arc<Self>, members: &[String], via: &HostPort) {
        let members: Vec<HostPort> = members.iter().filter_map(|it| it.parse().ok()).collect();
        // Controllers in pods report no members.
        if members.is_empty() {
            return;
        }
        let mut state = self.lock();
        state.routable = members.contains(via);
        let is_new = members != state.members;
        state.stored &= !is_new;
        state.members.clone_from(&members);
        // An update that arrives during a write is saved with a later one.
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
