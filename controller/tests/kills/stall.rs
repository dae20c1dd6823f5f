//! The switch by which a test holds back a controller's writes to its disk.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A stall lasts while its file exists.
#[derive(Debug, Clone)]
pub struct Stall(PathBuf);

impl Stall {
    /// Returns the switch of the controller with the configuration file `config`.
    pub fn beside(config: &Path) -> Self {
        Self(config.with_extension("stall"))
    }

    pub fn begin(&self) -> io::Result<()> {
        fs::write(&self.0, "")
    }

    pub fn end(&self) -> io::Result<()> {
        fs::remove_file(&self.0)
    }

    pub fn is_active(&self) -> bool {
        self.0.exists()
    }

    /// Blocks until the stall, if any, has ended.
    pub fn wait(&self) {
        while self.is_active() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
