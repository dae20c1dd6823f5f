//! The results of all qualification runs in this checkout.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::time::Duration;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::process::Outcome;

pub(crate) const DIRECTORY: &str = "target/qualify";
const FILE: &str = "target/qualify/attempts.jsonl";

/// One run of one part of a unit.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Attempt {
    pub(crate) part: String,
    pub(crate) tree: String,
    pub(crate) commit: String,
    pub(crate) outcome: Outcome,
    /// Excludes builds and downloads.
    pub(crate) duration: Duration,
    pub(crate) log: String,
}

/// All attempts, oldest first.
#[derive(Debug)]
pub(crate) struct History(Vec<Attempt>);

impl History {
    pub(crate) fn load() -> anyhow::Result<Self> {
        let text = match std::fs::read_to_string(FILE) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            result => result.with_context(|| format!("cannot read {FILE}"))?,
        };
        // A crash may leave an incomplete line. Its unit then runs again.
        let attempts = text.lines().flat_map(serde_json::from_str);
        Ok(Self(attempts.collect()))
    }

    pub(crate) fn record(&mut self, attempt: Attempt) -> anyhow::Result<()> {
        let mut file = File::options().create(true).append(true).open(FILE)?;
        // The newline comes first, to end an incomplete line.
        write!(file, "\n{}", serde_json::to_string(&attempt)?)?;
        self.0.push(attempt);
        Ok(())
    }

    fn newest_first(&self, part: &str) -> impl Iterator<Item = &Attempt> {
        let attempts = self.0.iter().rev();
        attempts.filter(move |attempt| attempt.part == part)
    }

    /// Returns the attempts on one tree, newest first.
    pub(crate) fn on_tree(&self, part: &str, tree: &str) -> impl Iterator<Item = &Attempt> {
        let attempts = self.newest_first(part);
        attempts.filter(move |attempt| attempt.tree == tree)
    }

    /// Returns the last attempt on a tree that ran to its end.
    fn verdict(&self, part: &str, tree: &str) -> Option<&Attempt> {
        let mut attempts = self.on_tree(part, tree);
        attempts.find(|attempt| attempt.outcome != Outcome::Interrupted)
    }

    pub(crate) fn has_passed(&self, part: &str, tree: &str) -> bool {
        let verdict = self.verdict(part, tree);
        verdict.is_some_and(|attempt| attempt.outcome == Outcome::Passed)
    }

    /// Returns the last attempt that passed on any tree.
    pub(crate) fn last_pass(&self, part: &str) -> Option<&Attempt> {
        let mut attempts = self.newest_first(part);
        attempts.find(|attempt| attempt.outcome == Outcome::Passed)
    }

    /// Returns the duration of the last pass, or else `unknown`, unless an attempt on this tree
    /// took longer.
    pub(crate) fn expected_duration(&self, part: &str, tree: &str, unknown: Duration) -> Duration {
        let usual = self.last_pass(part).map_or(unknown, |pass| pass.duration);
        let durations = self.on_tree(part, tree).map(|attempt| attempt.duration);
        durations.fold(usual, Duration::max)
    }
}
