//! The writer's events, and verification of a store against them.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;
use std::str::FromStr;

use controller_store::log::LogEngine;
use controller_store::table::Table;

use crate::content;
use crate::writer::Store;

/// Lost entries to list in a report.
const MAX_EXAMPLES: usize = 3;

/// One line of the writer's output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriterEvent {
    /// An entry was acknowledged.
    Entry { term: u64, index: u64 },
    /// The vote of this term was acknowledged.
    Voted(u64),
    /// A truncation started: entries of earlier terms from this index on may be gone.
    Truncating { from: u64, term: u64 },
    /// The truncation was acknowledged.
    Truncated(u64),
    /// A purge started: entries up to this index may be gone.
    Purging(u64),
    /// The purge was acknowledged.
    Purged(u64),
    /// The snapshot at this index was acknowledged.
    Snapshot(u64),
    /// A row was acknowledged.
    Row(u64),
}

impl fmt::Display for WriterEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Entry { term, index } => write!(f, "entry {term} {index}"),
            Self::Voted(term) => write!(f, "voted {term}"),
            Self::Truncating { from, term } => write!(f, "taking-back {from} {term}"),
            Self::Truncated(from) => write!(f, "took-back {from}"),
            Self::Purging(upto) => write!(f, "purging {upto}"),
            Self::Purged(upto) => write!(f, "purged {upto}"),
            Self::Snapshot(index) => write!(f, "snapshot {index}"),
            Self::Row(number) => write!(f, "row {number}"),
        }
    }
}

impl FromStr for WriterEvent {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let words: Vec<&str> = text.split(' ').collect();
        Ok(match words.as_slice() {
            ["entry", term, index] => Self::Entry {
                term: term.parse()?,
                index: index.parse()?,
            },
            ["voted", term] => Self::Voted(term.parse()?),
            ["taking-back", from, term] => Self::Truncating {
                from: from.parse()?,
                term: term.parse()?,
            },
            ["took-back", from] => Self::Truncated(from.parse()?),
            ["purging", upto] => Self::Purging(upto.parse()?),
            ["purged", upto] => Self::Purged(upto.parse()?),
            ["snapshot", index] => Self::Snapshot(index.parse()?),
            ["row", number] => Self::Row(number.parse()?),
            _ => anyhow::bail!("invalid writer event: {text}"),
        })
    }
}

/// The state that a store must contain after a power cut.
#[derive(Debug, Default)]
pub struct ExpectedState {
    /// The term of each entry that must exist, by index.
    entries: BTreeMap<u64, u64>,
    /// The last truncation: its first index, and the term whose predecessors it removes.
    truncation: (u64, u64),
    vote: u64,
    purged: u64,
    snapshot: u64,
    /// Rows below this number must exist.
    rows: u64,
    /// The total number of acknowledgements.
    pub acknowledged: usize,
}

impl ExpectedState {
    /// Updates the expected state with one event.
    pub fn record(&mut self, event: WriterEvent) {
        self.acknowledged += usize::from(!matches!(
            event,
            WriterEvent::Truncating { .. } | WriterEvent::Purging(_)
        ));
        match event {
            // This entry was acknowledged after its truncation started, so it may be gone.
            WriterEvent::Entry { term, index }
                if index >= self.truncation.0 && term < self.truncation.1 => {}
            WriterEvent::Entry { term, index } => drop(self.entries.insert(index, term)),
            WriterEvent::Voted(term) => self.vote = self.vote.max(term),
            WriterEvent::Truncating { from, term } => {
                self.truncation = (from, term);
                drop(self.entries.split_off(&from));
            }
            WriterEvent::Purging(upto) => self.entries = self.entries.split_off(&(upto + 1)),
            WriterEvent::Truncated(_) => {}
            WriterEvent::Purged(upto) => self.purged = self.purged.max(upto),
            WriterEvent::Snapshot(index) => self.snapshot = self.snapshot.max(index),
            WriterEvent::Row(number) => self.rows = self.rows.max(number + 1),
        }
    }

    /// Returns every way in which a store differs from the expected state.
    pub fn verify(&self, store: &Store) -> anyhow::Result<Vec<String>> {
        let mut violations = Vec::new();
        let found = store.log.read(0..u64::MAX, usize::MAX)?;
        let by_index: BTreeMap<u64, _> = found
            .iter()
            .map(|entry| (entry.position.index, entry))
            .collect();
        let lost: Vec<_> = self
            .entries
            .iter()
            .filter(|(index, term)| {
                by_index
                    .get(*index)
                    .is_none_or(|entry| **entry != content::entry(**term, **index))
            })
            .collect();
        if !lost.is_empty() {
            let examples = &lost[..lost.len().min(MAX_EXAMPLES)];
            violations.push(format!(
                "{} entries are lost or changed, among them (index, term) {examples:?}",
                lost.len()
            ));
        }
        let state = store.log.state();
        let at_least = |violations: &mut Vec<String>, what: &str, found: u64, expected: u64| {
            if found < expected {
                violations.push(format!(
                    "{what} is {found}, and {expected} was acknowledged"
                ));
            }
        };
        at_least(
            &mut violations,
            "the vote",
            state.vote.map_or(0, |vote| vote.term),
            self.vote,
        );
        at_least(
            &mut violations,
            "the purge",
            state.purged.map_or(0, |purged| purged.index),
            self.purged,
        );
        let snapshot = store.snapshots.current();
        let index = snapshot
            .as_ref()
            .and_then(|snapshot| snapshot.header().position)
            .map_or(0, |position| position.index);
        at_least(&mut violations, "the snapshot", index, self.snapshot);
        if let Some(snapshot) = snapshot {
            let mut body = Vec::new();
            snapshot.body()?.read_to_end(&mut body)?;
            if body != content::snapshot(index) {
                violations.push(format!("the snapshot at {index} has another content"));
            }
        }
        let rows = store.tables.scan(Table::Issuance, &[], usize::MAX)?;
        let valid = (0u64..).zip(&rows).take_while(|(number, (key, value))| {
            **key == number.to_be_bytes() && *value == content::row(*number)
        });
        at_least(
            &mut violations,
            "the number of good rows",
            valid.count() as u64,
            self.rows,
        );
        Ok(violations)
    }
}
