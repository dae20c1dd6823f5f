//! The outcome of each check. All are printed before the run fails.

use std::fmt::{self, Display};

use anyhow::ensure;

#[derive(Default)]
pub(crate) struct Verdicts {
    failures: usize,
}

impl Verdicts {
    /// Prints a finding, and whether it meets its bound.
    pub(crate) fn add(&mut self, is_met: bool, finding: impl Display) {
        if is_met {
            println!("ok      {finding}");
        } else {
            println!("FAILED  {finding}");
            self.failures += 1;
        }
    }

    /// Prints a count, and whether it is high enough.
    pub(crate) fn add_count(&mut self, count: u64, least: u64, what: impl Display) {
        self.add(
            count >= least,
            format_args!("{count} {what} (at least {least})"),
        );
    }

    pub(crate) fn finish(self) -> anyhow::Result<()> {
        ensure!(self.failures == 0, "{} checks failed", self.failures);
        Ok(())
    }
}

/// A number of bytes, which is printed in MiB.
pub(crate) struct Mebibytes(pub(crate) u64);

impl Display for Mebibytes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:.1} MiB", self.0 as f64 / f64::from(1 << 20))
    }
}
