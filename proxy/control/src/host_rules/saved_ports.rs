//! The last known redirected ports, in the data directory. A proxy that starts while the watcher is
//! down would otherwise register none, which opens the mesh port.

use proxy_core::util::files::{self, FileFormat};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tracing::warn;
use xds_api::port_set::PortSet;

const FILE_NAME: &str = "redirected-ports";
/// The body is a list like `80,8000-8010`.
const FORMAT: FileFormat = FileFormat {
    magic: *b"MAILLERP",
    version: 1,
};
/// A stalled disk must not stop the polls.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause after a failed write, which bounds the warnings.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The file and its contents. A host that has never had redirected ports has no file.
#[derive(Debug)]
pub(super) struct SavedPorts {
    path: PathBuf,
    ports: PortSet,
    /// When to repeat a write that has failed, or whose outcome is unknown.
    retry_at: Option<Instant>,
}

impl SavedPorts {
    pub(super) fn load(directory: &Path) -> Self {
        let path = directory.join(FILE_NAME);
        let body = files::read(&path, FORMAT).unwrap_or_else(|error| {
            warn!(
                error = &error as &dyn Error,
                "cannot read the saved redirected ports; the mesh port is open until maille-init watch responds"
            );
            None
        });
        let ports = body.and_then(|body| String::from_utf8(body).ok()?.parse().ok());
        Self {
            path,
            ports: ports.unwrap_or_default(),
            retry_at: None,
        }
    }

    pub(super) fn ports(&self) -> &PortSet {
        &self.ports
    }

    /// Writes the file if the ports have changed, or if a retry is due.
    pub(super) async fn update(&mut self, ports: PortSet) {
        if ports == self.ports && self.retry_at.is_none_or(|at| Instant::now() < at) {
            return;
        }
        let (path, body) = (self.path.clone(), ports.to_string());
        self.ports = ports;
        self.retry_at = Some(Instant::now() + RETRY_INTERVAL);
        let saving = spawn_blocking(move || files::write(&path, FORMAT, body.as_bytes()));
        match timeout(SAVE_TIMEOUT, saving).await {
            Ok(Ok(Ok(()))) => self.retry_at = None,
            Ok(Ok(Err(error))) => warn!(
                error = &error as &dyn Error,
                "cannot save the redirected ports; a restart without maille-init watch would open the mesh port"
            ),
            Ok(Err(_)) | Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn the_next_process_loads_the_last_ports() {
        let directory = tempfile::tempdir().unwrap();
        let mut saved = SavedPorts::load(directory.path());
        saved.update(PortSet::default()).await;
        assert!(!saved.path.exists());
        for text in ["80,8000-8010", ""] {
            saved.update(text.parse().unwrap()).await;
            assert_eq!(SavedPorts::load(directory.path()).ports.to_string(), text);
        }
    }

    #[test]
    fn a_file_of_version_1_is_read() {
        let directory = tempfile::tempdir().unwrap();
        let bytes = b"MAILLERP\0\0\0\x01\0\0\0\0\0\0\0\x048080\x95\xa0\x26\x7b";
        std::fs::write(directory.path().join("redirected-ports"), bytes).unwrap();
        assert_eq!(SavedPorts::load(directory.path()).ports.to_string(), "8080");
    }
}
