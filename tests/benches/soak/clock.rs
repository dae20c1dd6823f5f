//! The wall clock of all controllers and proxies. It advances by a step in each round, so the age
//! of a certificate or of its record depends on the events since, and not on the machine's speed.

use std::path::Path;
use std::time::Instant;

use anyhow::Context;
use maille_tests::binaries::Binaries;
use maille_tests::clock::SkewedProgram;
use maille_tests::simulation::unix_millis;
use tempfile::TempDir;

/// Below the five minutes by which clocks may differ. Certificates last no whole number of steps,
/// so their records expire at a step, and not at some point of a round.
pub(crate) const STEP_SECONDS: u64 = 270;

pub(crate) struct SteppedClock {
    pub(crate) controller: SkewedProgram,
    pub(crate) proxy: SkewedProgram,
    started: Instant,
    steps: u64,
    offset_seconds: u64,
    _directory: TempDir,
}

impl SteppedClock {
    pub(crate) async fn new() -> anyhow::Result<Self> {
        let directory = tempfile::tempdir()?;
        let binaries = Binaries::get();
        let controller = skew(&binaries.controller(), &directory.path().join("controller")).await?;
        let proxy = skew(&binaries.proxy(), &directory.path().join("proxy")).await?;
        Ok(Self {
            controller,
            proxy,
            started: Instant::now(),
            steps: 0,
            offset_seconds: 0,
            _directory: directory,
        })
    }

    /// Returns the time in Unix seconds.
    pub(crate) fn now(&self) -> u64 {
        unix_millis() / 1_000 + self.offset_seconds
    }

    /// Advances the clock to one step after the previous round's start.
    pub(crate) fn step(&mut self) -> anyhow::Result<()> {
        self.steps += 1;
        let elapsed = self.started.elapsed().as_secs();
        self.offset_seconds = (self.steps * STEP_SECONDS).saturating_sub(elapsed);
        let offset = self.offset_seconds.cast_signed();
        self.proxy.set_offset(offset)?;
        self.controller.set_offset(offset)
    }
}

async fn skew(binary: &Path, directory: &Path) -> anyhow::Result<SkewedProgram> {
    std::fs::create_dir(directory)?;
    let program = SkewedProgram::new(binary, directory).await?;
    program.context("the soak steps the clock, which needs x86-64")
}
