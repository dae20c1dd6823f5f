//! The history of operations, and its linearizability check with Porcupine.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use maille_tests::binaries::peer;
use maille_tests::process;
use serde::Serialize;

/// Longer than the checker's own timeouts.
const CHECK_TIMEOUT: Duration = Duration::from_secs(600);

/// A read or a write, with the nanoseconds at which it was called and returned.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Operation {
    pub(crate) key: u32,
    pub(crate) is_write: bool,
    pub(crate) value: u64,
    pub(crate) called: i64,
    pub(crate) returned: i64,
}

impl Operation {
    /// The return time of a write that failed: it may take effect at any later time, or never.
    pub(crate) const NEVER: i64 = i64::MAX;
}

#[derive(Debug)]
pub(crate) enum Verdict {
    Linearizable,
    Violation(String),
}

pub(crate) struct History(Vec<Operation>);

impl History {
    /// Leaves out failed writes whose value was never read. They can be ordered last, so they do
    /// not change the verdict, but each would double the checker's search.
    pub(crate) fn new(mut operations: Vec<Operation>) -> History {
        let reads = operations.iter().filter(|operation| !operation.is_write);
        let read: BTreeSet<u64> = reads.map(|operation| operation.value).collect();
        operations.retain(|op| op.returned != Operation::NEVER || read.contains(&op.value));
        History(operations)
    }

    /// Returns the numbers of reads and of writes.
    pub(crate) fn completed(&self) -> (u64, u64) {
        let writes = self.0.iter().filter(|operation| operation.is_write).count();
        ((self.0.len() - writes) as u64, writes as u64)
    }

    /// Runs the checker. The history stays in `target`, as `<name>.json`.
    pub(crate) async fn check(&self, name: &str) -> anyhow::Result<Verdict> {
        let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}.json"));
        std::fs::write(&file, serde_json::to_vec(&self.0)?)?;
        let output = process::run(&peer("porcupine", "porcupine"), &[&file], CHECK_TIMEOUT).await?;
        match output.code {
            Some(0) => Ok(Verdict::Linearizable),
            Some(1) => Ok(Verdict::Violation(format!(
                "{}: {}",
                file.display(),
                output.stdout
            ))),
            _ => bail!("the checker failed: {}", output.stderr),
        }
    }
}
