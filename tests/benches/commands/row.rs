//! The rows of the benchmark, which `rows.yaml` defines.

use anyhow::{Context, ensure};
use maille_tests::binaries::repository;
use maille_tests::process::ProcessOutput;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::estate::Estate;

const FILE: &str = "tests/benches/commands/rows.yaml";
/// How much of the end of a wrong output its error quotes.
const QUOTED_BYTES: usize = 600;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    one: Vec<Row>,
    all: Vec<Row>,
    /// Only the test of the table's completeness reads the reasons.
    #[serde(rename = "unmeasured")]
    _unmeasured: IgnoredAny,
}

/// The objects that an operation affects or prints.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope {
    One,
    All,
}

/// A state of the mesh that no command can establish by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Situation {
    /// The sidecar of `app-1` acknowledges nothing.
    Hung,
    /// A rollout of the row's input is in progress.
    Staged,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Row {
    /// The measured [`Action`].
    run: String,
    /// Distinguishes the rows with the same action.
    case: Option<String>,
    /// The start of `input.yaml`. `{run}` becomes a number that no earlier run had.
    #[serde(default)]
    input: String,
    /// The documents that `input.yaml` has for each application's `{name}`, `{number}` and
    /// `{namespace}`.
    repeat: Option<String>,
    /// Whether it also runs in the mesh with old sidecars.
    #[serde(default)]
    pub(crate) with_old_sidecars: bool,
    /// Whether it changes so much that the leader's deferred review must be awaited. Otherwise only
    /// the slower runs in the larger mesh would include that review.
    #[serde(default)]
    pub(crate) awaits_review: bool,
    pub(crate) during: Option<Situation>,
    /// A shell script that prepares each run.
    pub(crate) before: Option<String>,
    /// A shell script that checks or undoes each run.
    pub(crate) after: Option<String>,
    #[serde(default)]
    exit: i32,
    /// A text that the output must have.
    prints: Option<String>,
    /// A text that the output must have at least once for each application.
    each: Option<String>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Action<'a> {
    /// A program with its arguments and redirections.
    Command(&'a str),
    /// The path and query of a dashboard's page.
    Page(&'a str),
    /// The path of a webhook. The row's input is the `request` of an `AdmissionReview`.
    Webhook(&'a str),
    /// Nothing happens for a while.
    Idle,
}

/// Reads the rows that `selection` selects. It lists parts of names, separated by commas. A part
/// that starts with `!` excludes rows.
pub(crate) fn load(selection: &str) -> anyhow::Result<Vec<(Scope, Row)>> {
    let text = std::fs::read_to_string(repository(FILE))?;
    let table: Table = serde_saphyr::from_str(&text).context(FILE)?;
    let parts = selection.split(',').filter(|part| !part.is_empty());
    let (excluded, included): (Vec<&str>, Vec<&str>) = parts.partition(|it| it.starts_with('!'));
    let mut rows = Vec::new();
    for (scope, group) in [(Scope::One, table.one), (Scope::All, table.all)] {
        for row in group {
            let name = row.name();
            let is_included = included.is_empty() || included.iter().any(|it| name.contains(it));
            if is_included && !excluded.iter().any(|it| name.contains(&it[1..])) {
                rows.push((scope, row));
            }
        }
    }
    ensure!(!rows.is_empty(), "`{selection}` selects no row of {FILE}");
    Ok(rows)
}

impl Scope {
    /// Returns the highest ratio of the costs, for ten times the objects.
    pub(crate) fn limit(self) -> f64 {
        match self {
            Self::One => 2.0,
            Self::All => 15.0,
        }
    }

    /// Returns the number of runs, of which the table has the median.
    pub(crate) fn runs(self) -> usize {
        match self {
            Self::One => 7,
            Self::All => 3,
        }
    }
}

impl Row {
    pub(crate) fn name(&self) -> String {
        match &self.case {
            Some(case) => format!("{} ({case})", self.run),
            None => self.run.clone(),
        }
    }

    pub(crate) fn action(&self) -> Action<'_> {
        match self.run.split_once(' ') {
            Some(("page", path)) => Action::Page(path),
            Some(("webhook", path)) => Action::Webhook(path),
            None if self.run == "idle" => Action::Idle,
            _ => Action::Command(&self.run),
        }
    }

    pub(crate) fn input(&self, estate: Estate, run: usize) -> String {
        let mut text = self.input.replace("{run}", &run.to_string());
        if let Some(template) = &self.repeat {
            for application in estate.applications() {
                let documents = template.replace("{name}", &application.name());
                let documents = documents.replace("{number}", &application.number.to_string());
                text.push_str("\n---\n");
                text.push_str(&documents.replace("{namespace}", &application.namespace()));
            }
        }
        text
    }

    /// Fails unless the output shows that the action did its work.
    pub(crate) fn check(&self, output: &ProcessOutput, estate: Estate) -> anyhow::Result<()> {
        // The spaces between a table's columns vary.
        let words = output
            .stderr
            .split_whitespace()
            .chain(output.stdout.split_whitespace());
        let text = Vec::from_iter(words).join(" ");
        let quoted = &text[text.floor_char_boundary(text.len().saturating_sub(QUOTED_BYTES))..];
        let code = output.code.context("a signal has killed the command")?;
        ensure!(code == self.exit, "the exit code is {code}: {quoted}");
        if let Some(expected) = &self.prints {
            ensure!(text.contains(expected), "no `{expected}` in: {quoted}");
        }
        if let Some(expected) = &self.each {
            let count = text.matches(expected).count();
            ensure!(count >= estate.size, "{count} `{expected}` in: {quoted}");
        }
        Ok(())
    }
}
