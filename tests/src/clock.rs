//! Programs whose wall clock a test can step. `tests/skew-clock` explains how.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::ensure;

use crate::binaries::repository;
use crate::{process, tier};

/// Copying a debug binary and listing its symbols takes seconds on a busy machine.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(60);

/// A copy of a binary with a wall clock of its own, which is right at first.
#[derive(Debug)]
pub struct SkewedProgram {
    /// The program to run in place of the binary.
    pub path: PathBuf,
}

impl SkewedProgram {
    /// Copies `binary` into `directory`. Skips the test and returns `None` unless this is x86-64.
    pub async fn new(binary: &Path, directory: &Path) -> anyhow::Result<Option<Self>> {
        if !cfg!(target_arch = "x86_64") {
            tier::skip("a process's clock can be stepped only on x86-64");
            return Ok(None);
        }
        let path = directory.join("skewed");
        let script = repository("tests/skew-clock");
        let output = process::run(&script, &[binary, &path], PREPARE_TIMEOUT).await?;
        ensure!(output.code == Some(0), "{output:?}");
        Ok(Some(Self { path }))
    }

    /// Puts the clock this many seconds ahead of the real time, also in running processes.
    pub fn set_offset(&self, seconds: i64) -> anyhow::Result<()> {
        let mut file = File::options()
            .write(true)
            .open(self.path.with_extension("offset"))?;
        Ok(file.write_all(&seconds.to_le_bytes())?)
    }
}
